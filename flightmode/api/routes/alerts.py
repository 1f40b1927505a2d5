"""Alerts, the flight, and what `flightmode preflight` needs, as the stewards report them."""

import uuid
from dataclasses import dataclass

from pydantic import BaseModel, ConfigDict, Field

from flightmode.alerts.rules.acks import build_ack_audit_entry
from flightmode.alerts.rules.addresses import unreached_people
from flightmode.alerts.rules.availability import ServiceLevelPeriod
from flightmode.alerts.rules.book import Alert, AlertBook
from flightmode.alerts.rules.messages import describe_past_outage, problem_start_s
from flightmode.alerts.rules.reachability import last_test_result
from flightmode.api.endpoint import ApiAnswer
from flightmode.api.routes.audit_log import append_audit_entry
from flightmode.api.state.offline_alert_files import StewardFiles
from flightmode.errors import RequestOpen, RequestUnknown, StoreError
from flightmode.health.machine_load_history import MachineReadings
from flightmode.health.outside_heartbeat_rules import HEARTBEAT_DUTY, HeartbeatPing
from flightmode.health.reported_facts import (
    DATES_DUTY,
    DatesReport,
    DependenciesReport,
    ReportedReadings,
)
from flightmode.model.monitoring.external_service_probes import NodeProofs, describe_alert_need
from flightmode.model.traffic.app_machine_updates import APP_UPDATES_DUTY, AppUpdatesReport
from flightmode.store import codec, keys
from flightmode.store.alert_requests import (
    ALERTS_DUTY,
    DEPENDENCIES_DUTY,
    FLIGHT_REQUEST,
    TEST_REQUEST,
    Acknowledgement,
    OwnerFlight,
    ReachTest,
)
from flightmode.store.port import Compare, Put, Store, StoreSnapshot
from flightmode.store.stored_reports import decode_node_proofs

_TRIES = 5
_UNWATCHED_S = 120.0
"""A steward looks every five seconds, but may wait for several addresses in between."""


class AlertRequestBody(BaseModel):
    """The body of a request."""

    model_config = ConfigDict(extra="forbid", frozen=True)


class Acknowledge(AlertRequestBody):
    """Acknowledge an alert."""

    alert: str = Field(min_length=1, max_length=80, description="The alert's id or code.")


class FlyBody(AlertRequestBody):
    """Start a flight: the owner can't be reached from now on."""

    until_wall_s: float = Field(gt=0, lt=1e11, description="Unix time of the landing.")


class Written(ApiAnswer):
    """The request was recorded."""

    id: str


class AlertStatus(ApiAnswer):
    """One alert."""

    id: str
    code: str
    node: str
    level: str = Field(description="`news`, `warning` or `alarm`.")
    customers: str = Field(description="What customers notice.")
    reassures: bool = Field(description="Whether `customers` says that they are fine.")
    cause: str
    command: str = Field(description="The command to run first.")
    count: int = Field(description="How many times the alert was raised, including the first.")
    raised_wall_s: float
    seen_wall_s: float = Field(description="When the problem was last seen.")
    cleared_wall_s: float | None = Field(description="When the problem ended; null: it is still present.")
    told: bool = Field(description="Whether a message has reached anyone.")
    acknowledged_by: str | None
    began_wall_s: float = Field(description="Like `raised_wall_s`, or when an outage came back.")
    present: bool = Field(description="Whether the last look saw the problem. An alert stays open for a while after.")
    outage: str = Field(description="What customers got, in the past tense; empty: the alert is not an outage.")
    causes: tuple[str, ...] = Field(description="The further causes of an outage.")
    held: bool = Field(description="Whether it is part of another alert, and sends no message itself.")


class ProbeProblem(ApiAnswer):
    """Why a node could not use an address."""

    node: str
    problem: str


class PersonStatus(ApiAnswer):
    """Whether a person can be reached."""

    who: str
    asked_wall_s: float | None = Field(description="When the last test alert was sent.")
    answered_wall_s: float | None = Field(description="When the person last acknowledged a test alert.")
    unreached: str | None = Field(
        description="Why the last message reached none of the person's addresses; null: it was delivered."
    )
    probe_problems: tuple[ProbeProblem, ...] = Field(
        default=(), description="What failed when each node last tried the person's addresses."
    )


