"""What a machine reports about its release, its workers, and the files that only it has."""

import re
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import ClassVar, Final, Self

from flightmode.model.app import app_paths
from flightmode.model.app.task_counts import TaskReport

SCRIPT: Final = f"{app_paths.DIRECTORY}/worker"
"""Records each exit of a worker, and holds back a worker that runs once."""
RUNTIME: Final = "flightmode-workers"
"""Below /run.  It has a directory for each worker's unit, with these two files."""
EXITS: Final = "exits"
RUNNING: Final = "running"
"""Exists while a worker that runs once does run here."""
PAUSED: Final = ".paused"
"""While root has a file with this suffix beside a worker's directory, the worker waits for the end of a deploy."""
REBOOTING: Final = ".rebooting"
"""The same before a planned reboot.  This file counts only while it is new."""
FINISHING: Final = "flightmode-finishing-"
"""Begins the name of a scope in which a replaced worker finishes its tasks.  The worker's name and a dot follow."""
STALL_UNIT: Final = "flightmode-stall-guard.service"
WORKER_CGROUPS: Final = tuple(
    f"system.slice/{app_paths.PRODUCTION.slice}/{prefix}"
    for prefix in (app_paths.WORKER_PREFIX, FINISHING, app_paths.JOB_RUN_PREFIX, STALL_UNIT.removesuffix(".service"))
)
"""How the cgroups of workers, jobs and the stall guard begin.  The proxy and the cache's relay go by these."""
FINISH_S: Final = 3600
"""How long it may take for that.  By default, Celery gives a task to another worker after this time."""
LEASES_AT_BOOT: Final = "/etc/tmpfiles.d/flightmode-leases.conf"
LEASES: Final = "/run/flightmode-leases"
"""The proxy writes a file here for each worker that runs once.  The application only reads it."""
RESTART_ASKED: Final = f"{LEASES}/web.restart"
"""The proxy asks for a restart of the web server with this file, which holds the uptime."""
RESTART_BEGUN: Final = f"{LEASES}/web.restarted"
"""The unit that restarts the server moves the request here."""
RUNNER_WANTED: Final = f"{LEASES}/runner.wanted"
"""The proxy asks for the runner of releases with this empty file."""
RUNNER_TOKEN: Final = f"{app_paths.DIRECTORY}/runner-token"
"""Root's file on a machine that is no node.  See `pki/runner_token.py`."""
RUNNER_REFUSES: Final = f"{app_paths.DIRECTORY}/revoked-certificates"
"""The revoked serial numbers, for the runner on a machine that is no node."""
SCAN_RUNTIME: Final = "flightmode-app-files"
"""Below /run.  It holds the result of the last scan of the application's home."""
SCAN: Final = "scan.json"
LAYERS_UNIT: Final = "flightmode-layers.service"
LAYERS_TIMER: Final = "flightmode-layers.timer"
LAYERS_RUNTIME: Final = "flightmode-app-layers"
LAYERS_RESULT: Final = f"/run/{LAYERS_RUNTIME}/{SCAN}"
"""The result of the last scan of the containers' writable layers."""
STALL_RUNTIME: Final = "flightmode-stall-guard"
"""Below /run.  It holds the result of the last look for stalled workers."""
STALLS: Final = "stalls.json"
_WORD: Final = r"""(?:'[^']*'|"[^"]*"|[^\s;&|'"])+"""
_CELERY: Final = re.compile(rf"(?<![\w-])celery(?:[ \t]+{_WORD})+")
_VALUED: Final = r"-A|--app|-b|--broker|--result-backend|--loader|--config|--workdir"
"""The options before celery's subcommand whose value is the next word."""
_RUNS_BEAT: Final = re.compile(
    rf"celery(?:\s+(?:(?:{_VALUED})\s+|(?!(?:{_VALUED})\s)(?=-)){_WORD})*"
    r"\s+(?:beat|(?:worker|multi)\s(?:.*\s)?(?:-E?BE?|--beat))(?!\S)"
)
_ARGUMENT: Final = re.compile(rf"[ \t]+(?P<option>-s[ \t]*|--schedule(?:=|[ \t]+))?{_WORD}")


class WorkerState(StrEnum):
    """What a worker does on one machine."""

    RUNNING = "running"
    STARTING = "starting"
    WAITING = "waiting"
    """It runs once, and this machine does not have its lease.  Or the machine has yet to catch up."""
    PAUSED = "paused"
    """A deploy lets only the workers of a newer release take tasks."""
    CRASHING = "crashing"
    STOPPED = "stopped"


class StallState(StrEnum):
    """What has become of a worker that left tasks waiting."""

    RESTARTED = "restarted"
    UNCURED = "uncured"
    """It was restarted, and the same task still waits."""
    UNEXPLAINED = "unexplained"
    """It may be busy, so it is left alone."""


