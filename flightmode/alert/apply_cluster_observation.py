"""Enters one look at the cluster into the alert book.

Every signal passes through here, whatever its source.  So this is the one place that puts alerts
under an outage, and that keeps them from saying that customers are fine when they may not be.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from flightmode.alert.alert_book import CALM_S, FLAP_S, Alert, AlertBook, apply_signals
from flightmode.alert.availability_periods import ServiceLevel, append_observation
from flightmode.alert.signal import ATTENTION, AlertLevel, AlertSignal
from flightmode.alert.single_outage_alert import update_outage_alert
from flightmode.alert.status_signals import map_effects_to_leads, service_level_from_status, signals_from_status
from flightmode.errors import ButtonBroken, FirstAidFailed, FirstAidGiven, PersonUnreached
from flightmode.health.finding_codes import WritesFail
from flightmode.health.resource_shortages import STOP_WRITES
from flightmode.model.monitoring.status import Status

_TOGETHER_S: Final = 300.0
"""A problem that began within this time of an outage counts as one of its causes."""
_MOST_CAUSES: Final = 5
_OF_ALERTING: Final = frozenset({PersonUnreached.code, ButtonBroken.code})
"""These say that the outage's own alarm does not work, so they are never held back."""
_OF_FIRST_AID: Final = frozenset({FirstAidGiven.code, FirstAidFailed.code})
"""People must hear of what was done to their sessions, also during an outage."""


@dataclass(frozen=True, slots=True)
class ClusterObservation:
    """What a steward saw at one moment."""

    signals: tuple[AlertSignal, ...]
    got: ServiceLevel
    sure: bool = False
    """Whether everything could be checked, so that a missing signal ends its alert."""
    served: bool = False
    """Whether this look can end an outage."""
    leads: Mapping[str, str] = field(default_factory=dict)
    """For each effect of a silent machine, the signal that speaks for it.  Both by their keys."""


def observation_from_status(
    status: Status, *, has_reports: bool = True, unexplained: Status | None = None
) -> ClusterObservation:
    """Return what one node's status shows.  `has_reports`: the other duties' reports were read.

    `unexplained` is the status without a drill's effects.  Only that gives signals, but what
    customers got is recorded as it was.
    """
    sure = status.store_reachable and status.findings is not None and has_reports
    got = service_level_from_status(status)
    # An older node does not measure.  With it, an outage ends when its findings do.
    served = sure if status.customers is None else got is ServiceLevel.SERVED
    if unexplained is not None and unexplained != status:
        # A drill may hide a problem that was there before, so this look ends no alert.
        return ClusterObservation(signals_from_status(unexplained), got, leads=map_effects_to_leads(unexplained))
    return ClusterObservation(signals_from_status(status), got, sure, served, map_effects_to_leads(status))


def apply_observation(book: AlertBook, look: ClusterObservation, wall_s: float) -> AlertBook:
    """Return the book after that look."""
    harm = next((each for each in look.signals if each.is_outage), None)
    book = replace(book, stretches=append_observation(book.stretches, look.got, wall_s))
    book = update_outage_alert(book, harm, wall_s, served=look.served)
    others = (each for each in look.signals if not each.is_outage)
    book = apply_signals(book, others, wall_s, sure=look.sure, leave=lambda each: each.signal.is_outage)
    book = _group_under_outage(replace(book, looked_wall_s=wall_s), look.leads)
    if look.got is ServiceLevel.SERVED:
        return book
    return replace(book, alerts=tuple(_strip_reassurance(book, each) for each in book.alerts))


def _strip_reassurance(book: AlertBook, alert: Alert) -> Alert:
    if not alert.signal.is_reassuring:
        return alert
    customers = ATTENTION if alert.is_open and book.is_still_observed(alert) else ""
    return replace(alert, signal=replace(alert.signal, customers=customers, reassures=False))


def _group_under_outage(book: AlertBook, leads: Mapping[str, str]) -> AlertBook:
    """Hold back the alerts that belong to the outage, and list them under it."""
    outage = book.open_outage
    alerts = [_hold_if_part_of_outage(book, outage, each) if each.is_open else each for each in book.alerts]
    if outage is not None and book.is_still_observed(outage):
        held = [each.signal for each in alerts if each.held and each.is_open and book.is_still_observed(each)]
        held = [each for each in held if each.key not in leads]
        listed = replace(outage, signal=_add_outage_causes(outage.signal, held))
        alerts = [listed if each.id == outage.id else each for each in alerts]
    return replace(book, alerts=tuple(_hold_under_lead(book, each, leads) for each in alerts))


def _hold_under_lead(book: AlertBook, alert: Alert, leads: Mapping[str, str]) -> Alert:
    """Hold back an effect of a silent machine.  An alert that people already have goes on by itself."""
    key = leads.get(alert.signal.key)
    lead = next((each for each in book.alerts if each.is_open and each.signal.key == key), None)
    # An escalation forgets the messages that were sent.
    is_known = alert.escalation is not None or any(alert.was_last_told_open(each.person) for each in alert.sent)
    if lead is None or not alert.is_open or is_known:
        return alert
    if lead.acknowledged_wall_s is not None and lead.acknowledged_wall_s < alert.raised_wall_s:
        # The person who answered did not know of this effect.
        return alert
    if lead.is_due:
        # It gets its time to heal when the machine is back.  Short absences, of which nobody hears, give it none.
        alert = replace(alert, again_wall_s=book.looked_wall_s)
    return replace(alert, held=True)


def _hold_if_part_of_outage(book: AlertBook, outage: Alert | None, alert: Alert) -> Alert:
    if outage is None or not _is_part_of_outage(alert, outage, book.looked_wall_s):
        return replace(alert, held=False)
    if book.is_still_observed(outage) and book.is_still_observed(alert) and not alert.sent:
        # Its delays count from the end of the outage, so that it gets its time to heal.
        alert = replace(alert, again_wall_s=book.looked_wall_s)
    return replace(alert, held=True)


def _is_part_of_outage(alert: Alert, outage: Alert, wall_s: float) -> bool:
    """Whether the outage's messages speak for this alert.

    Errors for some customers may last for days, and must not hide every other problem meanwhile.
    """
    signal = alert.signal
    if signal.is_outage or signal.person or signal.code in _OF_ALERTING | _OF_FIRST_AID:
        return False
    if signal.level is AlertLevel.NEWS or wall_s - outage.seen_wall_s >= CALM_S:
        return False
    if signal.code in STOP_WRITES and WritesFail.code in (outage.signal.code, *outage.signal.codes):
        return True
    is_alarm_in_itself = signal.level is AlertLevel.ALARM and not signal.alarm_after_s and not alert.is_slow
    if outage.signal.service_level is not ServiceLevel.HURT and not is_alarm_in_itself:
        return True
    together = alert.held or abs(alert.began_wall_s - outage.began_wall_s) <= _TOGETHER_S
    return together and wall_s - outage.began_wall_s < FLAP_S


def _add_outage_causes(outage: AlertSignal, held: Sequence[AlertSignal]) -> AlertSignal:
    urgent_first = sorted(held, key=lambda each: each.level is AlertLevel.WARNING and not each.alarm_after_s)
    causes = dict.fromkeys(
        (
            *outage.causes,
            *(each.cause.removeprefix(f"{outage.cause}. ") for each in urgent_first if each.cause != outage.cause),
        )
    )
    return replace(outage, causes=tuple(causes)[:_MOST_CAUSES])
