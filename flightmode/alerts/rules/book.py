"""Defines the alert book, and opens, updates, escalates and clears its alerts.

The book records what was raised, who acknowledged it, and what was sent.  It is one record in etcd,
so another node can take over the duty without repeating or losing a message.  Older releases read
and write the same record, so its field names must not change.

The book is immutable: each function takes a book and returns the next one.  `apply_signals` is the
main one.  The alert of an outage has its own life cycle, in `observation.py`.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from flightmode.alerts.rules.addresses import BrokenButton, DeliveryFailure, MessageUsage
from flightmode.alerts.rules.availability import ServiceLevel, ServiceLevelPeriod
from flightmode.alerts.rules.escalation import (
    Escalation,
    EscalationCause,
    has_deadline_jumped,
    is_ack_over,
    is_on_course,
    is_same_decay,
    is_warning_overdue,
)
from flightmode.alerts.rules.signals import LOUDNESS, AlertLevel, AlertSignal
from flightmode.model.cluster.old_sentences import parse_service_level

CALM_S: Final = 60.0
"""How long a signal must be absent before its alert is cleared."""
FLAP_S: Final = 1800.0
"""A signal that returns within this time is flapping: it reopens its alert, which counts the returns."""
MAX_ALERTS: Final = 200
"""Cleared alerts are dropped beyond this number, because the book is one record in etcd."""
_RETENTION_S: Final = 14 * 86400.0
"""How long a cleared alert stays in the book, for `flightmode alerts` and the landing report."""
_DUE_SOON_S: Final = 30.0
_CLOCK_SKEW_S: Final = 10.0
"""The tolerance for differences between the nodes' clocks."""


@dataclass(frozen=True, slots=True)
class SentMessage:
    """One message that a channel has accepted."""

    person: str
    wall_s: float
    cleared: bool = False
    """Whether it said that the alert is resolved."""
    address: int = 0
    """The index of the person's address."""
    receipt: str = ""
    """What the channel needs to poll for an acknowledgement."""


