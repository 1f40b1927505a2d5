"""Errors of the proxy, FM7xx."""

from flightmode.errors.base import FlightmodeError


class ProxyError(FlightmodeError):
    """A problem with the proxy, the connection pool next to an application."""

    code = "FM700"
    exit_status = 70
    hint = "flightmode proxy check"


class ProxySettingsWrong(ProxyError):
    """The proxy can't use a file that [proxy] names: the user list, the certificate or the key."""

    code = "FM701"
    exit_status = 78


class TakeOverFailed(ProxyError):
    """A new proxy could not take over from the running proxy, which continues as before."""

    code = "FM702"
    exit_status = 69
    retry = True
    hint = "flightmode proxy check"


class SocketDirUnusable(ProxyError):
    """The proxy can't create its Unix socket in the directory that proxy.socket_dir names."""

    code = "FM703"
    exit_status = 69
    hint = "sensible-editor flightmode.toml"
