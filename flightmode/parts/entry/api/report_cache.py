"""Keeps the web entries' reports, and a copy of the entry's records from etcd.

Reports stay in memory, as the proxies' do.  The copy lets a node answer every entry without a
read of etcd.
"""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

import structlog

from flightmode.errors import StoreError
from flightmode.model.drills.drill_fault import DrillFaultKind, FaultOrder
from flightmode.model.web.entry import EntryOrders, EntryProbes, EntryReport, EntrySite
from flightmode.model.web.entry_overview import AWAITED_S, EntryOverview, LatestEntryReport
from flightmode.parts.entry.drain.rules.wishes import drop_stale_drains
from flightmode.parts.entry.state.records import EntryRecords, EntryState
from flightmode.parts.entry.state.rules.address_health import ProbeFreshness
from flightmode.parts.entry.state.rules.overview import RECORDS_FRESH_S, REPORT_FRESH_S
from flightmode.process.background_tasks import start_reported_task
from flightmode.store import keys

_log = structlog.get_logger("api.entries")

_CONFIRM_S: Final = 10.0
"""The longest time between two reads, because a watch can fall silent unnoticed."""
_AGAIN_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class _CachedState:
    state: EntryState
    read_s: float
    """When the read was sent."""
    probes: tuple[EntryProbes, ...]
    """Those that were fresh then."""