class KilledTaskState(StrEnum):
    """Where a task is that was killed when memory ran out."""

    ASIDE = "aside"
    """Flightmode has set it aside, and will try it again."""
    STAYS_ASIDE = "stays-aside"
    FAILED = "failed"
    """RQ keeps it among its failed jobs."""


@dataclass(frozen=True, slots=True)
class KilledTask:
    """A task that was killed when memory ran out."""

    queue: str
    name: str
    id: str
    state: str
    """A `KilledTaskState`."""


@dataclass(frozen=True, slots=True)
class LateQueue:
    """A queue that has fallen behind."""

    queue: str
    age_s: float
    """The least time for which its oldest task has waited."""
    length: int


@dataclass(frozen=True, slots=True)
class QueuesReport:
    """The queues of a machine's workers."""

    MOST_ITEMS: ClassVar[int] = 5

    late: tuple[LateQueue, ...] = ()
    killed: tuple[KilledTask, ...] = ()
    unwatched: tuple[str, ...] = ()
    """The workers whose queues are unknown."""
    short_of_memory: tuple[str, ...] = ()
    """The workers that have just lost a process of their pool when memory ran out."""

    def shorten(self) -> Self:
        """Return a report that fits into a heartbeat, whatever names the application has chosen."""

        def cut(text: str) -> str:
            return text.encode(errors="replace").decode()[:100]

        late = (replace(queue, queue=cut(queue.queue)) for queue in self.late[: self.MOST_ITEMS])
        killed = (
            KilledTask(cut(task.queue), cut(task.name), cut(task.id), cut(task.state))
            for task in self.killed[: self.MOST_ITEMS]
        )
        return replace(self, late=tuple(late), killed=tuple(killed))


@dataclass(frozen=True, slots=True)
class WorkerReport:
    """One worker on one machine."""

    name: str
    state: str
    """A `WorkerState`.  It is text, so that a node can read the report of a newer release."""
    runs_once: bool = False
    why: str = ""
    """How it has crashed, or that it was killed a moment ago."""
    stall: str = ""
    """A `StallState`, or empty."""
    stalled_queue: str = ""
    is_unwatched: bool = False
    """Whether it runs, and its queues are unknown."""


@dataclass(frozen=True, slots=True)
class LocalFiles:
    """The files in the application's home, or in a container's layer, that look like data."""

    count: int = 0
    size_bytes: int = 0
    example: str = ""
    """An SQLite file, or else the directory with the most files."""
    has_sqlite: bool = False
    is_partial: bool = False
    """Whether the scan has left something out."""


@dataclass(frozen=True, slots=True)
class LayerFiles:
    """The files that the next restart of a unit discards."""

    unit: str
    files: LocalFiles


@dataclass(frozen=True, slots=True)
class FullLayers:
    """A file system of layers that is nearly full, and the container that has the most there."""

    used_percent: int
    unit: str
    path: str
    size_bytes: int


@dataclass(frozen=True, slots=True)
class LayersReport:
    """The writable layers of a machine's containers."""

    files: tuple[LayerFiles, ...] = ()
    full: FullLayers | None = None
    restarted: FullLayers | None = None
    """The state for which a container was restarted a short while ago."""


@dataclass(frozen=True, slots=True)
class AppReport:
    """The application on one machine."""

    release: str = ""
    """Empty before the first deploy."""
    workers: tuple[WorkerReport, ...] = ()
    files: LocalFiles | None = None
    """The result of the last scan.  None: there is no recent one."""
    problem: str = ""
    """Why the machine can't see its application.  Then the other fields mean nothing."""
    was_web_restarted: bool = False
    """Whether the web server has hung and was restarted a short while ago."""
    is_held: bool = False
    """Whether its workers and jobs wait, because it has booted and may lack the wanted release."""
    layers: LayersReport | None = None
    """None: there is no recent scan, as on a machine that runs no image."""
    tasks: TaskReport | None = None
    """None: they are not counted, because the last switch is long ago, or there are no workers."""
    late_queues: tuple[LateQueue, ...] = ()
    killed_tasks: tuple[KilledTask, ...] = ()


def remove_beat_schedule(command: str) -> str:
    """Return a worker's command without a schedule file that it names for `celery beat`.

    Such a file outlasts a move of the worker, and makes beat repeat tasks when it comes back.
    """

    def remove_option(found: re.Match[str]) -> str:
        return "" if found["option"] and "CELERY_BEAT_SCHEDULE" not in found[0] else found[0]

    def clean_call(call: re.Match[str]) -> str:
        return _ARGUMENT.sub(remove_option, call[0]) if _RUNS_BEAT.search(call[0]) else call[0]

    return _CELERY.sub(clean_call, command)
