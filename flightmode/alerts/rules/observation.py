"""Applies one observation of the cluster to the alert book, and keeps one alert for one outage.

An outage is first recorded in `AlertBook.pending`, and becomes an alert only if it lasts.  So a
failover that finishes in time calls nobody, even right after an outage.  The alert then stays the
same, however the outage's causes change.

Every signal passes through `apply_observation`, whatever its source.  So this is the one place that
suppresses the alerts that an outage or a silent machine explains, and that keeps an alert from
saying that customers are fine when they may not be.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from flightmode.alerts.rules.availability import (
    ServiceLevel,
    append_observation,
    healthy_seconds,
    seconds_by_service_level,
)
from flightmode.alerts.rules.book import CALM_S, FLAP_S, Alert, AlertBook, apply_signals
from flightmode.alerts.rules.offline import merge_alerts
from flightmode.alerts.rules.signals import (
    ATTENTION,
    FAILOVER_S,
    NO_PRIMARY,
    AlertLevel,
    AlertSignal,
    map_effects_to_leads,
    service_level_from_status,
    signals_from_status,
)
from flightmode.errors import ButtonBroken, FirstAidFailed, FirstAidGiven, PersonUnreached
from flightmode.health.finding_codes import WritesFail
from flightmode.health.resource_shortages import STOP_WRITES
from flightmode.model.monitoring.status import Status

_RECOVERED_S: Final = 30.0
"""After customers were served for this long, an acknowledgement does not cover a new kind of outage."""
_SAME_INCIDENT_S: Final = 300.0
"""Further causes belong to the same incident for this long after an outage began, or writes resumed."""
_MAX_CALM_FACTOR: Final = 5
"""A flapping outage must be absent for up to this many times `CALM_S` before it is cleared."""
_CAUSE_WINDOW_S: Final = 300.0
"""A problem that began within this time of an outage counts as one of its causes."""
_MAX_CAUSES: Final = 5
_NEVER_SUPPRESSED: Final = frozenset(
    {
        # These say that the outage's own alarm does not work.
        PersonUnreached.code,
        ButtonBroken.code,
        # People must hear of what was done to their sessions, even during an outage.
        FirstAidGiven.code,
        FirstAidFailed.code,
    }
)


@dataclass(frozen=True, slots=True)
class ClusterObservation:
    """What a steward observed at one moment."""

    signals: tuple[AlertSignal, ...]
    got: ServiceLevel
    sure: bool = False
    """Whether everything could be checked, so that a missing signal can clear its alert."""
    served: bool = False
    """Whether this observation can end an outage."""
    leads: Mapping[str, str] = field(default_factory=dict)
    """Maps the key of each effect of a silent machine to the key of its lead: the signal that reports the machine."""


def observation_from_status(
    status: Status, *, has_reports: bool = True, unexplained: Status | None = None
) -> ClusterObservation:
    """Build an observation from one node's status.  `has_reports` says that the other duties' reports were read.

    `unexplained` is the status without the effects of a drill.  The signals then come from it, but
    the service level is recorded as it really was.
    """
    level = service_level_from_status(status)
    if unexplained is not None and unexplained != status:
        # A drill may hide a problem that was there before, so this observation clears no alert.
        return ClusterObservation(signals_from_status(unexplained), level, leads=map_effects_to_leads(unexplained))
    is_complete = status.store_reachable and has_reports
    is_served = level is ServiceLevel.SERVED
    return ClusterObservation(signals_from_status(status), level, is_complete, is_served, map_effects_to_leads(status))


def apply_observation(book: AlertBook, observation: ClusterObservation, wall_s: float) -> AlertBook:
    """Return the book after the observation."""
    outage_signal = next((signal for signal in observation.signals if signal.is_outage), None)
    other_signals = [signal for signal in observation.signals if not signal.is_outage]

    book = replace(book, stretches=append_observation(book.stretches, observation.got, wall_s))
    book = update_outage_alert(book, outage_signal, wall_s, served=observation.served)
    book = apply_signals(book, other_signals, wall_s, sure=observation.sure, leave=lambda alert: alert.signal.is_outage)
    book = replace(book, looked_wall_s=wall_s)
    book = _suppress_explained_alerts(book, observation.leads)
    if observation.got is not ServiceLevel.SERVED:
        book = replace(book, alerts=tuple(_strip_reassurance(book, alert) for alert in book.alerts))
    return book


def update_outage_alert(book: AlertBook, signal: AlertSignal | None, wall_s: float, *, served: bool) -> AlertBook:
    """Raise, refresh or clear the alert of an outage.  `signal` is the outage that is observed now, if any.

    Only an observation with `served` ends an outage.  `book.looked_wall_s` must still be the time of
    the previous observation.
    """
    book = _merge_open_outages(book)
    outage = book.open_outage

    if signal is not None and outage is not None and book.is_still_observed(outage):
        if not _has_outage_worsened(book, outage, signal, wall_s):
            # The outage simply continues.
            book = replace(book, pending=None)
            return _replace_alert(book, _refresh_outage(outage, signal, wall_s))
        # A turn for the worse must last before it calls people again, like a new outage.
        book = _replace_alert(book, replace(outage, seen_wall_s=wall_s))

    pending = _track_pending_outage(book, signal, wall_s)
    book = replace(book, pending=pending)
    if pending is not None:
        if signal is not None and pending.is_due:
            return _raise_outage_alert(book, pending)
        return book

    if outage is not None and served and wall_s - outage.seen_wall_s >= _required_calm_s(outage):
        return _replace_alert(book, replace(outage, cleared_wall_s=wall_s))
    return book


def _merge_open_outages(book: AlertBook) -> AlertBook:
    """Merge the open outages into one.  Older releases raised one for each cause, and before it had lasted."""
    outages = [alert for alert in book.alerts if alert.is_open and alert.signal.is_outage]
    if not outages:
        return book
    # Keep the ID of the oldest one that was sent, because people may know it.
    first, *duplicates = sorted(outages, key=lambda alert: (not alert.sent, alert.raised_wall_s))
    merged = first
    for duplicate in duplicates:
        merged = merge_alerts(merged, duplicate)
    merged = replace(merged, id=first.id)

    alerts = tuple(alert for alert in book.alerts if alert not in duplicates)
    if merged.is_due or merged.sent:
        return _replace_alert(replace(book, alerts=alerts), merged)
    return replace(book, alerts=tuple(alert for alert in alerts if alert != first), pending=merged)


def _has_outage_worsened(book: AlertBook, outage: Alert, signal: AlertSignal, wall_s: float) -> bool:
    """Whether a partial outage has become a total one, or has a new cause, and so must call people again.

    People may leave a dead application machine until Monday.  That must not silence the next failure.
    """
    if outage.signal.service_level is not ServiceLevel.HURT or wall_s - outage.began_wall_s < _SAME_INCIDENT_S:
        return False
    has_new_cause = not {signal.code, *signal.codes}.issubset(outage.codes)
    if signal.service_level is ServiceLevel.HURT and not has_new_cause:
        return False
    # If writes were stopped shortly before, this is still the same incident.
    until_s = wall_s if book.pending is None else book.pending.raised_wall_s
    seconds = seconds_by_service_level(book.stretches, until_s - _SAME_INCIDENT_S, until_s)
    stopped_s = seconds[ServiceLevel.STOPPED] + seconds[ServiceLevel.PROBABLY_STOPPED]
    return stopped_s < _RECOVERED_S


def _track_pending_outage(book: AlertBook, signal: AlertSignal | None, wall_s: float) -> Alert | None:
    """Return the outage that is too new for an alert.  It survives a gap, because it may be intermittent."""
    pending = book.pending
    if pending is not None and abs(wall_s - pending.seen_wall_s) >= CALM_S:
        # It has not been observed for a long time, so nothing shows that it lasted.
        pending = None
    if signal is None:
        return pending

    began_s = wall_s - signal.lasted_s
    if pending is None:
        pending = Alert("", signal, began_s, wall_s)
    elif not book.is_still_observed(pending):
        raised_s = pending.raised_wall_s
        if signal.code in NO_PRIMARY or pending.signal.code in NO_PRIMARY:
            # The time between two quick failovers does not count as an outage.
            raised_s += wall_s - pending.seen_wall_s
        # The earlier part must not make this one due later than it would be alone.
        pending = replace(pending, raised_wall_s=min(raised_s, began_s), has_gaps=True)

    # What began as a failover gets a failover's time, even if its last moments look different.
    after_s = max(signal.after_s, min(pending.signal.after_s, FAILOVER_S))
    return _refresh_outage(pending, signal, wall_s, after_s)


def _raise_outage_alert(book: AlertBook, pending: Alert) -> AlertBook:
    """Turn a pending outage that has lasted into an alert, or add it to the outage that it continues."""
    book = replace(book, pending=None)
    signal = pending.signal
    wall_s = pending.seen_wall_s
    outage = book.open_outage or _find_recent_outage(book.alerts, wall_s)
    if outage is None:
        alert = replace(_refresh_outage(pending, signal, wall_s), id=f"A{book.next_id}")
        return replace(book, alerts=(*book.alerts, alert), next_id=book.next_id + 1)

    has_returned = _may_seem_resolved(book, outage, pending)
    if has_returned or _has_outage_worsened(book, outage, signal, wall_s):
        # The alert starts over, and needs a new acknowledgement.
        outage = replace(
            outage,
            cleared_wall_s=None,
            count=outage.count + 1 if has_returned else outage.count,
            again_wall_s=pending.raised_wall_s,
            acknowledged_by=None,
            acknowledged_wall_s=None,
            escalation=None,
            effects=pending.effects,
            levels=pending.service_levels,
            has_gaps=pending.has_gaps,
        )
    elif healthy_seconds(book.stretches, outage.seen_wall_s, pending.raised_wall_s) > 0:
        outage = replace(outage, has_gaps=True)
    return _replace_alert(book, _refresh_outage(outage, signal, wall_s))


def _find_recent_outage(alerts: Sequence[Alert], wall_s: float) -> Alert | None:
    recent = [alert for alert in alerts if alert.signal.is_outage and wall_s - alert.seen_wall_s <= FLAP_S]
    return max(recent, key=lambda alert: alert.seen_wall_s, default=None)


def _may_seem_resolved(book: AlertBook, outage: Alert, pending: Alert) -> bool:
    """Whether people may believe that the last outage is over, so that the pending one must call them again.

    An outage stays open while a proxy is not measured.  That must not silence the next one.
    """
    if not outage.is_open or pending.raised_wall_s - outage.seen_wall_s > FLAP_S:
        return True
    healthy_s = healthy_seconds(book.stretches, outage.seen_wall_s, pending.raised_wall_s)
    if outage.acknowledged_by is not None or outage.is_slow:
        # No repeat is due soon, so people would hear of the return too late unless it calls them.
        is_new_kind = pending.signal.code not in (outage.signal.code, *outage.codes)
        return healthy_s >= (_RECOVERED_S if is_new_kind else CALM_S)
    return healthy_s >= _required_calm_s(outage)


def _required_calm_s(outage: Alert) -> float:
    """Return how long an outage must be absent to count as over.  The time grows with each return."""
    return CALM_S * min(outage.count, _MAX_CALM_FACTOR)


def _refresh_outage(outage: Alert, signal: AlertSignal, wall_s: float, after_s: float = 0.0) -> Alert:
    """Give an outage its newest signal, with the delay `after_s`, and add to its codes and effects."""
    codes = (*outage.codes, outage.signal.code, signal.code, *signal.codes)
    effects = (*outage.effects, signal.customers)
    levels = (*outage.service_levels, signal.service_level)
    return replace(
        outage,
        signal=replace(signal, after_s=after_s),
        seen_wall_s=wall_s,
        codes=tuple(dict.fromkeys(codes)),
        effects=tuple(dict.fromkeys(effects)),
        levels=tuple(dict.fromkeys(levels)),
    )


def _replace_alert(book: AlertBook, updated: Alert) -> AlertBook:
    alerts = tuple(updated if alert.id == updated.id else alert for alert in book.alerts)
    return replace(book, alerts=alerts)


def _suppress_explained_alerts(book: AlertBook, leads: Mapping[str, str]) -> AlertBook:
    """Suppress the alerts that the outage or a silent machine explains, and list the outage's causes in it."""
    outage = book.open_outage
    alerts = [_suppress_under_outage(book, outage, alert) for alert in book.alerts]
    if outage is not None and book.is_still_observed(outage):
        # The effects of a silent machine are not listed, because its lead stands for them.
        suppressed = [
            alert.signal
            for alert in alerts
            if alert.held and alert.is_open and book.is_still_observed(alert) and alert.signal.key not in leads
        ]
        with_causes = replace(outage, signal=_add_outage_causes(outage.signal, suppressed))
        alerts = [with_causes if alert.id == outage.id else alert for alert in alerts]
    return replace(book, alerts=tuple(_suppress_under_lead(book, alert, leads) for alert in alerts))


