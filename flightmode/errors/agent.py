"""Errors of an agent, FM6xx."""

from flightmode.errors.base import FlightmodeError


class AgentError(FlightmodeError):
    """A node refuses to do something. The message says why."""

    code = "FM600"
    exit_status = 70
    hint = "flightmode why"


class StandbyIncomplete(AgentError):
    """A forced failover promoted nothing, because another copy has commits that the node could not get."""

    code = "FM617"
    exit_status = 69
    hint = "flightmode explain FM617"


class JobRunnerBusy(AgentError):
    """Another job is running, so this one did not start."""

    code = "FM620"
    retry = True


class DutyLost(AgentError):
    """A duty of the steward has passed to another node, which continues it."""

    code = "FM640"
    exit_status = 75
    retry = True
    hint = "flightmode status"
