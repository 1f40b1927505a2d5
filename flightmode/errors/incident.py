"""Errors of `flightmode incident` and `flightmode uptime`."""

from flightmode.errors.cli_and_api import InterfaceError


class NoIncident(InterfaceError):
    """The nodes have recorded no incident at that time, so there is nothing to write about."""

    code = "FM550"
    exit_status = 1
    hint = "flightmode incident --list"


class ReportUnwritable(InterfaceError):
    """The post-mortem was not written: its file has other content, or can't be created."""

    code = "FM551"
    exit_status = 73
    hint = "flightmode incident --report"