def _suppress_under_outage(book: AlertBook, outage: Alert | None, alert: Alert) -> Alert:
    """Suppress an open alert if it is part of the outage, and release it otherwise."""
    if not alert.is_open:
        return alert
    if outage is None or not _is_part_of_outage(alert, outage, book.looked_wall_s):
        return replace(alert, held=False)
    if book.is_still_observed(outage) and book.is_still_observed(alert) and not alert.sent:
        # Its delays count from the end of the outage, so that it has time to resolve itself.
        alert = replace(alert, again_wall_s=book.looked_wall_s)
    return replace(alert, held=True)


def _is_part_of_outage(alert: Alert, outage: Alert, wall_s: float) -> bool:
    """Whether the outage's messages cover this alert."""
    signal = alert.signal
    if signal.is_outage or signal.person or signal.code in _NEVER_SUPPRESSED:
        return False
    if signal.level is AlertLevel.NEWS or wall_s - outage.seen_wall_s >= CALM_S:
        return False
    if signal.code in STOP_WRITES and WritesFail.code in (outage.signal.code, *outage.signal.codes):
        return True
    is_alarm_in_itself = signal.level is AlertLevel.ALARM and not signal.alarm_after_s and not alert.is_slow
    if outage.signal.service_level is not ServiceLevel.HURT and not is_alarm_in_itself:
        return True
    # A partial outage may last for days, and must not hide every other problem meanwhile.
    began_together = alert.held or abs(alert.began_wall_s - outage.began_wall_s) <= _CAUSE_WINDOW_S
    return began_together and wall_s - outage.began_wall_s < FLAP_S


