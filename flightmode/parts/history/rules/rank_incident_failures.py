"""Finds the separate failures in an incident, and orders them with the worst first."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.model.cluster.term_cause import TermKind
from flightmode.model.monitoring.history_record import HistoryEvent
from flightmode.parts.history.rules.detect_trouble_periods import FRESH_S, Trouble, TroubleKind, is_lead_taken_back
from flightmode.parts.history.rules.up_down_periods import old_primary_silence_s

BLINK_S: Final = 10.0
"""A shorter alarm or absence is no incident by itself.  An agent's restart causes one."""
_TOGETHER_S: Final = 15.0
"""Harm that begins within this time of a failure belongs to it."""
_LONG_S: Final = 30.0
"""Harm that lasts this long is worse than any failover that worked."""
_SAFE: Final = (TermKind.HANDOVER, TermKind.SWITCHOVER, TermKind.FULL_DISK, TermKind.UPGRADE_GIVEN_UP)
_HARM: Final = (TroubleKind.OUTAGE, TroubleKind.ERRORS)


@dataclass(frozen=True, slots=True)
class IncidentFailure:
    """A failover, a node that was lost without one, or harm that neither explains."""

    trouble: Trouble
    harm: tuple[Trouble, ...] = ()
    """The times in which customers suffered from it."""


def may_lose_commits(term: HistoryEvent) -> bool:
    """Whether the new primary may lack commits.  Only a reason that is known to be safe says no."""
    is_safe = old_primary_silence_s(term) is not None or term.term_cause.kind in _SAFE or is_lead_taken_back(term)
    return not is_safe


def join_repeats(troubles: Sequence[Trouble]) -> list[Trouble]:
    """Join an absence or an alarm that several nodes saw, or that a new agent reported again."""
    joined: list[Trouble] = []
    latest: dict[tuple[str, ...], int] = {}
    for each in sorted(troubles, key=lambda each: each.from_s):
        event = each.event if each.sort in (TroubleKind.AWAY, TroubleKind.ALARM) else None
        subject = () if event is None else (event.kind, event.code, event.node)
        at = latest.get(subject) if subject else None
        if at is not None and each.from_s <= joined[at].to_s + FRESH_S:
            first = joined[at]
            to_s, ongoing = max(first.to_s, each.to_s), first.ongoing or each.ongoing
            joined[at] = Trouble(first.sort, first.from_s, to_s, first.event, ongoing)
        else:
            latest[subject] = len(joined)
            joined.append(each)
    return joined


def rank_failures(troubles: Sequence[Trouble]) -> list[IncidentFailure]:
    """Return the failures among the troubles, worst first.  An alarm alone is none."""
    joined = join_repeats(troubles)
    failovers = [each for each in joined if each.sort is TroubleKind.FAILOVER]
    absences = [
        each
        for each in joined
        if each.sort is TroubleKind.AWAY and not any(was_replaced_while_away(each, other) for other in failovers)
    ]
    harm_of: dict[Trouble, list[Trouble]] = {each: [] for each in (*failovers, *absences)}
    unexplained: list[Trouble] = []
    for harm in (each for each in joined if each.sort in _HARM):
        near = (each for each in harm_of if _is_simultaneous(harm, each))
        cause = min(near, key=lambda each: _cause_distance_key(harm, each), default=None)
        (unexplained if cause is None else harm_of[cause]).append(harm)
    found = [
        IncidentFailure(each, tuple(harm))
        for each, harm in harm_of.items()
        if harm or each.sort is TroubleKind.FAILOVER or each.ongoing or each.to_s - each.from_s >= BLINK_S
    ]
    found += (IncidentFailure(each, (each,)) for each in unexplained)
    return sorted(found, key=_severity_key, reverse=True)


def was_replaced_while_away(absence: Trouble, failover: Trouble) -> bool:
    """Whether that failover took the lead from the node while it was away."""
    gone, term = absence.event, failover.event
    if gone is None or term is None or gone.node != term.previous:
        return False
    # A node that handed over was alive then, so a later silence is a failure of its own.
    return absence.from_s < failover.to_s <= absence.to_s + _TOGETHER_S


def _is_simultaneous(harm: Trouble, cause: Trouble) -> bool:
    if cause.sort is TroubleKind.FAILOVER:
        return harm.from_s - _TOGETHER_S <= cause.to_s <= harm.to_s + _TOGETHER_S
    return abs(harm.from_s - cause.from_s) <= _TOGETHER_S


def _cause_distance_key(harm: Trouble, cause: Trouble) -> tuple[bool, float]:
    """Prefer the failure at the harm's start, and there a failover to an absence."""
    gap_s = abs(harm.from_s - cause.from_s)
    is_within = cause.sort is TroubleKind.FAILOVER and harm.from_s - 1 <= cause.to_s <= harm.to_s + 1
    return not is_within, gap_s


def _severity_key(failure: IncidentFailure) -> tuple[bool, bool, float, bool, int, float, float]:
    trouble = failure.trouble
    term = trouble.event if trouble.sort is TroubleKind.FAILOVER else None
    harm_s = sum(each.to_s - each.from_s for each in failure.harm)
    is_lost = old_primary_silence_s(term) is not None if term else trouble.sort is TroubleKind.AWAY and trouble.ongoing
    return (
        term is not None and may_lose_commits(term),
        any(each.ongoing for each in failure.harm),
        harm_s if harm_s >= _LONG_S else 0.0,
        is_lost,
        -min(list(TroubleKind).index(each.sort) for each in (trouble, *failure.harm)),
        round(harm_s),
        trouble.from_s,
    )
