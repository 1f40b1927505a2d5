"""The codes of `flightmode drill`, and of the alerts about drills."""

from flightmode.errors.agent import AgentError
from flightmode.errors.cli_and_api import InterfaceError


class DrillInProgress(InterfaceError):
    """A drill is running, or is about to. Nothing was done."""

    code = "FM538"
    exit_status = 1
    retry = True
    hint = "flightmode drill"


class DrillOutcomeUnknown(InterfaceError):
    """The command did not see how the drill ended. The cluster ends its fault by itself."""

    code = "FM539"
    exit_status = 75
    hint = "flightmode drill"


class DrillWentWrong(AgentError):
    """A drill has failed, so a real failure of that kind would probably go wrong too."""

    code = "FM687"
    exit_status = 1
    hint = "flightmode explain FM687"


class DrillProvedNothing(AgentError):
    """A drill has not ended in time, or its outcome was not seen."""

    code = "FM688"
    exit_status = 1
    hint = "flightmode explain FM688"


class DrillSkipped(AgentError):
    """A scheduled drill did not run, because its guard refused."""

    code = "FM689"
    exit_status = 1
    hint = "flightmode explain FM689"