class Alerts(ApiAnswer):
    """The answer of GET /alerts."""

    heard: bool = Field(
        description="Whether a steward has checked for alerts in the last two minutes. No steward "
        "does if no people are configured."
    )
    alerts: tuple[AlertStatus, ...] = Field(description="Oldest first.")
    people: tuple[PersonStatus, ...] = Field(description="In the order in which they are called.")
    flight: OwnerFlight | None = Field(description="The latest flight; null: there has been none.")
    flight_known: bool = Field(description="false: etcd does not answer, so it is unknown whether there is a flight.")
    stretches: tuple[ServiceLevelPeriod, ...] = Field(
        description="What customers got, oldest first. In a gap, no steward looked."
    )


@dataclass(frozen=True, slots=True)
class AlertSnapshot:
    """The alert book and the flight, as read from their source."""

    book: AlertBook | None
    """None if no steward checks for alerts."""
    flight: OwnerFlight | None = None
    """The latest flight."""
    flight_known: bool = True
    proofs: tuple[NodeProofs, ...] = ()


@dataclass(frozen=True, slots=True)
class AlertSources:
    """Reads the alert book from etcd, or from this node's steward if etcd doesn't answer."""

    store: Store
    cluster: str
    steward_files: StewardFiles | None = None

    async def read_book(self) -> AlertBook | None:
        """Return the book, or None if no steward checks for alerts.  Raises StoreUnknown."""
        return (await self.read_snapshot()).book

    async def read_snapshot(self) -> AlertSnapshot:
        """Return the book and the latest flight.  Without etcd, only the book is known."""
        try:
            taken = await self.store.read(keys.steward_prefix(self.cluster))
        except StoreError:
            copy = None if self.steward_files is None else self.steward_files.read_alert_book()
            if copy is None:
                raise
            return AlertSnapshot(copy, flight_known=False)
        book = _decode_entry(AlertBook, taken, keys.duty_report(self.cluster, ALERTS_DUTY))
        flight = _decode_entry(OwnerFlight, taken, keys.duty_request(self.cluster, FLIGHT_REQUEST))
        return AlertSnapshot(book, flight, proofs=decode_node_proofs(taken, self.cluster))


async def build_alerts_answer(sources: AlertSources, people: tuple[str, ...], wall_s: float) -> Alerts:
    """Build the answer of GET /alerts.  Raises StoreUnknown."""
    taken = await sources.read_snapshot()
    book, flight = taken.book, taken.flight
    proofs = (last_test_result(book or AlertBook(), each) for each in people)
    lost = {} if book is None else unreached_people(book.troubles)
    return Alerts(
        heard=book is not None and _is_book_recent(book, wall_s),
        alerts=() if book is None else tuple(_build_alert_status(book, each) for each in book.alerts),
        people=tuple(
            PersonStatus(
                who=each.person,
                asked_wall_s=each.asked_wall_s,
                answered_wall_s=each.answered_wall_s,
                unreached=lost.get(each.person),
                probe_problems=_find_probe_problems(taken.proofs, each.person),
            )
            for each in proofs
        ),
        flight=flight,
        flight_known=taken.flight_known,
        stretches=(book or AlertBook()).stretches,
    )


def _find_probe_problems(records: tuple[NodeProofs, ...], person: str) -> tuple[ProbeProblem, ...]:
    return tuple(
        ProbeProblem(node=record.node, problem=proof.problem)
        for record in records
        for proof in record.proofs
        if proof.need == describe_alert_need(person) and proof.problem
    )


def _is_book_recent(book: AlertBook, wall_s: float) -> bool:
    """Whether the book is recent.  An older steward does not record each look."""
    return not book.stretches or wall_s - book.stretches[-1].ended_wall_s < _UNWATCHED_S


async def build_readings_answer(store: Store, cluster: str) -> ReportedReadings:
    """Build the answer of GET /readings.  Raises StoreUnknown."""
    taken = await store.read(keys.steward_prefix(cluster))
    below = keys.readings_prefix(cluster)
    found = [_decode_entry(MachineReadings, taken, key) for key in sorted(taken.entries) if key.startswith(below)]
    services = _decode_entry(DependenciesReport, taken, keys.duty_report(cluster, DEPENDENCIES_DUTY))
    ping = _decode_entry(HeartbeatPing, taken, keys.duty_report(cluster, HEARTBEAT_DUTY))
    dates = _decode_entry(DatesReport, taken, keys.duty_report(cluster, DATES_DUTY))
    apps = _decode_entry(AppUpdatesReport, taken, keys.duty_report(cluster, APP_UPDATES_DUTY))
    return ReportedReadings(
        app_updates=() if apps is None else apps.machines,
        dates=dates,
        nodes=tuple(each for each in found if each is not None),
        dependencies=() if services is None else services.services,
        dependencies_wall_s=None if services is None else services.wall_s,
        heartbeat=ping,
    )


