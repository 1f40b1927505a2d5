"""An agent restarts on a slow machine, and its primary keeps serving."""

import asyncio
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field

import pytest
import pytest_asyncio

from chaos.cpu_throttle import Slow
from flightmode.config.derived.derived_values import locations_of
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.errors import FenceError
from flightmode.fence.client import FenceClient
from tests.integration.live_cluster import Live, Shared, needs_servers

CORES = 0.35
"""The CPU limit for all of the primary's processes.  It equals half of a slow core."""
USUAL_S = 0.15
"""The processor time that a usual core needs for the sum in `cores_here`."""
RESTARTS = 6
"""The most restarts to measure.  The fastest counts, because other load can only slow one down."""

pytestmark = [
    pytest.mark.timing,
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(Slow.missing() is not None, reason=str(Slow.missing())),
    needs_servers,
]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared() -> AsyncIterator[Shared]:
    made = Shared(LoopbackLab)
    yield made
    await made.close()


def cores_here() -> float:
    """Return the CPU limit that gives the same speed on every machine: more on a slower core."""
    began_s, total = time.thread_time(), 0
    for number in range(3_000_000):
        total += number
    return min(1.0, CORES * max(1.0, (time.thread_time() - began_s) / USUAL_S))


@dataclass
class Permission:
    """Samples how much of the primary's permission is left."""

    left_s: list[float] = field(default_factory=list)

    @asynccontextmanager
    async def watched(self, fence: FenceClient) -> AsyncIterator[None]:
        looking = asyncio.create_task(self._look(fence))
        try:
            yield
        finally:
            looking.cancel()
            with suppress(asyncio.CancelledError):
                await looking

    async def _look(self, fence: FenceClient) -> None:
        while True:
            with suppress(FenceError):
                seen = await fence.status()
                # In mode solo the permission has no deadline.
                if seen.deadline_s is not None:
                    now_s = time.clock_gettime(time.CLOCK_BOOTTIME)
                    self.left_s.append(seen.deadline_s - now_s)
            await asyncio.sleep(0.02)


async def test_a_restart_takes_a_third_of_the_permission_at_most(here: Live) -> None:
    leader = (await here.whole()).state.leader
    policy = here.cluster.policy
    full_s = policy.ttl_s * (1 - policy.margin)
    fence = FenceClient(locations_of(here.cluster.config, leader).fence_socket)
    postmaster, term = here.cluster.postmaster_pid(leader), (await here.picture()).state.term
    used_s, cores = [], cores_here()
    with Slow(f"flightmode-slow-{os.getpid()}", cores) as slow:
        for what in ("etcd", "fence", "agent"):
            slow.hold(here.pid(leader, what))
        for _ in range(RESTARTS):
            permission = Permission()
            async with permission.watched(fence):
                await here.cluster.restart_agent(leader, slow.hold)
                await here.whole()
            assert (await here.picture()).state.term == term, here.log(leader)
            used_s.append(full_s - min(permission.left_s))
            if used_s[-1] <= full_s / 3:
                break
    seconds = [round(each, 2) for each in used_s]
    print(f"with {cores:.2f} cores, of {full_s:.1f} s the restarts used {seconds}")
    assert here.cluster.postmaster_pid(leader) == postmaster
    assert min(used_s) <= full_s / 3
