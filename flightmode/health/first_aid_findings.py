"""Turns recent first aid into findings, so that each act is announced."""

from collections.abc import Iterable, Iterator
from typing import Final

from flightmode.errors import FirstAidFailed, FirstAidGiven
from flightmode.health.finding import Finding, warn
from flightmode.model.monitoring.first_aid import (
    NEWS_S,
    AppliedRemedy,
    RemedyKind,
    RemedyOutcome,
    describe_applied_remedy,
)

_CHECKED_S: Final = 40.0
"""By then a remedy for a pool has its outcome, unless the primary's machine has failed meanwhile."""
_TITLES: Final = {
    RemedyKind.CANCEL: "First aid cancelled a statement that was blocking your customers.",
    RemedyKind.TERMINATE: "First aid ended a session that was blocking your customers.",
    RemedyKind.VACUUM: "First aid vacuumed the oldest tables.",
}


def announce_first_aid(acts: Iterable[AppliedRemedy], wall_s: float) -> Iterator[Finding]:
    """Yield a warning for each recent act.  A long vacuum gets one for its start too."""
    for act in acts:
        if act.outcome is RemedyOutcome.NEEDLESS or abs(wall_s - act.wall_s) >= NEWS_S:
            continue
        is_unchecked = act.outcome is RemedyOutcome.RUNNING and bool(act.remedy.pool_pids)
        if is_unchecked and abs(wall_s - act.wall_s) < _CHECKED_S:
            continue
        subject, title = act.id, _TITLES[act.remedy.kind]
        if act.outcome is RemedyOutcome.FAILED:
            title = "First aid did not help."
        elif is_unchecked:
            subject = f"{act.id} unchecked"
            title = "First aid stopped sessions, and could not check the result."
        elif act.outcome is RemedyOutcome.RUNNING:
            subject, title = f"{act.id} began", "First aid is vacuuming the oldest tables."
        kind = FirstAidFailed if act.outcome is RemedyOutcome.FAILED else FirstAidGiven
        yield warn(kind, describe_applied_remedy(act), subject=subject, customers=title)
