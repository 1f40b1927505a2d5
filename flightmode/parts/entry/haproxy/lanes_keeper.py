"""Samples the heavy lane each second, and sets its limit in HAProxy."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

import structlog

from flightmode.errors import HaproxyRefuses, HaproxySilent
from flightmode.model.web.entry import EntrySite
from flightmode.parts.entry.haproxy.master_socket import HaproxyMaster
from flightmode.parts.entry.haproxy.rules.lanes import HEAVY_LANE, LATE_COUNTER, ORDINARY_COUNTER, SITE_TABLE
from flightmode.parts.entry.haproxy.rules.lanes_limit import (
    SAMPLE_EVERY_S,
    HeavyLimit,
    LaneSample,
    adjust_heavy_limit,
    count_initial_limit,
)

_log = structlog.get_logger("entry.heavy_limit")


@dataclass(frozen=True, slots=True)
class _Totals:
    """The counts since a worker's start."""

    pid: int
    heavy_answers: int
    ordinary_requests: int
    late_answers: int


class HeavyLimitKeeper:
    """Keeps the limit across reloads of HAProxy.  Without this task, the lane keeps its last limit."""

    def __init__(self, master: HaproxyMaster, get_site: Callable[[], EntrySite]) -> None:
        self._master = master
        self._get_site = get_site
        self._limit: HeavyLimit | None = None
        self._totals: _Totals | None = None

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            await asyncio.sleep(SAMPLE_EVERY_S)
            try:
                await self._adjust_once()
            except (HaproxySilent, HaproxyRefuses) as error:
                # That happens during each reload.  The controller reports an HAProxy that stays silent.
                _log.debug("the heavy lane's limit was not adjusted", why=error.message)

    async def _adjust_once(self) -> None:
        site = self._get_site()
        if not site.app_threads:
            self._limit = None
            return
        worker = await self._master.read_backend_stats(HEAVY_LANE)
        counters = await self._master.read_table_counters(worker.pid, SITE_TABLE)
        servers = {name: row for name, row in worker.rows.items() if name != HEAVY_LANE}
        totals = _Totals(
            worker.pid,
            heavy_answers=sum(row.answered - row.failed for row in servers.values()),
            ordinary_requests=counters[ORDINARY_COUNTER],
            late_answers=counters[LATE_COUNTER],
        )
        earlier = self._totals if self._totals and self._totals.pid == worker.pid else totals
        self._totals = totals
        sample = LaneSample(
            running=tuple(row.under_way for row in servers.values()),
            queued=sum(row.queued for row in worker.rows.values()),
            heavy_answers=totals.heavy_answers - earlier.heavy_answers,
            ordinary_requests=totals.ordinary_requests - earlier.ordinary_requests,
            late_answers=totals.late_answers - earlier.late_answers,
        )
        before = self._limit or HeavyLimit(count_initial_limit(site))
        self._limit = adjust_heavy_limit(site, before, sample)
        limit = int(self._limit.requests)
        if sample.queued and limit < int(before.requests):
            _log.info("lowered the limit of heavy requests, so that others are served", limit=limit)
        for name, row in servers.items():
            if row.limit != limit:
                await self._master.send_worker_command(worker.pid, f"set maxconn server {name} {limit}")
