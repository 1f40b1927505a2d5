"""Decides from a worker's exits whether it keeps crashing.

A single crash is no trouble, and neither is a short series, as during a failover of the database.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from flightmode.model.app.app_report import WorkerReport, WorkerState
from flightmode.model.text.format_duration import humanize_duration

SHORT_S: Final = 10.0
"""An exit with status 0 is a crash too, if it comes this soon after the previous exit."""
SERIES_S: Final = 60.0
"""Crashes with less time between them are one series."""
WINDOW_S: Final = 3600.0
ENOUGH: Final = 3
"""The number of crashes in a running series, or of series in `WINDOW_S`, that is a trouble."""
KILLED_S: Final = 300.0
"""How long a single SIGKILL is reported.  It usually means that memory has run out."""
ABSENT_S: Final = 8.0
"""A worker without a process for this long is stopped.  systemd restarts one after a second."""

_LINE: Final = re.compile(r"^(\d{1,12}(?:\.\d+)?) ([a-z-]{1,20}) ([\w+-]{1,12})$", re.M | re.ASCII)


@dataclass(frozen=True, slots=True)
class WorkerExit:
    """One exit that nobody has asked for."""

    at_s: float
    result: str
    """systemd's `$SERVICE_RESULT`, like `success`, `exit-code` or `signal`."""
    status: str
    """The exit status, or the name of the signal."""

    @property
    def is_kill(self) -> bool:
        """Whether SIGKILL ended it.  A shell reports that as 137."""
        return self.result == "oom-kill" or self.status in ("KILL", "137")


@dataclass(frozen=True, slots=True)
class WorkerFacts:
    """What a machine sees of one worker."""

    name: str
    has_process: bool
    seen_s: float
    """When it last had a process, or when the watching began."""
    exits: tuple[WorkerExit, ...] = ()
    """The oldest first.  A deploy or a restart by hand empties it."""
    runs_once: bool = False
    has_begun: bool = True
    """False while it waits for its lease, or for the wanted release."""
    is_paused: bool = False


def parse_exits(text: str) -> tuple[WorkerExit, ...]:
    """Read the file of a worker's exits.  The application can write it, so other lines may come."""
    found = (WorkerExit(float(at), result, status) for at, result, status in _LINE.findall(text))
    return tuple(sorted(found, key=lambda each: each.at_s))


def assess_worker(facts: WorkerFacts, now_s: float) -> WorkerReport:
    """Return the worker's state."""
    crashes = _find_crashes(facts.exits, now_s)
    alive_s = max((facts.seen_s, *(each.at_s for each in facts.exits[-1:])))
    why = ""
    if not facts.has_process and now_s - alive_s >= ABSENT_S:
        state = WorkerState.STOPPED
    elif _keeps_crashing([each.at_s for each in crashes], now_s):
        state, span = WorkerState.CRASHING, humanize_duration(now_s - crashes[0].at_s)
        why = f"{len(crashes)} exits in {span}; the last time it {_describe_exit(crashes[-1])}"
    else:
        begun = WorkerState.RUNNING if facts.has_begun else WorkerState.WAITING
        begun = WorkerState.PAUSED if facts.is_paused else begun
        state = begun if facts.has_process else WorkerState.STARTING
        kills = [each for each in crashes if each.is_kill and now_s - each.at_s < KILLED_S]
        why = _describe_exit(kills[-1]) if kills else ""
    return WorkerReport(facts.name, state.value, facts.runs_once, why)


def _find_crashes(exits: Sequence[WorkerExit], now_s: float) -> list[WorkerExit]:
    early = {one for before, one in pairwise(exits) if one.at_s - before.at_s < SHORT_S}
    recent = (each for each in exits if now_s - each.at_s < WINDOW_S)
    return [each for each in recent if each.result != "success" or each in early]


def _keeps_crashing(times_s: Sequence[float], now_s: float) -> bool:
    """The trouble is over when the worker has lasted twice as long as between its last series."""
    if len(times_s) < ENOUGH:
        return False
    gaps_s, calm_s = [b - a for a, b in pairwise(times_s)], now_s - times_s[-1]
    if max(calm_s, *gaps_s[1 - ENOUGH :]) < SERIES_S:
        return True
    pauses_s = [each for each in gaps_s if each >= SERIES_S]
    return len(pauses_s) >= ENOUGH - 1 and calm_s < 2 * max(pauses_s[1 - ENOUGH :])


def _describe_exit(ended: WorkerExit) -> str:
    if ended.result == "watchdog":
        return "was killed, because the guard of its lease did not answer"
    if ended.is_kill:
        return "was killed, which usually means that memory ran out"
    if ended.result == "success":
        return f"ended without an error, but within {SHORT_S:g} s of its start"
    if ended.status.isdigit():
        return f"exited with status {ended.status}"
    return "could not start" if ended.status == "-" else f"died of SIG{ended.status}"