def _add_outage_causes(outage: AlertSignal, suppressed: Sequence[AlertSignal]) -> AlertSignal:
    """Add the causes of the suppressed signals to the outage's, with those of plain warnings last."""
    causes = list(outage.causes)
    urgent_first = sorted(
        suppressed, key=lambda signal: signal.level is AlertLevel.WARNING and not signal.alarm_after_s
    )
    for signal in urgent_first:
        if signal.cause != outage.cause:
            causes.append(signal.cause.removeprefix(f"{outage.cause}. "))
    distinct_causes = tuple(dict.fromkeys(causes))
    return replace(outage, causes=distinct_causes[:_MAX_CAUSES])


def _suppress_under_lead(book: AlertBook, alert: Alert, leads: Mapping[str, str]) -> Alert:
    """Suppress an alert that is an effect of a silent machine, unless people have already received it."""
    lead_key = leads.get(alert.signal.key)
    lead = next((other for other in book.alerts if other.is_open and other.signal.key == lead_key), None)
    if lead is None or not alert.is_open:
        return alert
    # An escalated alert counts as received, because an escalation forgets the messages that were sent.
    if alert.escalation is not None or any(alert.was_last_told_open(message.person) for message in alert.sent):
        return alert
    if lead.acknowledged_wall_s is not None and lead.acknowledged_wall_s < alert.raised_wall_s:
        # The person who acknowledged the lead did not know of this effect.
        return alert
    if lead.is_due:
        # Its delays count from the machine's return.  An absence too short to be reported does not restart them.
        alert = replace(alert, again_wall_s=book.looked_wall_s)
    return replace(alert, held=True)


def _strip_reassurance(book: AlertBook, alert: Alert) -> Alert:
    """Remove an alert's claim that customers are fine."""
    if not alert.signal.is_reassuring:
        return alert
    customers = ATTENTION if alert.is_open and book.is_still_observed(alert) else ""
    return replace(alert, signal=replace(alert.signal, customers=customers, reassures=False))
