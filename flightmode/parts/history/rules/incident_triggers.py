"""Says what began each failure of an incident.  It names only what a node has recorded."""

from collections.abc import Iterator
from typing import Final

from flightmode.model.cluster.term_cause import TermKind
from flightmode.model.monitoring.history_record import HistoryEvent, HistoryEventKind
from flightmode.parts.history.rules.detect_trouble_periods import Trouble, TroubleKind, is_lead_taken_back
from flightmode.parts.history.rules.durations import format_duration
from flightmode.parts.history.rules.incidents import Incident
from flightmode.parts.history.rules.merge_records import MergedRecord
from flightmode.parts.history.rules.rank_incident_failures import (
    IncidentFailure,
    join_repeats,
    rank_failures,
    was_replaced_while_away,
)
from flightmode.parts.history.rules.timeline import BEFORE_S
from flightmode.parts.history.rules.up_down_periods import old_primary_silence_s

_UNKNOWN: Final = "The trigger is unknown: no node recorded a cause."
_OFFERED_S: Final = 10.0
"""A standby takes up a handover within this time, or not at all."""
_JUDGED_S: Final = 30.0
"""A finding and the verdict that follows from it are recorded within this time."""


def describe_triggers(merged: MergedRecord, incident: Incident) -> tuple[str, ...]:
    """Return a sentence for each failure, worst first."""
    worst = incident.worst
    if worst.sort is TroubleKind.MAINTENANCE:
        return ("A person turned the maintenance page on.",)
    if worst.event is not None and worst.sort is TroubleKind.DRILL:
        return (f"The drill {worst.event.code} caused this on purpose.",)
    if worst.event is not None and worst.sort is TroubleKind.SWITCHOVER:
        return (f"This was a planned {worst.event.text.rstrip('.')}.",)
    failures = rank_failures(incident.troubles)
    if not failures or worst.sort in (TroubleKind.UNKNOWN, TroubleKind.ALARM):
        failures = [IncidentFailure(worst), *failures]
    said: list[str] = []
    unexplained = set[str]()
    for failure in failures:
        trouble = failure.trouble
        text = _describe_failure(merged, incident, trouble)
        if text is None or text in unexplained:
            continue
        if trouble.event is None:
            unexplained.add(text)
        said.append(_prefix_relative_time(text, trouble, failures[0].trouble) if said else text)
    if failures[0].trouble.event is None:
        said += _describe_last_deploy(merged, failures[0].trouble)
    return tuple(said)


def _prefix_relative_time(text: str, trouble: Trouble, first: Trouble) -> str:
    after_s = trouble.from_s - first.from_s
    if abs(after_s) < 1:
        return f"At the same time: {text}"
    return f"{format_duration(abs(after_s))} {'later' if after_s > 0 else 'earlier'}: {text}"


def _describe_failure(merged: MergedRecord, incident: Incident, trouble: Trouble) -> str | None:
    """None if another sentence tells it."""
    event = trouble.event
    if event is None:
        return _describe_harm(merged, incident, trouble)
    if trouble.sort is TroubleKind.AWAY:
        return _describe_absence(event.node)
    if trouble.sort is TroubleKind.ALARM:
        return _describe_alarm(event)
    text, old, cause = event.text.rstrip("."), event.previous, event.term_cause
    if cause.is_planned:
        return f"The {text} failed."
    if is_lead_taken_back(event) and any(_is_switchover_before(e, event) for e in incident.troubles):
        return None
    if cause.kind in (TermKind.HOST_LOST, TermKind.HOST_LOST_LATE):
        return f"The machine of the primary {old} was lost: it failed, or was cut off."
    if old_primary_silence_s(event) is not None:
        return f"The primary {old} was lost: its machine failed or was cut off, or its agent stopped."
    absences = (each for each in join_repeats(incident.troubles) if each.sort is TroubleKind.AWAY)
    if cause.kind == TermKind.FORCED and any(was_replaced_while_away(each, trouble) for each in absences):
        # A person forces a failover because something else has failed.
        return _describe_absence(old)
    return f"The primary {old} had to be replaced: {_find_handover_reason(merged, event) or text}."


def _find_handover_reason(merged: MergedRecord, term: HistoryEvent) -> str:
    """Return the old primary's own words on why it handed over.  An older record has none."""
    if term.term_cause.kind != TermKind.HANDOVER:
        return ""
    near = (e.event for e in merged.events_between(term.wall_s - _OFFERED_S, term.wall_s + _OFFERED_S))
    stops = [each for each in near if each.kind == HistoryEventKind.STOP]
    return min(stops, key=lambda each: abs(each.wall_s - term.wall_s)).text if stops else ""


def _is_switchover_before(trouble: Trouble, term: HistoryEvent) -> bool:
    given = trouble.event if trouble.sort is TroubleKind.FAILOVER else None
    return given is not None and given.term == term.term - 1 and given.term_cause.is_planned


def _describe_absence(node: str) -> str:
    return f"{node} was lost: its machine failed or was cut off, or its agent stopped."


def _describe_alarm(event: HistoryEvent) -> str:
    return f"{event.text.rstrip('.')} ({event.code}{' on ' * bool(event.node)}{event.node})."


def _describe_harm(merged: MergedRecord, incident: Incident, harm: Trouble) -> str:
    """Name a finding only if it says that customers are hurt, and was open at that time."""
    if harm.sort is TroubleKind.UNKNOWN:
        return _UNKNOWN
    for each in incident.troubles:
        is_open = each.from_s <= harm.to_s and harm.from_s - _JUDGED_S <= each.to_s
        if each.sort is TroubleKind.ALARM and each.event is not None and each.event.hurts and is_open:
            return _describe_alarm(each.event)
    events = (each.event for each in merged.events_between(harm.from_s, harm.to_s))
    held = next((each.node for each in events if each.kind == HistoryEventKind.PAUSE), None)
    if held is not None and harm.sort is TroubleKind.ERRORS:
        return f"The proxy on {held} found no primary, although the nodes had one."
    if harm is not incident.worst:
        what = "Writes stopped" if harm.sort is TroubleKind.OUTAGE else "Some requests failed or hung"
        return f"{what}, and no node recorded why."
    return _UNKNOWN


def _describe_last_deploy(merged: MergedRecord, harm: Trouble) -> Iterator[str]:
    """Mention a deploy before harm that no lost node and no failover explains."""
    before = (each.event for each in merged.events_between(harm.from_s - BEFORE_S, harm.from_s))
    deploys = [each for each in before if each.kind == HistoryEventKind.DEPLOY]
    if deploys:
        last = deploys[-1]
        step = "began" if last.level == "began" else "ended"
        ago = format_duration(harm.from_s - last.wall_s)
        yield f"A {last.code} {step} {ago} earlier. The records do not show whether it is related."
