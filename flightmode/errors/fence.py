"""Errors of the fence, FM3xx."""

from flightmode.errors.base import FlightmodeError


class FenceError(FlightmodeError):
    """A problem with the fence, the parent process of PostgreSQL."""

    code = "FM300"
    exit_status = 69
    hint = "flightmode status"


class FenceUnreachable(FenceError):
    """The fence did not answer. The request may or may not have been carried out."""

    code = "FM301"
    retry = True
    hint = "systemctl status flightmode-fence"


class FenceRefused(FenceError):
    """The fence refused the request. Programs can rely on the value of `reason`."""

    code = "FM302"
    exit_status = 77
    hint = "flightmode why"

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(f"{reason}: {message}")
        self.reason = reason
