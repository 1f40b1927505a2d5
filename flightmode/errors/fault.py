"""Errors of the runner that makes a drill's fault."""

from flightmode.errors.cli_and_api import InterfaceError


class FaultRefused(InterfaceError):
    """A machine can't inject a drill's fault, or refuses to. Nothing was done."""

    code = "FM535"
    exit_status = 69
    hint = "flightmode provision --plan"


class FaultUnknown(InterfaceError):
    """A machine did not say whether it began or ended a drill's fault. Any fault ends by itself."""

    code = "FM536"
    exit_status = 75
    retry = True
    hint = "flightmode status"
