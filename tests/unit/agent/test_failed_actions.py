"""A failed action skips the rest of a decision, unless it concerns the witness."""

from flightmode.agent.action_executor import ActionExecutor
from flightmode.agent.adapter_interfaces import AgentAdapters
from flightmode.agent.job_runner import JobRunner
from flightmode.agent.wakeup import Wakeup
from flightmode.decide.builders import make_decision
from flightmode.model.cluster.action import Detach, StopWaitingForWitness
from tests.unit.agent.lease_setup import CLUSTER, Node
from tests.unit.decide.views import follower


async def test_only_a_failure_about_the_witness_lets_the_next_action_run() -> None:
    node = Node()
    await node.know()
    without_postgres = AgentAdapters(node.clock, node.store, CLUSTER, None, None)
    executor = ActionExecutor("fra", without_postgres, node.tracker, JobRunner(node.clock, Wakeup()), node.book)
    decision = make_decision(follower(), "x", "y", StopWaitingForWitness("wit"), Detach(3), Detach(3))
    outcomes = await executor.run_actions(decision, 0.0)
    assert [done.error is not None for done in outcomes] == [True, True]
