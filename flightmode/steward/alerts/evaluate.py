"""The duty `alerts`: turns the cluster's status into alerts, and sends those that are due.

One node holds the duty, and keeps the alert book in etcd.  While etcd doesn't answer, the first
node in flightmode.toml that can deliver messages sends them.  It uses its own copy of the book, and
asks the other nodes what they have sent, so that nothing is sent twice.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Protocol

import structlog

from flightmode.alert.acknowledgements import Counts, without_void_ones
from flightmode.alert.book import Book, acknowledged, as_of_now, news
from flightmode.alert.buttons import button_signals
from flightmode.alert.first_aid import aid_signals
from flightmode.alert.from_status import blind, sooner, took_over
from flightmode.alert.limits import limit_signals
from flightmode.alert.logical_slots import slot_signals
from flightmode.alert.look import Look, look_at, looked
from flightmode.alert.machines import machine_signals, service_signals
from flightmode.alert.offline import OfflineBook, continued, joined, name_of
from flightmode.alert.outside_heartbeat import heartbeat_signals
from flightmode.alert.requests import (
    ANSWER,
    DUTY,
    FLIGHT,
    LOOKS,
    SERVICES,
    TEST,
    Acknowledgement,
    Flight,
    ReachTest,
)
from flightmode.alert.signal import Signal
from flightmode.alert.stretches import Got
from flightmode.alert.trial_alarm import with_tests
from flightmode.alert.unreachable_people import after, reach_signals
from flightmode.errors import FlightmodeError
from flightmode.model.consumers import SLOTS_DUTY, SlotsReport
from flightmode.model.drill import DRILL_DUTY, Drills
from flightmode.model.limits import LimitsReport
from flightmode.model.status import Status, StatusTerm
from flightmode.model.status_page import STATUS_PAGE_DUTY, Push
from flightmode.parts.drills.rules.alerts import drill_signals
from flightmode.parts.drills.rules.effects import is_drilled_failover, without_drills
from flightmode.parts.drills.steward.copy import DrillCopy
from flightmode.parts.history.rules.status_page_alerts import status_page_signals
from flightmode.pki.files import make_directory
from flightmode.preflight.flight import Dependencies
from flightmode.preflight.limits import of_cluster
from flightmode.preflight.machine_load import Readings
from flightmode.preflight.major_upgrade import without_upgrade
from flightmode.preflight.outside_heartbeat import HEARTBEAT_DUTY, Ping
from flightmode.preflight.week import Week
from flightmode.steward.alerts import backup_reports, weekly_report
from flightmode.steward.alerts.deliver import Delivery
from flightmode.steward.alerts.limit_reports import reports_of
from flightmode.steward.duty import DutyContext
from flightmode.steward.state_file import KeptFile
from flightmode.store import codec
from flightmode.store.first_aid_files import recorded

_log = structlog.get_logger("steward.alerting")

_LOOK_AGAIN_S: Final = 1.0
_SPOKE_S: Final = 120.0
"""How long a node counts as sending.
One round may wait for several addresses that don't answer."""


class StatusClient(Protocol):
    """Reads the cluster's state from the nodes' APIs."""

    async def status(self) -> Status | None:
        """Return the status from this node's agent, or else from another.

        None if no agent answers.
        """

    async def is_sending(self, node: str) -> bool:
        """Whether that node answers, and its steward watches for alerts and can deliver them."""

    async def told(self, nodes: Collection[str]) -> Sequence[OfflineBook]:
        """Return the alert books of those nodes that answer.  They show what was already sent."""


@dataclass(frozen=True, slots=True)
class _OtherReports:
    """The reports of the other duties."""

    signals: tuple[Signal, ...]
    """Those about the backups, the jobs, the logical slots, drills and the outside heartbeat."""
    readings: tuple[Readings, ...]
    services: Dependencies | None
    week: Week | None
    limits: tuple[LimitsReport, ...]