@dataclass(frozen=True, slots=True)
class Alert:
    """The history of one signal, from its first observation until it is cleared."""

    id: str
    """Unique in the book, and short because people type it."""
    signal: AlertSignal
    """The signal as it was last observed."""
    raised_wall_s: float
    seen_wall_s: float
    cleared_wall_s: float | None = None
    count: int = 1
    """How often it was raised, including the first time."""
    acknowledged_by: str | None = None
    acknowledged_wall_s: float | None = None
    sent: tuple[SentMessage, ...] = ()
    again_wall_s: float | None = None
    """When it last returned, after people had been told that it was resolved."""
    codes: tuple[str, ...] = ()
    """Every code that an outage has had.  People may type any of them."""
    effects: tuple[str, ...] = ()
    """Every sentence about customers that an outage has had since it began.  Older releases read them."""
    has_gaps: bool = False
    """Whether customers were served for a while during the outage."""
    held: bool = False
    """Whether it is suppressed: it is listed under an outage or a silent machine, and sends no message."""
    escalation: Escalation | None = None
    """The last escalation.  An older steward drops it, and then treats a slow alarm like any other."""
    levels: tuple[ServiceLevel, ...] = ()
    """The same as `effects`, as data.  Read it through `service_levels`."""
    aging_wall_s: float | None = None
    """The time from which its age counts.  None if an older steward wrote it: it then counts from the upgrade."""

    @property
    def is_open(self) -> bool:
        return self.cleared_wall_s is None

    @property
    def began_wall_s(self) -> float:
        """When it began, or last returned."""
        return self.raised_wall_s if self.again_wall_s is None else self.again_wall_s

    @property
    def is_due(self) -> bool:
        """Whether it has lasted long enough to be sent."""
        return self.seen_wall_s - self.began_wall_s >= self.signal.after_s

    @property
    def is_due_soon(self) -> bool:
        """Whether it is waiting out a short delay, such as that of an outage, which must be sent within seconds."""
        return self.is_open and not self.is_due and self.signal.after_s <= _DUE_SOON_S

    @property
    def is_slow(self) -> bool:
        """Whether it calls people only because time has passed.  It is then sent rarely, and by day."""
        return self.escalation is not None and self.escalation.cause is not EscalationCause.WORSE

    @property
    def is_overdue(self) -> bool:
        """Whether it is an alarm only because of its age or its deadline."""
        return self.escalation is not None and self.escalation.cause is EscalationCause.OVERDUE

    @property
    def is_monthly_test(self) -> bool:
        """Whether it is a test that waits days for its acknowledgement.  See `reachability.py`."""
        return bool(self.signal.person) and self.is_slow

    @property
    def service_levels(self) -> tuple[ServiceLevel, ...]:
        """Every service level that customers have got since the outage began."""
        return self.levels or tuple(ServiceLevel(parse_service_level(effect)) for effect in self.effects)

    @property
    def asked_wall_s(self) -> float:
        """Since when it needs an acknowledgement.  An earlier one does not count."""
        if self.escalation is None:
            return self.began_wall_s
        return max(self.began_wall_s, self.escalation.wall_s)

    @property
    def acknowledgement_id(self) -> str:
        """The ID that a button acknowledges.

        The alert's ID is not enough, because a new book starts at A1 again, and because an alert
        that returned or escalated needs a new acknowledgement.
        """
        return f"{self.id}-{int(self.asked_wall_s)}-{self.signal.level}"

    def has_ack_ended(self, wall_s: float) -> bool:
        """Whether it has an acknowledgement that has expired."""
        if self.acknowledged_wall_s is None:
            return False
        signal = self.signal
        is_urgent = bool(signal.alarm_after_s) or (signal.level is AlertLevel.ALARM and not self.is_overdue)
        since_s = max(self.acknowledged_wall_s, self.aging_wall_s or 0.0)
        return is_ack_over(signal, self.escalation, since_s, wall_s, is_urgent=is_urgent)

    def last_sent_s(self, person: str) -> float | None:
        """Return when the person was last told that the alert is open, or None if never."""
        times = [message.wall_s for message in self.sent if message.person == person and not message.cleared]
        return max(times, default=None)

    def was_last_told_open(self, person: str) -> bool:
        """Whether the last message to the person said that the alert is open."""
        messages = [message for message in self.sent if message.person == person]
        if not messages:
            return False
        newest = max(messages, key=lambda message: message.wall_s)
        return not newest.cleared


@dataclass(frozen=True, slots=True)
class MonthlyTestDate:
    """When a person's next monthly test is due."""

    person: str
    mark: str
    """The fingerprint of the person's addresses."""
    due_wall_s: float


