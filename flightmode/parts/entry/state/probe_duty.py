"""The duty `entry-probes`: every node probes every entry, and publishes what it sees."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import structlog

from flightmode.errors import StoreError
from flightmode.model.web.entry import AddressProbe, EntryProbes, EntrySite, is_covered_by_certificate
from flightmode.parts.entry.state.rules.probe_streaks import (
    EVERY_S,
    ProbeResult,
    ProbeStreaks,
    has_recent_failure,
    should_publish,
)
from flightmode.parts.entry.state.snapshot import EntryStateCache
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.loop import StewardClocks

_log = structlog.get_logger("steward.entry")

NAME: Final = "entry-probes"
_READ_EVERY_S: Final = 15.0

Probe = Callable[[str, bool], Awaitable[ProbeResult | None]]
"""Probes an address, and verifies its certificate if asked to.  None: there is no route to it."""


class EntryProbeDuty:
    """Probes the addresses from this node, at its own pace: the steward's rounds are too slow."""

    def __init__(
        self,
        me: str,
        site: EntrySite,
        addresses: Sequence[str],
        probe: Probe,
        shared: EntryStateCache,
        clocks: StewardClocks,
    ) -> None:
        self._me = me
        self._site = site
        self._addresses = addresses
        self._probe = probe
        self._shared = shared
        self._clocks = clocks
        self._streaks = ProbeStreaks()
        self._looks: tuple[AddressProbe, ...] = ()
        self._fresh = asyncio.Event()

    def duty(self) -> Duty:
        async def work(_: DutyContext) -> None:
            await self.run()

        return Duty(NAME, DutyPlacement.EVERYWHERE, EVERY_S, work, alone=self.run)

    def has_recent_failure(self, _wall_s: float) -> bool:
        """Whether any node has lately begun to see a failure."""
        last = self._shared.last
        others = () if last is None else (look for probes in last.probes for look in probes.looks)
        return has_recent_failure((*self._looks, *others), self._site.after_s)

    async def run(self) -> None:
        """Run until cancelled.  A slow etcd does not delay the probes."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._publish_results())
            while True:
                began_s = self._clocks.now_s()
                verifies = self._should_have_certificate()
                outcomes = await asyncio.gather(*(self._probe(address, verifies) for address in self._addresses))
                results = dict(zip(self._addresses, outcomes, strict=True))
                self._looks = self._streaks.add_round(results, began_s, self._clocks.now_s())
                self._fresh.set()
                await asyncio.sleep(max(began_s + EVERY_S - self._clocks.now_s(), 0.0))

    def _should_have_certificate(self) -> bool:
        """Whether the entries should have a valid one.

        Without one, DNS must still follow their health: an order needs records that all answer.
        """
        if self._site.has_own_certificate:
            return True
        if self._shared.last is None:
            return False
        stored = self._shared.last.state.certificate.value
        is_current = self._clocks.wall_s() < stored.ends_wall_s
        return is_current and is_covered_by_certificate(self._site.host, stored.domains)

    async def _publish_results(self) -> None:
        last: tuple[AddressProbe, ...] = ()
        last_s = -math.inf
        while True:
            await self._fresh.wait()
            self._fresh.clear()
            looks = self._looks
            now_s = self._clocks.now_s()
            if not should_publish(looks, last, now_s - last_s, self._site.after_s):
                continue
            try:
                await self._shared.records.write_node_record(EntryProbes(self._me, self._clocks.wall_s(), looks))
                last = looks
                last_s = now_s
                await self._shared.read(_READ_EVERY_S)
            except StoreError as failure:
                _log.debug("the probes were not published", why=failure.message)