class Alerting:
    """One node's part of the duty `alerts`."""

    def __init__(
        self,
        me: str,
        nodes: Sequence[str],
        client: StatusClient,
        delivery: Delivery,
        copy: Path,
        wall_s: Callable[[], float],
        backups_late_s: float | None = None,
    ) -> None:
        """`backups_late_s` is the highest allowed age of the backups, or None without backups."""
        self._backups_late_s = backups_late_s
        self._me, self._nodes, self._client = me, tuple(nodes), client
        self._delivery, self._room, self._wall_s = delivery, copy.parent, wall_s
        self._copy, self._answer = KeptFile(copy), KeptFile(copy.with_name(ANSWER))
        self._spoken = KeptFile(copy.with_name("spoken-alone.json"))
        self._flight = KeptFile(copy.with_name("flight.json"))
        self._drill_copy = DrillCopy(copy.parent)
        self._drills = Drills()
        """What etcd last said of drills."""
        self.counts: Counts = lambda *_: True
        """Whether an acknowledgement counts.  That of a removed person does not."""
        self.has_jobs = False
        self._lands_s = 0.0
        """When the owner's flight ends.  0 if there is no flight."""
        self._said: Sequence[OfflineBook] = ()
        """The other nodes' alert books, as of the last time that they were asked."""
        self._done_s = -1e18
        """When the last round finished sending."""

    def can_deliver(self) -> bool:
        """Whether this node can deliver messages.  If not, another node must send them."""
        return self._delivery.works(self._wall_s())

    def is_sending(self) -> bool:
        """Whether this node has finished a round recently, and can deliver messages."""
        return self.can_deliver() and 0 <= self._wall_s() - self._done_s < _SPOKE_S

    async def work(self, context: DutyContext) -> None:
        """Run one round with etcd, whose alert book is authoritative."""
        book = await self._joined(await context.reports.report(Book, DUTY) or self._kept(), context)
        book = without_void_ones(book, self.counts)
        wish = await context.reports.wish(Acknowledgement, DUTY)
        if wish is not None:
            book = _with_answer(book, wish, self._delivery.names, self.counts)
        self._apply_flight(await context.reports.wish(Flight, FLIGHT))
        test = await context.reports.wish(ReachTest, TEST)
        if test is not None:
            people, marks = self._delivery.plan.people, self._delivery.marks
            book = with_tests(book, test, people, self._wall_s(), marks)
        self._drills = await context.reports.report(Drills, DRILL_DUTY) or Drills()
        await self._turn(book, context.reports.publish, await self._of_reports(context))

    def _apply_flight(self, flight: Flight | None) -> None:
        """Apply the owner's flight.  During it, the deputy is called first, and sooner."""
        flies = flight is not None and flight.flying(self._wall_s())
        self._delivery.flies = flies
        self._lands_s = flight.until_wall_s if flight is not None and flies else 0.0

    async def _joined(self, book: Book, context: DutyContext) -> Book:
        """Merge into the book what single nodes sent while etcd did not answer."""
        before = book
        for node in self._nodes:
            spoken = await context.reports.report(OfflineBook, name_of(node))
            book = book if spoken is None else joined(book, spoken)
        if book != before:
            await context.reports.publish(book)
        return book

    async def _of_reports(self, context: DutyContext) -> "_OtherReports":
        services = await context.reports.report(Dependencies, SERVICES)
        week = await context.reports.report(Week, weekly_report.NAME)
        slots = slot_signals(await context.reports.report(SlotsReport, SLOTS_DUTY))
        pings = heartbeat_signals(
            await context.reports.report(Ping, HEARTBEAT_DUTY), self._wall_s()
        )
        backups = await backup_reports.signals(
            context.reports, self._nodes, self._backups_late_s, self._wall_s
        )
        jobs = await self._of_jobs(context) if self.has_jobs else ()
        readings = await context.reports.readings()
        limits = await reports_of(context.reports, self._nodes)
        signals = (*backups, *jobs, *slots, *pings, *drill_signals(self._drills, self._wall_s()))
        push = await context.reports.report(Push, STATUS_PAGE_DUTY)
        signals = (*signals, *status_page_signals(push, self._wall_s()))
        return _OtherReports(signals, readings, services, week, limits)

    async def _of_jobs(self, context: DutyContext) -> tuple[Signal, ...]:
        # Imported here, because a cluster without jobs does not need these modules.
        from flightmode.model.jobs import JOBS_DUTY, JobsReport
        from flightmode.parts.jobs.rules.alerts import job_signals

        report = await context.reports.report(JobsReport, JOBS_DUTY)
        return tuple(job_signals(report, self._wall_s()))

    async def alone(self) -> None:
        """Run one round without etcd."""
        self._touch_alive_file()
        if await self._may_speak():
            flight = self._flight.read()
            self._apply_flight(None if flight is None else codec.load_known(Flight, flight))
            await self._turn(self._answered(self._kept()), self._remember, None)

    async def _may_speak(self) -> bool:
        """Whether this node is the one to send without etcd.

        Also fetches what the others have sent.
        """
        first, _ = await asyncio.gather(self.is_first(), self._ask_others())
        return first

    async def _ask_others(self) -> None:
        self._said = await self._client.told([each for each in self._nodes if each != self._me])

    def _answered(self, book: Book) -> Book:
        """Add an acknowledgement that was made on this node while etcd did not answer."""
        book, said = without_void_ones(book, self.counts), self._answer.read()
        if said is None:
            return book
        self._answer.remove()
        answer, names = codec.load_known(Acknowledgement, said), self._delivery.names
        return book if answer is None else _with_answer(book, answer, names, self.counts)

    async def _remember(self, book: Book) -> None:
        """Save the book locally, so that the other nodes learn later what happened without etcd."""
        self._spoken.write(codec.dump(OfflineBook(self._me, self._wall_s(), book)))

    async def upload_offline_book(
        self, context: DutyContext, put: Callable[[str, bytes], Awaitable[None]]
    ) -> None:
        """Upload what this node sent while etcd was down,
        and cache what it needs for the next outage.

        `put` stores a report under the given name.
        """
        self._touch_alive_file()
        self._drills = await context.reports.report(Drills, DRILL_DUTY) or Drills()
        flight = await context.reports.wish(Flight, FLIGHT)
        known = None if flight is None else codec.dump(flight)
        if known is None:
            self._flight.remove()
        elif known != self._flight.read():
            self._flight.write(known)
        book = await context.reports.report(Book, DUTY)
        said = self._spoken.read()
        if said is None:
            if book is not None and book != self._kept():
                self._keep(book)
            return
        await put(name_of(self._me), said)
        if self._spoken.read() == said:
            self._spoken.remove()

    async def is_first(self) -> bool:
        """Whether no node that comes earlier in flightmode.toml can send alerts."""
        earlier = self._nodes[: self._nodes.index(self._me)]
        return not any(await asyncio.gather(*map(self._client.is_sending, earlier)))

    async def _turn(
        self,
        book: Book,
        publish: Callable[[Book], Awaitable[None]],
        reports: "_OtherReports | None",
    ) -> None:
        """Evaluate and send the alerts.

        Repeats after a second while an alert is too new to be sent.

        `reports` are those of the other duties, or None if they can't be read.
        """

        async def save(now: Book) -> None:
            self._keep(now)
            await publish(now)

        week = None if reports is None else reports.week
        while True:
            self._touch_alive_file()
            now = await self._noted(as_of_now(book, self._wall_s()), reports)
            if reports is None or now.has_untold_outage:
                now = continued(now, self._said)
            if now != book:
                await save(now)
            book = await self._delivery.send(now, self._wall_s, save, week)
            troubles = after(book.troubles, self._delivery.tried(), self._me)
            if troubles != book.troubles:
                book = replace(book, troubles=troubles)
                await save(book)
            self._done_s = self._wall_s()
            if not book.is_urgent:
                return
            if reports is None:
                # An earlier node may only have been slow to answer.
                # If so, leave the sending to it.
                _, first = await asyncio.gather(asyncio.sleep(_LOOK_AGAIN_S), self._may_speak())
                if not first:
                    return
            else:
                # etcd may just have come back.  Then another node has already rung for this outage.
                await asyncio.gather(asyncio.sleep(_LOOK_AGAIN_S), self._ask_others())

    async def _noted(self, book: Book, reports: "_OtherReports | None") -> Book:
        status, wall_s = await self._client.status(), self._wall_s()
        aid = aid_signals(recorded(self._room), wall_s)
        reported = (*aid, *(() if reports is None else reports.signals))
        if status is None:
            return looked(book, Look((blind(self._nodes), *reported), Got.UNKNOWN), wall_s)
        drills = self._drill_copy.or_newer(self._drills)
        unexplained = without_drills(without_upgrade(status), drills, wall_s)
        look = look_at(status, has_reports=reports is not None, unexplained=unexplained)
        found = [*look.signals, *reported]
        if reports is not None:
            heard = {each.name for each in status.nodes if each.heard}
            until_s = max(wall_s, self._lands_s)
            found += machine_signals(reports.readings, heard, wall_s, until_s)
            found += service_signals(reports.services, wall_s)
            found += limit_signals(of_cluster(reports.limits, heard, wall_s, self._lands_s))
            found += reach_signals(book.troubles, self._delivery.names)
            found += button_signals(book.broken_buttons, self._delivery.names)
        if self._delivery.flies:
            found = [sooner(each) for each in found]
        book = _with_news(book, status.state, drills, wall_s)
        return looked(book, replace(look, signals=tuple(found)), wall_s)

    def _touch_alive_file(self) -> None:
        """Touch the file from which the API reports that this node can send alerts,
        or remove it."""
        sign = self._room / LOOKS
        try:
            if self.can_deliver():
                make_directory(self._room)
                sign.touch()
            else:
                sign.unlink(missing_ok=True)
        except OSError as broken:
            _log.warning(
                "the other nodes can't tell whether this node is watching for alerts",
                why=str(broken),
            )

    def _kept(self) -> Book:
        """Return this node's copy of the book, or an empty book if it has no readable one."""
        copy = self._copy.read()
        if copy is None:
            return Book()
        try:
            return codec.load(Book, copy)
        except FlightmodeError as wrong:
            _log.warning("the copy of the alert book can't be read", why=wrong.message)
            return Book()

    def _keep(self, book: Book) -> None:
        self._copy.write(codec.dump(book))


def _with_answer(
    book: Book, answer: Acknowledgement, names: Mapping[str, str], counts: Counts
) -> Book:
    """Apply acknowledgements to the book.

    Ignores those from before the alert began or returned.
    """
    for each in answer.every:
        found = book.find(each.alert) if counts(each.by, each.wall_s) else None
        # A test proves that one person is reachable, so only that person can acknowledge it.
        theirs = found is None or names.get(found.signal.person, each.by) == each.by
        if found is not None and theirs and each.wall_s >= found.began_wall_s:
            book = acknowledged(book, found.id, each.by, each.wall_s)
    return book


def _with_news(book: Book, state: StatusTerm | None, drills: Drills, wall_s: float) -> Book:
    """Add a notice if there was a failover since the last round.  The first round reports none."""
    if state is None or state.term <= book.term:
        return book
    signal = took_over(state.term, state.leader, state.previous, state.reason)
    is_drilled = is_drilled_failover(drills.windows, state.previous, state.term, wall_s)
    if book.term and signal is not None and not is_drilled:
        book = news(book, signal, wall_s)
    return book.at_term(state.term)