@dataclass(frozen=True, slots=True)
class AlertBook:
    """All alerts, in the order in which they were raised, and the state of their delivery."""

    alerts: tuple[Alert, ...] = ()
    next_id: int = 1
    digest_wall_s: float = 0.0
    """When the last daily digest was sent."""
    week_wall_s: float = 0.0
    """When the last weekly mail was sent."""
    term: int = 0
    """The newest term that was observed, so that a failover is reported only once."""
    joined: tuple[str, ...] = ()
    """The IDs of the offline books that have been merged into this one.  See `offline.py`."""
    looked_wall_s: float = 0.0
    """When the cluster was last observed."""
    troubles: tuple[DeliveryFailure, ...] = ()
    """The people whose first address did not accept the last message."""
    broken_buttons: tuple[BrokenButton, ...] = ()
    spent: tuple[MessageUsage, ...] = ()
    """How many messages each ntfy server has accepted today."""
    pending: Alert | None = None
    """An outage that has not yet lasted long enough for an alert.  See `observation.py`."""
    stretches: tuple[ServiceLevelPeriod, ...] = ()
    """The service level over time, oldest period first."""
    monthly_tests: tuple[MonthlyTestDate, ...] = ()
    """An older steward drops these dates, and no test then begins for a week."""

    @property
    def open_outage(self) -> Alert | None:
        """The open alert of an outage, if there is one."""
        return next((alert for alert in self.alerts if alert.is_open and alert.signal.is_outage), None)

    @property
    def has_unsent_outage(self) -> bool:
        """Whether an outage is open, and this book records no message since it began."""
        outage = self.open_outage
        return outage is not None and all(message.wall_s < outage.began_wall_s for message in outage.sent)

    @property
    def is_urgent(self) -> bool:
        """Whether the last observation found something that will be due within seconds."""
        alerts = self.alerts if self.pending is None else (*self.alerts, self.pending)
        return any(alert.is_due_soon and not alert.held and self.is_still_observed(alert) for alert in alerts)

    def is_still_observed(self, alert: Alert) -> bool:
        """Whether the last observation found the alert.  A test always counts, because no check can find it."""
        return bool(alert.signal.person) or alert.seen_wall_s >= self.looked_wall_s

    def may_send(self, alert: Alert) -> bool:
        """Whether a message about the alert would be true now, and is not covered by an outage's messages."""
        if not alert.is_due:
            return False
        is_outage_starting = self.pending is not None and self.is_still_observed(self.pending)
        if is_outage_starting:
            return False
        if alert.is_open:
            return self.is_still_observed(alert) and not alert.held
        # Nothing is reported as resolved while customers are affected.
        outage = self.open_outage
        return outage is None or not self.is_still_observed(outage)

    def find_alert(self, id_or_key: str) -> Alert | None:
        """Return the newest alert with that ID, code or key, ignoring case."""
        wanted = id_or_key.strip().casefold()
        for alert in reversed(self.alerts):
            names = (alert.id, alert.signal.code, alert.signal.key, *alert.codes)
            if any(name.casefold() == wanted for name in names):
                return alert
        return None

    def with_newest_term(self, term: int) -> AlertBook:
        """Return the book with `term` as the newest one observed."""
        return replace(self, term=term)

    def mark_digest_sent(self, wall_s: float) -> AlertBook:
        """Return the book with the daily digest recorded as sent."""
        return replace(self, digest_wall_s=wall_s)

    def mark_weekly_mail_sent(self, wall_s: float) -> AlertBook:
        """Return the book with the weekly mail recorded as sent."""
        return replace(self, week_wall_s=wall_s)


def apply_signals(
    book: AlertBook,
    signals: Iterable[AlertSignal],
    wall_s: float,
    *,
    sure: bool = True,
    leave: Callable[[Alert], bool] = lambda _: False,
) -> AlertBook:
    """Update the book with the current signals.  An alert for which `leave` is true is not matched against them.

    `sure` means that everything could be checked.  Otherwise no alert is cleared, because a missing
    signal then does not prove that the problem is gone.
    """
    signal_by_key = {signal.key: signal for signal in signals}

    # Update the existing alerts.
    alerts = []
    for alert in book.alerts:
        signal = signal_by_key.get(alert.signal.key)
        if sure and signal is None and not alert.is_due and not alert.sent:
            # The problem resolved itself before anybody was told, so it leaves no record.
            continue
        alerts.append(alert if leave(alert) else _update_alert(alert, signal, wall_s, sure=sure))

    # Open an alert for each signal that has none.
    open_keys = {alert.signal.key for alert in alerts if alert.is_open}
    next_id = book.next_id
    for key, signal in signal_by_key.items():
        if key not in open_keys:
            aging_s = _find_start_of_aging(alerts, key, wall_s)
            alerts.append(Alert(f"A{next_id}", signal, wall_s - signal.lasted_s, wall_s, aging_wall_s=aging_s))
            next_id += 1

    # Escalate what has stayed unfixed for too long.
    for index, alert in enumerate(alerts):
        if alert.is_open and alert.seen_wall_s == wall_s:
            alerts[index] = _escalate_by_time(alert)

    looked_s = wall_s if alerts else book.looked_wall_s
    return replace(book, alerts=_prune_old_alerts(alerts, wall_s), next_id=next_id, looked_wall_s=looked_s)


