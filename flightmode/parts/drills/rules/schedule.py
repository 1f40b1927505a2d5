"""Decides when `[drills] schedule` asks for drills."""

from dataclasses import dataclass
from typing import Final

from flightmode.config.schedule import next_due
from flightmode.model.drill import Drills, Kind, Request
from flightmode.model.jobs import Job

ASKED_BY: Final = "the schedule"
_LATE_S: Final = 600.0
"""A time that no steward has taken up by then is skipped."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """[drills] of flightmode.toml."""

    cron: str
    time_zone: str
    kinds: tuple[Kind, ...]
    quiet_s: float

    def after(self, wall_s: float) -> float:
        """Return the first due time after this one."""
        return float(next_due(Job("drills", self.cron, "", self.time_zone), wall_s))


def stopped(drills: Drills) -> str:
    """Return why the schedule does not run, or nothing."""
    found = [(kind, "has failed") for kind in drills.failed]
    last = {each.kind: each for each in drills.recent if each.fault_wall_s is not None}
    found += [(kind, "was not seen to heal") for kind, each in last.items() if each.is_unhealed]
    if not found:
        return ""
    kind, what = found[0]
    return f"the drill `{kind}` {what}. It runs again once `flightmode drill {kind}` passes"


def due(schedule: Schedule, drills: Drills, wall_s: float) -> Request | None:
    """Return the request that is due now.  Each time is taken up once, and none is caught up."""
    if drills.request is not None or stopped(drills):
        return None
    late_s = min(_LATE_S, schedule.quiet_s)
    due_s = schedule.after(max(drills.scheduled_wall_s, wall_s - late_s))
    if due_s > wall_s:
        return None
    until_s = due_s + schedule.quiet_s
    return Request(f"s{due_s:.0f}", schedule.kinds, ASKED_BY, wall_s, until_s, scheduled=True)
