"""Errors of the disaster drill."""

from flightmode.errors.cli_and_api import InterfaceError


class NotASpare(InterfaceError):
    """A machine for a disaster drill is in use, or may be. Nothing was changed."""

    code = "FM540"
    exit_status = 78
    hint = "flightmode drill disaster --help"


class DisasterDrillFailed(InterfaceError):
    """The backups could not be restored to a working cluster. A real disaster would fail in the same way."""

    code = "FM541"
    exit_status = 1
    hint = "flightmode backup list"


class DrillCopyNotRemoved(InterfaceError):
    """A disaster drill's copy could not be removed. The spare machines may have customers' data."""

    code = "FM542"
    exit_status = 75
    retry = True
    hint = "flightmode drill disaster --help"