def _update_alert(alert: Alert, signal: AlertSignal | None, wall_s: float, *, sure: bool) -> Alert:
    """Clear, refresh or reopen an alert.  `signal` is its current signal, or None if that is absent."""
    if alert.signal.person:
        # No check finds a test alert.  `reachability.end_test_alerts` clears it.
        return alert
    absent_s = wall_s - alert.seen_wall_s
    if signal is None:
        if alert.is_open and sure and absent_s >= CALM_S:
            return replace(alert, cleared_wall_s=wall_s)
        return alert
    if alert.is_open:
        return _refresh_open_alert(alert, signal, wall_s)
    if absent_s > FLAP_S:
        # This is a new occurrence, which gets a new alert.
        return alert
    return _reopen_alert(alert, signal, wall_s)


def _reopen_alert(alert: Alert, signal: AlertSignal, wall_s: float) -> Alert:
    """Reopen a cleared alert whose signal is flapping."""
    reopened = replace(alert, cleared_wall_s=None, count=alert.count + 1)
    if alert.is_overdue and not alert.signal.alarm_after_s:
        # Nobody has been told of its end yet, so it continues as if it had never been cleared.
        return _refresh_open_alert(reopened, signal, wall_s)
    is_louder = LOUDNESS[signal.level] > LOUDNESS[alert.signal.level]
    return replace(
        reopened,
        signal=signal,
        seen_wall_s=wall_s,
        again_wall_s=wall_s - signal.lasted_s,
        # The person who acknowledged it believes that it is resolved.
        acknowledged_by=None,
        acknowledged_wall_s=None,
        escalation=None,
        sent=() if is_louder else alert.sent,
    )


def _refresh_open_alert(alert: Alert, signal: AlertSignal, wall_s: float) -> Alert:
    """Give an open alert its newest signal, and escalate it if the problem has become worse."""
    previous = alert.signal
    is_plain_warning = signal.level is AlertLevel.WARNING and not signal.alarm_after_s
    if alert.aging_wall_s is None and previous.level is AlertLevel.ALARM and is_plain_warning:
        # The warning was overdue, and an older steward has dropped that escalation.
        alert = replace(alert, escalation=Escalation(EscalationCause.OVERDUE, alert.began_wall_s))

    if alert.is_overdue:
        # The stored level is already an alarm, so comparing the levels would show nothing.
        has_become_urgent = bool(signal.alarm_after_s) and not previous.alarm_after_s
        is_worse = signal.level is AlertLevel.ALARM or has_become_urgent
    else:
        if 0 < signal.alarm_after_s <= wall_s - alert.began_wall_s and not alert.acknowledged_by:
            signal = replace(signal, level=AlertLevel.ALARM)
        is_worse = LOUDNESS[signal.level] > LOUDNESS[previous.level]

    if previous.level is AlertLevel.ALARM:
        # An alarm stays an alarm until it is cleared, so that the people who were called hear of its end.
        signal = replace(signal, level=AlertLevel.ALARM)
    alert = replace(alert, signal=signal, seen_wall_s=wall_s)
    if not is_worse:
        return alert

    announced_deadline_s = previous.hurts_at_wall_s
    if alert.escalation is not None and alert.is_overdue:
        announced_deadline_s = alert.escalation.hurts_at_wall_s
    if signal.alarm_after_s or not is_on_course(signal, announced_deadline_s, wall_s, has_rung=alert.is_overdue):
        return _escalate(alert, EscalationCause.WORSE)
    # The problem has only crossed a threshold on its way to a known deadline, so a slow alarm is enough.
    return alert if alert.is_overdue else _escalate(alert, EscalationCause.OVERDUE)


