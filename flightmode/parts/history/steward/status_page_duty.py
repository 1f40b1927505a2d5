"""The duty `status-page`: pushes the page when the verdict changes, and at an interval."""

import asyncio
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Protocol
from urllib.parse import urlencode

import structlog

from flightmode.errors import FlightmodeError, RecordUnreadable
from flightmode.model.monitoring.history_record import UPTIME_PATH, UptimePage
from flightmode.model.monitoring.status import Status
from flightmode.model.monitoring.status_page_push_report import STATUS_PAGE_DUTY, StatusPagePush
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.rules.status_page_html import current_verdict, first_day_start_s, render_status_page
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.loop import StewardClocks
from flightmode.store import codec

_log = structlog.get_logger("steward.status_page")

_LOOK_S: Final = 9.0
_AGAIN_S: Final = 30.0
_ABANDONED_S: Final = 60.0
"""A page that is overdue by this much has no other node that pushes it."""
_MOST_PAGES: Final = 200


class StatusPageStorage(Protocol):
    """The page's file.  The calls block, and raise FlightmodeError."""

    def put(self, page: str) -> None: ...

    def age_s(self) -> float | None: ...


class StatusPageSource(Protocol):
    """The APIs of some nodes, as `ApiStatusClient` reaches them."""

    async def status(self) -> Status | None: ...

    async def ask(self, path: str) -> Any: ...


@dataclass(slots=True)
class StatusPageDuty:
    """One node's part of the duty."""

    me: str
    title: str
    every_s: float
    storage: StatusPageStorage
    cluster: StatusPageSource
    nodes: Mapping[str, StatusPageSource]
    """Each node's own API, in the order of flightmode.toml."""
    clocks: StewardClocks
    _seen: CustomerVerdict | None = None
    _pushed: CustomerVerdict | None = None
    _due_s: float = -math.inf
    _looked_s: float = -math.inf

    def duty(self) -> Duty:
        return Duty(STATUS_PAGE_DUTY, DutyPlacement.ANYWHERE, _LOOK_S, self.work, alone=self.work_without_etcd)

    async def work(self, context: DutyContext) -> None:
        """Run one round with etcd."""
        problem = await self._push_if_due()
        if problem is not None:
            await context.reports.publish(StatusPagePush(self.clocks.wall_s(), problem))

    async def work_without_etcd(self) -> None:
        """Run one round without etcd.

        A node that is cut off must not report an outage while the others serve.  So it takes over
        only as the first of several nodes without etcd, or when nobody else pushes any more.
        """
        found = await asyncio.gather(*(each.status() for each in self.nodes.values()))
        there = [each for each in found if each is not None]
        is_first = len(there) > 1 and there[0].node == self.me
        if is_first and not any(each.store_reachable for each in there):
            await self._push_if_due()
            return
        age_s = await asyncio.to_thread(self.storage.age_s)
        if age_s is not None and age_s > self.every_s + _ABANDONED_S:
            await self._push_if_due()

    async def _push_if_due(self) -> str | None:
        """Push if that is due, and return why it failed or "".  None if it was not due."""
        verdict, now_s = current_verdict(await self.cluster.status()), self.clocks.now_s()
        # A change must last for two looks.  A failover is over before a customer could read of it.
        has_changed = verdict == self._seen and self._pushed not in (None, verdict)
        # After a gap, the page may be that of another node.
        was_away = now_s - self._looked_s > _AGAIN_S
        self._seen, self._looked_s = verdict, now_s
        if now_s < self._due_s and not has_changed and not was_away:
            return None
        wall_s = self.clocks.wall_s()
        found = await asyncio.gather(*(_fetch_uptimes(each, wall_s) for each in self.nodes.values()))
        uptimes = [one for each in found for one in each]
        text = await asyncio.to_thread(render_status_page, self.title, verdict, uptimes, wall_s, self.every_s)
        try:
            await asyncio.to_thread(self.storage.put, text)
        except FlightmodeError as failure:
            _log.warning("the status page can't be pushed", why=failure.message)
            self._pushed, self._due_s = None, now_s + _AGAIN_S
            return failure.message
        self._pushed, self._due_s = verdict, now_s + self.every_s
        return ""


async def _fetch_uptimes(node: StatusPageSource, wall_s: float) -> Sequence[UptimePage]:
    """Return the pages that the node gives.  What no node gives is shown as unknown."""
    pages: list[UptimePage] = []
    period = {"from": int(first_day_start_s(wall_s)), "to": int(wall_s) + 3600}
    while len(pages) < _MOST_PAGES and (not pages or pages[-1].after):
        after = {"after": pages[-1].after} if pages else {}
        answer = await node.ask(f"{UPTIME_PATH}?{urlencode(period | after)}")
        if answer is None:
            break
        try:
            pages.append(codec.from_data(UptimePage, answer))
        except RecordUnreadable as wrong:
            _log.warning("the record of a node can't be read", why=wrong.message)
            break
    return pages