async def acknowledge(sources: AlertSources, body: Acknowledge, caller: str, wall_s: float) -> Written:
    """Acknowledge an alert.  Raises RequestUnknown if there is no such alert, or StoreUnknown."""
    found = (await sources.read_book() or AlertBook()).find_alert(body.alert)
    if found is None:
        text = f"there is no alert {body.alert!r}"
        raise RequestUnknown(text, hint="flightmode alerts")
    await write_acknowledgement(sources, found, caller, wall_s)
    return Written(id=found.id)


async def write_acknowledgement(sources: AlertSources, alert: Alert, by: str, wall_s: float) -> None:
    """Store an acknowledgement for the sending steward.  Raises StoreUnknown, RequestOpen.

    Its time is never before the alert began, because this clock may be behind the steward's.
    """
    answer = Acknowledgement(alert.id, by, max(wall_s, alert.asked_wall_s))
    key = keys.duty_request(sources.cluster, ALERTS_DUTY)
    try:
        for _ in range(_TRIES):
            taken = await sources.store.read(key)
            revision = taken.entries[key].mod_revision if key in taken.entries else 0
            put = Put(key, codec.dump(answer.merge_with_previous(_decode_entry(Acknowledgement, taken, key))))
            if (await sources.store.commit((Compare(key, revision),), (put,))).succeeded:
                break
        else:
            raise RequestOpen("someone else is acknowledging alerts right now")
    except StoreError:
        if sources.steward_files is None or sources.steward_files.read_alert_book() is None:
            raise
        sources.steward_files.save_acknowledgement(answer)
    else:
        await append_audit_entry(sources.store, sources.cluster, build_ack_audit_entry(alert, by, answer.wall_s))


async def request_test_alarm(store: Store, cluster: str, wall_s: float) -> Written:
    """Request a test alarm for everybody.  Raises StoreUnknown."""
    test = ReachTest(uuid.uuid4().hex[:8], wall_s)
    await _write_duty_request(store, cluster, TEST_REQUEST, test)
    return Written(id=test.id)


async def start_flight(store: Store, cluster: str, body: FlyBody, caller: str, wall_s: float) -> OwnerFlight:
    """Start or extend a flight.  Raises StoreUnknown."""
    before = await read_latest_flight(store, cluster)
    # Keep the first take-off, so that the landing report covers the whole flight.
    began_s = before.began_wall_s if before is not None and before.is_flying(wall_s) else wall_s
    flight = OwnerFlight(began_s, body.until_wall_s, caller)
    await _write_duty_request(store, cluster, FLIGHT_REQUEST, flight)
    return flight


async def end_flight(store: Store, cluster: str, wall_s: float) -> OwnerFlight:
    """End the flight.  Raises RequestUnknown if nobody is flying, or StoreUnknown."""
    flight = await read_latest_flight(store, cluster)
    if flight is None or flight.landed_wall_s is not None:
        raise RequestUnknown("nobody is flying", hint="flightmode fly --help")
    landed = OwnerFlight(flight.began_wall_s, flight.until_wall_s, flight.by, wall_s)
    await _write_duty_request(store, cluster, FLIGHT_REQUEST, landed)
    return landed


async def read_latest_flight(store: Store, cluster: str) -> OwnerFlight | None:
    """Return the latest flight, even if it is over."""
    key = keys.duty_request(cluster, FLIGHT_REQUEST)
    return _decode_entry(OwnerFlight, await store.read(key), key)


async def _write_duty_request(store: Store, cluster: str, name: str, value: object) -> None:
    await store.commit((), (Put(keys.duty_request(cluster, name), codec.dump(value)),))


def _decode_entry[T](kind: type[T], taken: StoreSnapshot, key: str) -> T | None:
    entry = taken.entries.get(key)
    return None if entry is None else codec.load_if_readable(kind, entry.value)


def _build_alert_status(book: AlertBook, alert: Alert) -> AlertStatus:
    signal = alert.signal
    return AlertStatus(
        id=alert.id,
        code=signal.code,
        node=signal.subject,
        level=signal.level,
        customers=signal.customers,
        reassures=signal.is_reassuring,
        cause=signal.cause,
        command=signal.command,
        count=alert.count,
        raised_wall_s=alert.raised_wall_s,
        seen_wall_s=alert.seen_wall_s,
        cleared_wall_s=alert.cleared_wall_s,
        told=bool(alert.sent),
        acknowledged_by=alert.acknowledged_by,
        began_wall_s=problem_start_s(alert),
        present=alert.is_open and book.is_still_observed(alert),
        outage=describe_past_outage(alert) if signal.is_outage else "",
        causes=signal.causes,
        held=alert.held,
    )