def _find_start_of_aging(alerts: Iterable[Alert], key: str, wall_s: float) -> float:
    """Return the time from which a new alert ages.  A short break each day must not reset a problem's age."""
    start_times = []
    for alert in alerts:
        if alert.signal.key != key or alert.aging_wall_s is None:
            continue
        if is_same_decay(alert.aging_wall_s, alert.seen_wall_s, wall_s):
            start_times.append(alert.aging_wall_s)
    return min(start_times, default=wall_s)


def _escalate_by_time(alert: Alert) -> Alert:
    """Apply the rules of `escalation.py` to an alert that was just observed."""
    signal = alert.signal
    wall_s = alert.seen_wall_s
    if signal.person or not alert.is_due:
        return alert
    aging_s = alert.aging_wall_s
    if aging_s is None:
        aging_s = wall_s
        alert = replace(alert, aging_wall_s=aging_s)

    if alert.escalation is not None and alert.is_slow and has_deadline_jumped(signal, alert.escalation, wall_s):
        # The acknowledgement was for another deadline, so it must not defer this one until the morning.
        alert = _escalate(replace(alert, acknowledged_wall_s=None), alert.escalation.cause)

    has_ack_ended = alert.has_ack_ended(wall_s)
    if has_ack_ended:
        cause = EscalationCause.OVERDUE if alert.is_overdue else EscalationCause.UNFIXED
        alert = _escalate(alert, cause)

    if signal.alarm_after_s:
        # An urgent warning becomes an alarm after its own short delay, unless an acknowledgement has deferred that.
        is_overdue = has_ack_ended
    else:
        is_overdue = is_warning_overdue(signal, aging_s, wall_s, is_acknowledged=bool(alert.acknowledged_by))
    if is_overdue and signal.level is AlertLevel.WARNING:
        alarm = replace(alert, signal=replace(signal, level=AlertLevel.ALARM))
        return _escalate(alarm, EscalationCause.OVERDUE)
    return alert


def _escalate(alert: Alert, cause: EscalationCause) -> Alert:
    """Forget the alert's messages and its acknowledgement, so that the first person is called again."""
    acknowledged_s = alert.acknowledged_wall_s if alert.is_slow else None
    escalation = Escalation(cause, alert.seen_wall_s, acknowledged_s, alert.signal.hurts_at_wall_s)
    return replace(alert, escalation=escalation, acknowledged_by=None, acknowledged_wall_s=None, sent=())


def _prune_old_alerts(alerts: list[Alert], wall_s: float) -> tuple[Alert, ...]:
    """Drop the cleared alerts that have expired, and then the oldest ones beyond `MAX_ALERTS`.

    Each person's last acknowledged test stays, because it proves for a month that they can be reached.
    So does their latest test: if it is unanswered, that proof no longer counts.
    """
    tests = [alert for alert in alerts if alert.signal.person]
    latest_by_person = {test.signal.person: test.id for test in tests}
    acknowledged_by_person = {test.signal.person: test.id for test in tests if test.acknowledged_by is not None}
    kept_test_ids = {*latest_by_person.values(), *acknowledged_by_person.values()}

    retained = []
    droppable_ids = []
    for alert in alerts:
        if alert.cleared_wall_s is None or alert.id in kept_test_ids:
            retained.append(alert)
        elif wall_s - alert.cleared_wall_s < _RETENTION_S:
            retained.append(alert)
            droppable_ids.append(alert.id)
    excess = max(len(retained) - MAX_ALERTS, 0)
    dropped_ids = set(droppable_ids[:excess])
    return tuple(alert for alert in retained if alert.id not in dropped_ids)


def add_alert(book: AlertBook, signal: AlertSignal, wall_s: float) -> AlertBook:
    """Add an alert that does not come from a check of the cluster."""
    alert = Alert(f"A{book.next_id}", signal, wall_s, wall_s)
    return replace(book, alerts=(*book.alerts, alert), next_id=book.next_id + 1)


