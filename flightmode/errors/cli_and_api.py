"""Errors of the command line and the API, FM5xx."""

from flightmode.errors.base import FlightmodeError


class InterfaceError(FlightmodeError):
    """A command or an API request can't be carried out as given."""

    code = "FM500"
    exit_status = 64
    hint = "flightmode --help"


class RehearsalFailed(InterfaceError):
    """The demo could not set up its hosts, or a simulated failure did not go as planned."""

    code = "FM580"
    exit_status = 71
    hint = "flightmode demo --help"


class NotAllowed(InterfaceError):
    """The endpoint does not admit this caller, or the node does not list its certificate."""

    code = "FM501"
    exit_status = 77
    hint = "flightmode check"


class RequestWrong(InterfaceError):
    """The request is invalid or incomplete. For example, it names an unknown node."""

    code = "FM502"
    hint = "flightmode status"


class RequestOpen(InterfaceError):
    """Another request of the same kind is still in progress."""

    code = "FM503"
    exit_status = 75
    retry = True
    hint = "flightmode status"


class RequestUnknown(InterfaceError):
    """Request not found."""

    code = "FM504"
    exit_status = 69
    hint = "flightmode status"


class RequestRefused(InterfaceError):
    """The cluster could not carry out the request. The message says why."""

    code = "FM505"
    exit_status = 1
    hint = "flightmode why"


class RequestUnfinished(InterfaceError):
    """The request did not finish in time. It may still be carried out."""

    code = "FM506"
    exit_status = 75
    retry = True
    hint = "flightmode status"


class AgentUnavailable(InterfaceError):
    """This node can't serve the request: its agent has just started, hangs, or can't sign it."""

    code = "FM510"
    exit_status = 69
    retry = True
    hint = "flightmode logs"


class PortTaken(InterfaceError):
    """The agent's API can't listen on the address in flightmode.toml."""

    code = "FM511"
    exit_status = 69
    hint = "ss -ltnp"


class NodeUnreachable(InterfaceError):
    """No node answered, or the named node did not answer."""

    code = "FM520"
    exit_status = 69
    retry = True
    hint = "systemctl status flightmode-agent"


class WrongAnswer(InterfaceError):
    """Another program answers on the port of a node's API."""

    code = "FM521"
    exit_status = 76
    hint = "flightmode check"


class NodeUnnamed(InterfaceError):
    """The command needs the name of a node."""

    code = "FM522"
    hint = "flightmode status"


class NotConfirmed(InterfaceError):
    """The action was not confirmed. Nothing was done."""

    code = "FM523"
    exit_status = 1
    hint = "flightmode status"


class NotNeeded(InterfaceError):
    """The cluster is healthy enough to do this without loss. Nothing was done."""

    code = "FM524"
    exit_status = 1
    hint = "flightmode switchover"


class ProgramMissing(InterfaceError):
    """A program that Flightmode starts is not installed."""

    code = "FM525"
    exit_status = 69
    hint = "flightmode check"


class CheckFailed(InterfaceError):
    """`flightmode check` found a problem that must be fixed first."""

    code = "FM526"
    exit_status = 78
    hint = "flightmode check --help"


class ReplayDiffers(InterfaceError):
    """This version's rules decide differently from the rules that wrote the journal."""

    code = "FM527"
    exit_status = 1
    hint = "flightmode check-journal --help"


class UnexpectedError(InterfaceError):
    """An unexpected error: a bug in Flightmode. Please report it with the traceback."""

    code = "FM599"
    exit_status = 70
    hint = "flightmode check"
