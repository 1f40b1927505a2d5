"""Errors of the web entry, FM72x and FM73x."""

from flightmode.errors.base import FlightmodeError


class EntryError(FlightmodeError):
    """A problem with the web entry: HAProxy, its certificate, or its DNS records."""

    code = "FM720"
    exit_status = 69
    hint = "flightmode entry"


class DnsError(EntryError):
    """The DNS provider did not answer, or failed. A change may still take effect."""

    code = "FM721"
    retry = True


class DnsRefused(DnsError):
    """The DNS provider refuses the credentials, the zone or the record. Nothing was changed."""

    code = "FM722"
    exit_status = 78
    retry = False
    hint = "flightmode explain FM722"


class DnsChanged(DnsError):
    """The DNS records have changed since they were read. Nothing was changed."""

    code = "FM723"


class DnsSettingsInvalid(DnsRefused):
    """The DNS provider's name or the secret `dns` has a mistake. Nothing was sent."""

    code = "FM724"
    hint = "flightmode explain FM724"


class NoEntry(EntryError):
    """The cluster has no web entry: flightmode.toml has no [entry], or the nodes don't have it."""

    code = "FM732"
    exit_status = 78
    hint = "flightmode explain FM732"


class EntryUnfinished(EntryError):
    """The entries did not confirm the change in time. What you asked for stays in force."""

    code = "FM733"
    exit_status = 75
    retry = True


class EntryRequestChanged(EntryError):
    """Somebody changed the drain or the maintenance while the command waited."""

    code = "FM734"
    exit_status = 1


class SiteCertificateInvalid(EntryError):
    """The site's certificate is damaged or expired, lacks a domain, or does not match its key."""

    code = "FM729"
    exit_status = 78
    hint = "flightmode explain FM729"


class DrainRefused(EntryError):
    """The drain would leave no application that serves customers. Nothing was changed."""

    code = "FM740"
    hint = "flightmode maintenance on"


class HookFailed(EntryError):
    """The hook for the floating or anycast address failed. The address may still have moved."""

    code = "FM736"
    hint = "flightmode explain FM761"
    retry = True


class EntryFileWrong(EntryError):
    """A file that [entry] needs is missing or can't be used. Nothing was changed."""

    code = "FM738"
    exit_status = 78
    hint = "flightmode check"


class AcmeError(EntryError):
    """The certificate authority did not answer, or refused. An order may still be open."""

    code = "FM730"
    retry = True
    hint = "flightmode explain FM730"

    def __init__(self, message: str, *, hint: str | None = None, retry_after_s: float = 0.0) -> None:
        super().__init__(message, hint=hint)
        self.retry_after_s = retry_after_s


class OrderFailed(AcmeError):
    """The certificate authority has ended an order without a certificate."""

    code = "FM731"


class HaproxyRefuses(EntryError):
    """HAProxy refuses a new configuration or certificate. It keeps the previous one."""

    code = "FM726"
    exit_status = 78
    hint = "sudo flightmode logs --entry"


class HaproxySilent(EntryError):
    """An entry's HAProxy is not running, or does not answer its controller."""

    code = "FM727"
    retry = True
    hint = "sudo systemctl status flightmode-haproxy"


class EntryFilesUnusable(EntryError):
    """A file of an entry is missing or damaged. A running HAProxy keeps its configuration."""

    code = "FM728"
    exit_status = 78
    hint = "flightmode provision"
