"""Errors of the record that each node keeps."""

from flightmode.errors.cli_and_api import InterfaceError


class RecordUnwritable(InterfaceError):
    """A node does not record what happens, so its history has a gap. Failovers still work."""

    code = "FM545"
    exit_status = 74
    retry = True
    hint = "flightmode logs --steward"


class RecordUnavailable(InterfaceError):
    """A node can't read its record of what happened. The other nodes have their own."""

    code = "FM546"
    exit_status = 74
    retry = True
    hint = "flightmode logs --steward"
