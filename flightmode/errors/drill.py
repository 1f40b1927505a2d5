"""The codes of drills."""

from flightmode.errors.cli_and_api import InterfaceError


class DrillRefused(InterfaceError):
    """A drill may not begin now. Nothing was changed, and the message has every reason."""

    code = "FM530"
    hint = "flightmode status"
    exit_status = 1
