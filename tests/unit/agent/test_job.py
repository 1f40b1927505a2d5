"""A clone job is cancelled when its source is no longer the leader."""

import asyncio

from flightmode.agent.action_executor import ActionExecutor
from flightmode.agent.adapter_interfaces import AgentAdapters
from flightmode.agent.job_runner import JobRunner
from flightmode.agent.wakeup import Wakeup
from flightmode.decide.builders import make_decision
from flightmode.model.cluster.action import Clone
from tests.unit.agent.lease_setup import CLUSTER, Node
from tests.unit.decide.views import follower
from tests.wait import WAIT_S


class Waiting:
    """A fake Postgres whose clone never ends, as if the source's disk had stalled."""

    async def clone(self, leader: str, judge: object) -> None:
        await asyncio.Event().wait()


async def test_who_copies_a_leader_does_not_wait_for_it_once_another_one_leads() -> None:
    """Nothing else would end the clone, so the node would stay without data (S9)."""
    node = Node()
    await node.know()
    wakeup = Wakeup()
    jobs = JobRunner(node.clock, wakeup)
    adapters = AgentAdapters(node.clock, node.store, CLUSTER, Waiting(), None)  # type: ignore[arg-type]
    executor = ActionExecutor("fra", adapters, node.tracker, jobs, node.book)
    await executor.run_actions(make_decision(follower(), "x", "y", Clone(3, "ams")), 0.0)
    await asyncio.sleep(0)
    jobs.cancel_if_source_stale("ams")
    await asyncio.sleep(0)
    assert jobs.running is not None
    jobs.cancel_if_source_stale("ber")
    await wakeup.wait(WAIT_S)
    assert ["ams no longer leads" in (result.error or "") for result in jobs.results] == [True]
