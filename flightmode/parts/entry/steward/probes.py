"""The duty `entry-probes`: every node probes every entry, and publishes what it sees."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import structlog

from flightmode.errors import StoreError
from flightmode.model.entry import Look, Probes, Site, is_covered
from flightmode.parts.entry.rules.streaks import EVERY_S, Result, Streaks, is_deciding, is_news
from flightmode.parts.entry.steward.shared_state import SharedState
from flightmode.steward.duty import Duty, DutyContext, Where
from flightmode.steward.loop import Clocks

_log = structlog.get_logger("steward.entry")

NAME: Final = "entry-probes"
_READ_EVERY_S: Final = 15.0

Probe = Callable[[str, bool], Awaitable[Result | None]]
"""Probes an address, and verifies its certificate if asked to.  None: there is no route to it."""


class Prober:
    """Probes the addresses from this node, at its own pace: the steward's rounds are too slow."""

    def __init__(
        self,
        me: str,
        site: Site,
        addresses: Sequence[str],
        probe: Probe,
        shared: SharedState,
        clocks: Clocks,
    ) -> None:
        self._me, self._site, self._addresses = me, site, addresses
        self._probe, self._shared, self._clocks = probe, shared, clocks
        self._streaks = Streaks()
        self._looks: tuple[Look, ...] = ()
        self._fresh = asyncio.Event()

    def duty(self) -> Duty:
        async def work(_: DutyContext) -> None:
            await self.run()

        return Duty(NAME, Where.EVERYWHERE, EVERY_S, work, alone=self.run)

    def is_urgent(self, _wall_s: float) -> bool:
        """Whether any node has lately begun to see a failure."""
        last = self._shared.last
        others = () if last is None else (look for each in last.probes for look in each.looks)
        return is_deciding((*self._looks, *others), self._site.after_s)

    async def run(self) -> None:
        """Run until cancelled.  A slow etcd does not delay the probes."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._publish())
            while True:
                began_s, verifies = self._clocks.now_s(), self._has_certificate()
                found = await asyncio.gather(*(self._probe(a, verifies) for a in self._addresses))
                results = dict(zip(self._addresses, found, strict=True))
                self._looks = self._streaks.after(results, began_s, self._clocks.now_s())
                self._fresh.set()
                await asyncio.sleep(max(began_s + EVERY_S - self._clocks.now_s(), 0.0))

    def _has_certificate(self) -> bool:
        """Whether the entries should have a valid one.

        Without one, DNS must still follow their health: an order needs records that all answer.
        """
        if self._site.has_own_certificate:
            return True
        if self._shared.last is None:
            return False
        stored = self._shared.last.state.certificate.value
        is_current = self._clocks.wall_s() < stored.ends_wall_s
        return is_current and is_covered(self._site.host, stored.domains)

    async def _publish(self) -> None:
        last: tuple[Look, ...] = ()
        last_s = -math.inf
        while True:
            await self._fresh.wait()
            self._fresh.clear()
            looks, now_s = self._looks, self._clocks.now_s()
            if not is_news(looks, last, now_s - last_s, self._site.after_s):
                continue
            try:
                await self._shared.records.publish(Probes(self._me, self._clocks.wall_s(), looks))
                last, last_s = looks, now_s
                await self._shared.read(_READ_EVERY_S)
            except StoreError as failure:
                _log.debug("the probes were not published", why=failure.message)
