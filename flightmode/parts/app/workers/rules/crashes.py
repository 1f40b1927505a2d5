"""Decides a worker's state from its process and its recorded exits, and above all whether it keeps crashing.

A single crash does not count, and neither does a short series that has ended, as during a failover of the database.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from operator import attrgetter
from typing import Final

from flightmode.model.app.app_report import WorkerReport, WorkerState
from flightmode.model.text.format_duration import humanize_duration

SHORT_S: Final = 10.0
"""An exit with status 0 is a crash too, if it comes this soon after the previous exit."""
SERIES_S: Final = 60.0
"""Crashes with less time between them are one series."""
WINDOW_S: Final = 3600.0
CRASH_LIMIT: Final = 3
"""A worker keeps crashing if its current series has this many crashes, or if `WINDOW_S` has this many series."""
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
    """When it last had a process, or when the proxy first saw its unit."""
    exits: tuple[WorkerExit, ...] = ()
    """The oldest first.  A deploy or a restart by hand empties it."""
    is_singleton: bool = False
    has_begun: bool = True
    """False while it waits for its lease, or for the wanted release."""
    is_paused: bool = False


def parse_exits(text: str) -> tuple[WorkerExit, ...]:
    """Read the file of a worker's exits.  The application can write it, so other lines may come."""
    exits = (WorkerExit(float(at_s), result, status) for at_s, result, status in _LINE.findall(text))
    return tuple(sorted(exits, key=attrgetter("at_s")))


def assess_worker(facts: WorkerFacts, now_s: float) -> WorkerReport:
    """Return the worker's state, and how it has crashed or was killed."""
    crashes = _find_crashes(facts.exits, now_s)
    alive_s = max(facts.seen_s, facts.exits[-1].at_s) if facts.exits else facts.seen_s
    why = ""
    if not facts.has_process and now_s - alive_s >= ABSENT_S:
        state = WorkerState.STOPPED
    elif _keeps_crashing([crash.at_s for crash in crashes], now_s):
        state = WorkerState.CRASHING
        span = humanize_duration(now_s - crashes[0].at_s)
        why = f"{len(crashes)} exits in {span}; the last time it {_describe_exit(crashes[-1])}"
    else:
        state = _find_normal_state(facts)
        kills = [crash for crash in crashes if crash.is_kill and now_s - crash.at_s < KILLED_S]
        why = _describe_exit(kills[-1]) if kills else ""
    return WorkerReport(facts.name, state.value, facts.is_singleton, why)


def _find_normal_state(facts: WorkerFacts) -> WorkerState:
    if not facts.has_process:
        return WorkerState.STARTING
    if facts.is_paused:
        return WorkerState.PAUSED
    return WorkerState.RUNNING if facts.has_begun else WorkerState.WAITING


def _find_crashes(exits: Sequence[WorkerExit], now_s: float) -> list[WorkerExit]:
    early = {later for earlier, later in pairwise(exits) if later.at_s - earlier.at_s < SHORT_S}
    recent = (ended for ended in exits if now_s - ended.at_s < WINDOW_S)
    return [ended for ended in recent if ended.result != "success" or ended in early]


def _keeps_crashing(times_s: Sequence[float], now_s: float) -> bool:
    """After several series, the worker has recovered when it has run twice as long as between the last of them."""
    if len(times_s) < CRASH_LIMIT:
        return False
    gaps_s = [later_s - earlier_s for earlier_s, later_s in pairwise(times_s)]
    since_crash_s = now_s - times_s[-1]
    gap_count = CRASH_LIMIT - 1
    if max(since_crash_s, *gaps_s[-gap_count:]) < SERIES_S:
        return True
    series_gaps_s = [gap_s for gap_s in gaps_s if gap_s >= SERIES_S]
    return len(series_gaps_s) >= gap_count and since_crash_s < 2 * max(series_gaps_s[-gap_count:])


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