class EntryReportCache:
    """What this node knows of the web entry."""

    def __init__(
        self, site: EntrySite, records: EntryRecords, now_s: Callable[[], float], wall_s: Callable[[], float]
    ) -> None:
        self.site = site
        self.records = records
        self.wall_s = wall_s
        self.read_site: Callable[[], EntrySite] = lambda: site
        """The site with its present static URLs and health check.  All else stays as in `site`."""
        self._now_s = now_s
        self._began_s = now_s()
        self._reports: dict[str, tuple[float, EntryReport]] = {}
        self._copy: _CachedState | None = None
        self._freshness = ProbeFreshness()
        self._problem = ""
        self._orders_s = self._began_s
        self._awaited_until_s = self._began_s
        self._maintenance_s: float | None = None
        self._refreshed = asyncio.Event()

    @property
    def wishes_revision(self) -> int:
        """The revision at which the copy's wishes last changed."""
        return 0 if self._copy is None else self._copy.state.wishes.revision

    async def wait_for_refresh(self) -> None:
        """Return when the copy has been replaced."""
        self._refreshed.clear()
        await self._refreshed.wait()

    def store_report(self, latest: LatestEntryReport) -> None:
        """Keep a listed machine's report, unless a newer one is known."""
        machine = latest.report.machine
        at_s = self._now_s() - latest.ago_s
        is_newest = machine not in self._reports or self._reports[machine][0] <= at_s
        if is_newest and any(listed.name == machine for listed in self.site.machines):
            self._reports[machine] = at_s, latest.report

    def has_late_report(self) -> bool:
        """Whether an entry's report is late here, so that another node may know more."""
        since_s = self._now_s() - REPORT_FRESH_S / 2
        return sum(at_s > since_s for at_s, _ in self._reports.values()) < len(self.site.machines)

    def hurry_entries(self) -> None:
        """Have the entries ask more often for a while.  A node can't call them when a drain comes."""
        self._awaited_until_s = self._now_s() + AWAITED_S

    def orders_for(self, report: EntryReport) -> EntryOrders | None:
        """Return the orders, or None without a fresh copy.  They may hold the site's key."""
        copy = self._copy
        if copy is None or self._now_s() - copy.read_s > RECORDS_FRESH_S:
            return None
        requests = copy.state.wishes
        certificate = copy.state.certificate.value
        is_awaited = self._now_s() < self._awaited_until_s
        orders = EntryOrders(copy.state.revision, requests.revision, requests.value, is_awaited=is_awaited)
        fault = copy.state.fault
        if fault.machine == report.machine and fault.is_due(self.wall_s()):
            order = FaultOrder(DrillFaultKind.ENTRY, fault.drill, round(fault.seconds))
            orders = replace(orders, fault=order)
        elif fault.machine == report.machine and not fault.is_wanted:
            orders = replace(orders, fault_ended=fault.drill)
        if self.site.has_own_certificate:
            return orders
        return replace(
            orders,
            thumbprint=certificate.thumbprint,
            fingerprint=certificate.fingerprint,
            pem="" if report.fingerprint == certificate.fingerprint else certificate.pem,
        )

    def overview(self) -> EntryOverview:
        """Return everything but the keys."""
        now_s = self._now_s()
        copy = self._copy
        reports = (stored for _, stored in sorted(self._reports.items()))
        latest = tuple(LatestEntryReport(round(now_s - at_s, 3), report) for at_s, report in reports)
        overview = EntryOverview(self.read_site(), self.wall_s(), round(now_s - self._began_s, 3), latest)
        if copy is None:
            return overview
        state = copy.state
        ago_s = round(now_s - copy.read_s, 3)
        ended_s = self._maintenance_s
        return replace(
            overview,
            records_ago_s=ago_s,
            wishes_revision=state.wishes.revision,
            wishes=drop_stale_drains(state.wishes.value, self.site),
            probes=copy.probes if ago_s <= RECORDS_FRESH_S else (),
            dns=state.dns.value,
            certificate=state.certificate.value.strip_private_keys(),
            trials=state.trials,
            orders_ago_s=round(now_s - self._orders_s, 3),
            maintenance_ago_s=None if ended_s is None else round(now_s - ended_s, 3),
            floating=state.floating.value,
        )

    async def refresh_from_etcd(self) -> EntryState:
        """Read the records, and keep them unless a later read has ended first.

        A new etcd counts from 1 again, so revisions only order reads that overlap.
        Raises StoreError.
        """
        sent_s = self._now_s()
        before = self._copy
        state = await self.records.read()
        if self._copy is before or self._cached_revision() <= state.revision:
            probes = self._freshness.filter_fresh(state.probes, self._now_s(), self.wall_s())
            self._note_change_times(state)
            self._copy = _CachedState(state, sent_s, probes)
            self._refreshed.set()
        return state

    def _cached_revision(self) -> int:
        return 0 if self._copy is None else self._copy.state.revision

    def _note_change_times(self, state: EntryState) -> None:
        before = None if self._copy is None else self._copy.state
        if before is None or _orders_version(before) != _orders_version(state):
            self._orders_s = self._now_s()
        if before and before.wishes.value.maintenance and not state.wishes.value.maintenance:
            self._maintenance_s = self._now_s()

    async def try_to_refresh(self) -> bool:
        """Refresh the copy, and return whether that worked."""
        try:
            await self.refresh_from_etcd()
        except StoreError as failure:
            if failure.code != self._problem:
                _log.warning("can't read the web entry's records", why=failure.message)
            self._problem = failure.code
        else:
            self._problem = ""
        return not self._problem

    async def keep_refreshed(self) -> None:
        """Keep the copy fresh until cancelled."""
        changed = asyncio.Event()
        watching: asyncio.Task[None] | None = None
        try:
            while True:
                changed.clear()
                revision = self._cached_revision()
                has_read = await self.try_to_refresh()
                if watching is not None and self._cached_revision() < revision:
                    watching.cancel()
                    watching = None
                if self._copy is not None and (watching is None or watching.done()):
                    watching = start_reported_task(self._watch_etcd(self._cached_revision(), changed))
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_CONFIRM_S if has_read else _AGAIN_S):
                        await changed.wait()
        finally:
            if watching is not None:
                watching.cancel()

    async def _watch_etcd(self, after: int, changed: asyncio.Event) -> None:
        try:
            async for _ in self.records.store.watch(keys.entry_prefix(self.records.cluster), after + 1):
                changed.set()
        except StoreError as failure:
            _log.warning("can't watch the web entry's records", why=failure.message)


def _orders_version(state: EntryState) -> tuple[int, str]:
    return state.wishes.revision, state.certificate.value.fingerprint
