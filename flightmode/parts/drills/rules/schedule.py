"""Decides when `[drills] schedule` asks for drills."""

from dataclasses import dataclass
from typing import Final

from flightmode.cron_schedule import next_due_time
from flightmode.model.app.jobs import ScheduledJob
from flightmode.model.drills.drill import DrillKind, DrillRequest, DrillsRecord

ASKED_BY: Final = "the schedule"
_LATE_S: Final = 600.0
"""A time that no steward has taken up by then is skipped."""


@dataclass(frozen=True, slots=True)
class DrillSchedule:
    """[drills] of flightmode.toml."""

    cron: str
    time_zone: str
    kinds: tuple[DrillKind, ...]
    quiet_s: float

    def next_due_after(self, wall_s: float) -> float:
        """Return the first due time after this one."""
        return float(next_due_time(ScheduledJob("drills", self.cron, "", self.time_zone), wall_s))


def explain_stopped_schedule(drills: DrillsRecord) -> str:
    """Return why the schedule does not run, or nothing."""
    found = [(kind, "has failed") for kind in drills.failed]
    last = {each.kind: each for each in drills.recent if each.fault_wall_s is not None}
    found += [(kind, "was not seen to heal") for kind, each in last.items() if each.is_unhealed]
    if not found:
        return ""
    kind, what = found[0]
    return f"the drill `{kind}` {what}. It runs again once `flightmode drill {kind}` passes"


def find_due_request(schedule: DrillSchedule, drills: DrillsRecord, wall_s: float) -> DrillRequest | None:
    """Return the request that is due now.  Each time is taken up once, and none is caught up."""
    if drills.request is not None or explain_stopped_schedule(drills):
        return None
    late_s = min(_LATE_S, schedule.quiet_s)
    due_s = schedule.next_due_after(max(drills.scheduled_wall_s, wall_s - late_s))
    if due_s > wall_s:
        return None
    until_s = due_s + schedule.quiet_s
    return DrillRequest(f"s{due_s:.0f}", schedule.kinds, ASKED_BY, wall_s, until_s, scheduled=True)
