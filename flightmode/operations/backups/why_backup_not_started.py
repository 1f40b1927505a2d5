"""Finds out why a backup or a rehearsal has not started, when to say so, and when to give up.

It only reads the answers of GET /backups.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from flightmode.errors import FlightmodeError, RequestUnfinished
from flightmode.operations.local.progress_events import Report

_SILENT_S: Final = 20.0
"""A steward renews its duty within 15 s."""
_BEGINS_S: Final = 45.0
"""A steward looks for requests every 15 s."""
_POINTLESS_S: Final = 60.0
"""Longer than a failover, the restart of a steward, or the passing of a duty to another node."""

_STEWARD: Final = "systemctl status flightmode-steward"
_STORAGE: Final = "flightmode check"


@dataclass(frozen=True, slots=True)
class BackupObstacle:
    """Something that a request waits for."""

    key: str
    """Identifies the obstacle across polls."""
    text: str
    hint: str
    tell_s: float = 0.0
    """How long it must last before it is reported."""
    ends: bool = True
    """Whether the command gives up once it has lasted a minute."""


def find_backup_obstacles(found: Mapping[str, Any]) -> Iterator[BackupObstacle]:
    """Yield what a requested backup is waiting for."""
    yield from _silent_steward_obstacles(found.get("backup_duty"), "backups on the primary's machine")
    if found.get("hindrance") is not None:
        yield _storage_obstacle(found["hindrance"], found)
    elif found["running"] is None:
        yield BackupObstacle("idle", "the backup has not started", "flightmode status", _BEGINS_S, False)


def find_rehearsal_obstacles(found: Mapping[str, Any]) -> Iterator[BackupObstacle]:
    """Yield what a requested rehearsal is waiting for.

    Once it starts, it reports storage errors itself.
    """
    yield from _silent_steward_obstacles(found.get("rehearsal_duty"), "rehearsals on a standby's machine")
    if any(each["ended_wall_s"] < (found["newest_wall_s"] or 0) for each in found["backups"]):
        return
    text = "nothing can be restored yet, so the rehearsal waits for the first backup"
    yield BackupObstacle("first", text, "flightmode backup list", ends=False)
    yield from _silent_steward_obstacles(found.get("backup_duty"), "backups on the primary's machine")
    if found["problem"] is not None:
        yield _storage_obstacle(found["problem"], found)


def unreachable_obstacles(failure: FlightmodeError) -> Iterator[BackupObstacle]:
    """Yield the obstacle that no node answers."""
    yield BackupObstacle("nobody", failure.message, failure.hint_text)


def _silent_steward_obstacles(duty: Mapping[str, Any] | None, work: str) -> Iterator[BackupObstacle]:
    """Yield the obstacle of a silent steward.

    Each sign of life changes its key, which restarts its timer, so no two clocks are compared.
    """
    if duty is not None:
        key = f"{work} {duty['sign_of_life']}"
        yield BackupObstacle(key, f"no steward runs {work}", _STEWARD, _SILENT_S)


def _storage_obstacle(problem: str, found: Mapping[str, Any]) -> BackupObstacle:
    """Build the obstacle of a storage problem.

    It doesn't end the wait while a backup is running.
    """
    text = f"the backups have a problem: {problem}"
    return BackupObstacle("storage", text, _STORAGE, ends=found["running"] is None)


class ObstacleWatch:
    """Reports each obstacle once, and ends the wait if one persists."""

    def __init__(self, report: Report) -> None:
        self._report = report
        self._since_s: dict[str, float] = {}
        self._told = set[str]()

    def report_or_give_up(self, obstacles: Iterable[BackupObstacle], now_s: float) -> None:
        """Process the current obstacles.  Raises RequestUnfinished if one has lasted too long."""
        there = {each.key: each for each in obstacles}
        self._since_s = {key: self._since_s.get(key, now_s) for key in there}
        self._told &= there.keys()
        for key, each in there.items():
            lasts_s = now_s - self._since_s[key]
            if each.ends and lasts_s >= _POINTLESS_S:
                text = f"{each.text}\nThe request stays open, and will run once this is fixed."
                raise RequestUnfinished(text, hint=each.hint)
            if lasts_s >= each.tell_s and key not in self._told:
                self._told.add(key)
                self._report(f"waiting: {each.text}\n  to see more: {each.hint}")
