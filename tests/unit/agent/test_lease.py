"""The agent's peer lease (S6): promises exclude claims, and extend the fence's deadline."""

import asyncio
from dataclasses import replace

import pytest

from flightmode.agent.action_executor import ActionExecutor
from flightmode.agent.adapter_interfaces import AgentAdapters
from flightmode.agent.job_runner import JobRunner
from flightmode.agent.wakeup import Wakeup
from flightmode.decide.builders import make_decision
from flightmode.model.cluster.action import LiftFence
from flightmode.model.cluster.cluster_state import Handover
from flightmode.model.cluster.lease import PeerLease
from flightmode.model.cluster.view import LastRenewal
from flightmode.model.postgres.postgres_state import FenceView
from tests.unit.agent.lease_setup import CLUSTER, Node
from tests.unit.decide.views import POLICY, SYNC, follower


async def test_a_promise_is_given_while_etcd_is_silent_and_stands_for_the_ttl() -> None:
    node = Node()
    await node.know()
    assert node.book.give_promise("ams", 3) is None
    await node.fall_silent()
    assert node.book.give_promise("ams", 3) == POLICY.ttl_s
    assert node.book.granted_until_s == 105.0
    node.clock.at_s = 104.9
    assert node.book.has_promised
    node.clock.at_s = 105.0
    assert not node.book.has_promised


async def test_a_claim_that_was_decided_before_the_promise_is_not_sent() -> None:
    node = Node()
    await node.know()
    await node.fall_silent()
    assert node.book.give_promise("ams", 3) is not None
    node.store.silent = False
    assert "promised" in (await node.claim() or "")
    node.clock.at_s += POLICY.ttl_s
    assert await node.claim() is None


async def test_a_handover_is_taken_whatever_was_promised() -> None:
    node = Node()
    await node.know()
    await node.fall_silent()
    assert node.book.give_promise("ams", 3) is not None
    node.store.silent = False
    node.agreed(replace(SYNC, handover=Handover("fra", "died")))
    await node.tracker.read()
    assert await node.claim() is None


async def test_nothing_is_promised_beside_a_machine_of_the_same_name() -> None:
    """The other machine would not know of the promise, and could break it."""
    node = Node()
    await node.know()
    await node.fall_silent()
    node.book.alone = False
    assert node.book.give_promise("ams", 3) is None


async def test_nothing_is_promised_while_a_claim_is_in_doubt() -> None:
    node = Node()
    await node.know()
    node.store.silent = True
    assert "silent" in (await node.claim() or "")
    # The doubt enters the view with the next read.  Until then, the view must forbid a promise
    # for another reason: it is still the one that led to the claim, in which etcd answers.
    assert node.book.give_promise("ams", 3) is None, "before the next read"
    await node.fall_silent()
    assert node.book.give_promise("ams", 3) is None, "the view shows the doubt"
    node.store.silent = False
    node.agreed(replace(SYNC, renewal=43))
    await node.tracker.read()
    await node.fall_silent()
    assert node.book.give_promise("ams", 3) is not None, "the leader has renewed: that claim is lost"


async def test_nothing_is_promised_while_a_claim_is_under_way() -> None:
    node = Node()
    await node.know()
    await node.fall_silent()
    with node.book.block_promises():
        assert node.book.give_promise("ams", 3) is None
    assert node.book.give_promise("ams", 3) is not None


async def test_an_agent_that_is_new_promises_nothing_before_it_saw_a_renewal() -> None:
    node = Node()
    node.agreed(SYNC)
    await node.tracker.read()
    await node.fall_silent()
    assert node.book.give_promise("ams", 3) is None


