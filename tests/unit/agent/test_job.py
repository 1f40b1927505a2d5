"""A clone job is cancelled when its source is no longer the leader."""

import asyncio

from flightmode.agent.act import Executor
from flightmode.agent.job import JobRunner
from flightmode.agent.ports import Hands
from flightmode.agent.wakeup import Bell
from flightmode.decide.builders import answer
from flightmode.model.action import Clone
from tests.unit.agent.test_lease import CLUSTER, Node
from tests.unit.decide.views import follower
from tests.wait import WAIT_S


class Waiting:
    """A fake Postgres whose clone never ends, as if the source's disk had stalled."""

    async def clone(self, leader: str) -> None:
        await asyncio.Event().wait()


async def test_who_copies_a_leader_does_not_wait_for_it_once_another_one_leads() -> None:
    """Nothing else would end the clone, so the node would stay without data (S9)."""
    node = Node()
    await node.know()
    bell = Bell()
    jobs = JobRunner(node.clock, bell)
    hands = Hands(node.clock, node.store, CLUSTER, Waiting(), None)  # type: ignore[arg-type]
    executor = Executor("fra", hands, node.tracker, jobs, node.book)
    await executor.act(answer(follower(), "x", "y", Clone(3, "ams")), 0.0)
    await asyncio.sleep(0)
    jobs.give_up("ams")
    await asyncio.sleep(0)
    assert jobs.running is not None
    jobs.give_up("ber")
    await bell.wait(WAIT_S)
    assert ["ams no longer leads" in (result.error or "") for result in jobs.results] == [True]