def add_digest_event(book: AlertBook, signal: AlertSignal, wall_s: float) -> AlertBook:
    """Add an event that is already over, for the daily digest.

    An event during an outage is part of that outage, and says nothing about customers itself.
    """
    outage = book.open_outage
    is_during_outage = outage is not None and wall_s - outage.seen_wall_s < CALM_S
    if is_during_outage:
        signal = replace(signal, customers="", reassures=False)
    alert = Alert(f"A{book.next_id}", signal, wall_s, wall_s, cleared_wall_s=wall_s, held=is_during_outage)
    return replace(book, alerts=(*book.alerts, alert), next_id=book.next_id + 1)


def record_acknowledgement(book: AlertBook, alert_id: str, by: str, wall_s: float) -> AlertBook:
    """Record an acknowledgement, unless the alert already has one."""
    alerts = list(book.alerts)
    for index, alert in enumerate(alerts):
        if alert.id == alert_id and alert.acknowledged_by is None:
            alerts[index] = replace(alert, acknowledged_by=by, acknowledged_wall_s=wall_s)
    return replace(book, alerts=tuple(alerts))


def record_sent_message(book: AlertBook, alert_id: str, message: SentMessage) -> AlertBook:
    """Record that a channel has accepted a message."""
    alerts = list(book.alerts)
    for index, alert in enumerate(alerts):
        if alert.id == alert_id:
            alerts[index] = replace(alert, sent=prune_sent_messages((*alert.sent, message)))
    return replace(book, alerts=tuple(alerts))


def prune_sent_messages(messages: tuple[SentMessage, ...]) -> tuple[SentMessage, ...]:
    """Keep only the first message, and the last of each kind to each address, because an alarm may repeat for days."""
    last_by_kind = {(message.person, message.cleared, message.address): message for message in messages}
    return tuple(message for message in messages if message is messages[0] or message in last_by_kind.values())


def clamp_future_times(book: AlertBook, wall_s: float) -> AlertBook:
    """Move the book's future times back, after the clock was set back or another node's clock was ahead.

    Otherwise an alarm that began in the future would not be sent, repeated or cleared until then.
    All future times move by the same amount, which preserves their order and the durations.
    """
    ahead_s = max(_book_timestamps(book)) - wall_s
    if ahead_s < _CLOCK_SKEW_S:
        return book

    def shift(time_s: float) -> float:
        return time_s - ahead_s if time_s > wall_s else time_s

    return replace(
        book,
        alerts=tuple(_shift_alert_times(alert, shift) for alert in book.alerts),
        pending=None if book.pending is None else _shift_alert_times(book.pending, shift),
        digest_wall_s=shift(book.digest_wall_s),
        week_wall_s=shift(book.week_wall_s),
        looked_wall_s=shift(book.looked_wall_s),
    )


def _book_timestamps(book: AlertBook) -> Iterator[float]:
    """Yield those of the book's times that can be the newest one."""
    yield from (book.digest_wall_s, book.week_wall_s, book.looked_wall_s)
    for alert in book.alerts:
        yield from (alert.raised_wall_s, alert.seen_wall_s, alert.cleared_wall_s or 0.0)
        yield from (message.wall_s for message in alert.sent)


def _shift_alert_times(alert: Alert, shift: Callable[[float], float]) -> Alert:
    def shift_if_set(time_s: float | None) -> float | None:
        return None if time_s is None else shift(time_s)

    escalation = alert.escalation
    if escalation is not None:
        escalation = replace(escalation, wall_s=shift(escalation.wall_s))
    return replace(
        alert,
        raised_wall_s=shift(alert.raised_wall_s),
        seen_wall_s=shift(alert.seen_wall_s),
        cleared_wall_s=shift_if_set(alert.cleared_wall_s),
        acknowledged_wall_s=shift_if_set(alert.acknowledged_wall_s),
        again_wall_s=shift_if_set(alert.again_wall_s),
        aging_wall_s=shift_if_set(alert.aging_wall_s),
        escalation=escalation,
        sent=tuple(replace(message, wall_s=shift(message.wall_s)) for message in alert.sent),
    )
