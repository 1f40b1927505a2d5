"""The kinds of findings about the application's processes and files."""

from typing import Final

from flightmode.health.finding import Level
from flightmode.health.finding_codes import Shortfall


class WorkerCrashes(Shortfall):
    """A worker of the application keeps crashing."""

    code = "FM846"
    hint = "flightmode explain FM846"
    level = Level.ALARM


class WorkerStopped(Shortfall):
    """A worker of the application is stopped on a machine."""

    code = "FM847"
    hint = "flightmode explain FM847"
    level = Level.ALARM


class WorkerNowhere(Shortfall):
    """A worker runs on no machine."""

    code = "FM848"
    hint = "flightmode explain FM848"
    level = Level.ALARM


class WorkersUnseen(Shortfall):
    """A machine does not report a worker, so its state is unknown."""

    code = "FM849"
    hint = "flightmode explain FM849"


class WorkerKilled(Shortfall):
    """A worker was killed a moment ago, usually because memory ran out.  It runs again."""

    code = "FM850"
    hint = "flightmode explain FM850"


class FilesOnOneMachine(Shortfall):
    """The application keeps files that only one machine has."""

    code = "FM851"
    hint = "flightmode explain FM851"


class WorkerRunsTwice(Shortfall):
    """A worker that must run once runs on several machines."""

    code = "FM852"
    hint = "flightmode explain FM852"


class WebServerRestarted(Shortfall):
    """The application stopped answering while its database was healthy, and was restarted."""

    code = "FM858"
    hint = "flightmode explain FM858"


class CatchUpFails(Shortfall):
    """A machine lacks the wanted release, and the cluster's attempts to give it that release don't help."""

    code = "FM867"
    hint = "flightmode explain FM867"


class WorkerRestarted(Shortfall):
    """A worker was idle while tasks waited for it, and was restarted."""

    code = "FM881"
    hint = "flightmode explain FM881"


class WorkerStalled(Shortfall):
    """A worker takes no tasks, and a restart did not help."""

    code = "FM882"
    hint = "flightmode explain FM882"
    level = Level.ALARM


class TasksWait(Shortfall):
    """No task is taken from a queue, and it is unknown whether its worker is busy."""

    code = "FM883"
    hint = "flightmode explain FM883"


class FilesInLayer(Shortfall):
    """The application keeps files in its container, and its next restart discards them."""

    code = "FM886"
    hint = "flightmode explain FM886"


class LayersFill(Shortfall):
    """The space for the containers' files is nearly full, or a container that had filled it was restarted."""

    code = "FM887"
    hint = "flightmode explain FM887"


class QueueFallsBehind(Shortfall):
    """The oldest task of a queue has waited long, and the workers don't catch up."""

    code = "FM897"
    hint = "flightmode explain FM897"
    level = Level.ALARM


class TaskExhaustsMemory(Shortfall):
    """A task was killed when memory ran out, and is set aside."""

    code = "FM898"
    hint = "flightmode explain FM898"
    level = Level.ALARM


WORK_STOPS: Final = frozenset(
    kind.code
    for kind in (WorkerCrashes, WorkerStopped, WorkerNowhere, WorkerStalled, QueueFallsBehind, TaskExhaustsMemory)
)
"""The alarms about background work.  They say nothing about the next failover."""