async def stop(task: asyncio.Task[None]) -> None:
    """Cancel the task.  If it has failed, raise its error."""
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def extended(
    node: Node, promises: tuple[PeerLease, ...], *, before_s: float | None = None
) -> list[tuple[int, float]]:
    """Return the deadlines that these promises give a leader's fence.

    `before_s` is the fence's previous deadline.
    """
    node.agreed(replace(SYNC, leader="fra", sync=("ams",)))
    await node.tracker.read()
    told: list[tuple[int, float]] = []

    class Fence:
        seen = FenceView(True, term=3, deadline_s=before_s)

        async def status(self) -> FenceView:
            return self.seen

        async def extend_deadline(self, term: int, deadline_s: float, counted_s: float) -> None:
            assert counted_s in [each.sent_s for each in promises]
            told.append((term, deadline_s))
            self.seen = replace(self.seen, deadline_s=deadline_s)

    task = asyncio.create_task(node.book.extend_fence_on_promises(Fence()))  # type: ignore[arg-type]
    try:
        for leased in promises:
            node.book.accept_promise(leased)
            await asyncio.sleep(0)
            await asyncio.sleep(0)
    finally:
        await stop(task)
    return told


async def test_a_promise_extends_the_fence_at_once_and_only_forward() -> None:
    promises = (
        PeerLease("ams", 3, 99.0, 5.0),
        PeerLease("ams", 3, 98.0, 5.0),
        PeerLease("ams", 2, 99.5, 5.0),
        PeerLease("lhr", 3, 99.6, 5.0),
        PeerLease("ams", 3, 99.9, 5.0),
    )
    told = await extended(Node(), promises)
    assert told == [(3, pytest.approx(103.5)), (3, pytest.approx(104.4))]


async def test_a_promise_shortens_no_deadline() -> None:
    """A later deadline comes from a pause, and only the loop knows whether that has ended."""
    promised = (PeerLease("ams", 3, 99.0, 5.0),)
    assert await extended(Node(), promised, before_s=160.0) == []
    assert len(await extended(Node(), promised, before_s=101.0)) == 1


async def test_a_promise_gives_no_deadline_to_who_is_alone() -> None:
    node = Node()
    node.tracker.renewed = LastRenewal(3, 99.9, solo=True)
    assert await extended(node, (PeerLease("ams", 3, 99.0, 5.0),)) == []


class SlowFence:
    """A fake fence that records calls.  `extend` completes only when `extends` is set."""

    def __init__(self) -> None:
        self.told: list[str] = []
        self.asked = asyncio.Event()
        self.extends = asyncio.Event()

    async def status(self) -> FenceView:
        return FenceView(True, term=3, deadline_s=101.0)

    async def extend_deadline(self, term: int, deadline_s: float, counted_s: float) -> None:
        self.asked.set()
        await self.extends.wait()
        self.told.append("extend")

    async def lift_deadline(self, term: int) -> None:
        self.told.append("lift")


async def test_a_promise_on_its_way_to_the_fence_does_not_overtake_the_lift() -> None:
    """Otherwise a leader in mode solo has a deadline again, and an etcd outage fences it (I6)."""
    node, fence = Node(), SlowFence()
    node.agreed(replace(SYNC, leader="fra", sync=("ams",)))
    await node.tracker.read()
    adapters = AgentAdapters(node.clock, node.store, CLUSTER, None, fence)  # type: ignore[arg-type]
    executor = ActionExecutor("fra", adapters, node.tracker, JobRunner(node.clock, Wakeup()), node.book)
    extending = asyncio.create_task(node.book.extend_fence_on_promises(fence))  # type: ignore[arg-type]
    node.book.accept_promise(PeerLease("ams", 3, 99.0, 5.0))
    await fence.asked.wait()
    node.tracker.renewed = LastRenewal(3, 99.9, solo=True)
    lifting = asyncio.create_task(executor.run_actions(make_decision(follower(), "x", "y", LiftFence(3)), 0.0))
    await asyncio.sleep(0)
    fence.extends.set()
    (done,) = await lifting
    await stop(extending)
    assert done.error is None
    assert fence.told == ["extend", "lift"]
