"""Errors of what leaves the cluster: the dashboard, bundles and the status page, FM56x."""

from flightmode.errors.cli_and_api import InterfaceError


class BundleUnsafe(InterfaceError):
    """A secret was still in the finished bundle, or the secrets can't be read. Nothing was kept."""

    code = "FM561"
    exit_status = 70
    hint = "flightmode check"


class StatusPageNotPushed(InterfaceError):
    """The bucket of the status page does not answer, or refuses the page."""

    code = "FM562"
    exit_status = 69
    retry = True
    hint = "flightmode explain FM562"
