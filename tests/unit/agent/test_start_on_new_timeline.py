"""A primary that must begin a new timeline never starts on its old one."""

from unittest.mock import AsyncMock

import pytest

from flightmode.agent.action_executor import ActionExecutor
from flightmode.agent.adapter_interfaces import AgentAdapters
from flightmode.agent.job_runner import JobRunner
from flightmode.agent.wakeup import Wakeup
from flightmode.decide.builders import make_decision
from flightmode.model.cluster.action import StartPostgres
from flightmode.model.postgres.postgres_state import PostgresRole
from tests.unit.agent.lease_setup import CLUSTER, Node
from tests.unit.decide.views import SYNC, follower
from tests.wait import until


async def start_primary(local_wal: AsyncMock, *, begins_timeline: bool, skipped: tuple[int, ...] = ()) -> PostgresRole:
    """Let the leader's agent start a primary, and return the role in which the fence starts the server."""
    node = Node()
    await node.know()
    fence = AsyncMock()
    adapters = AgentAdapters(node.clock, AsyncMock(), CLUSTER, AsyncMock(), fence, local_wal=local_wal)
    executor = ActionExecutor(SYNC.leader, adapters, node.tracker, JobRunner(node.clock, Wakeup()), node.book)
    start = StartPostgres(PostgresRole.PRIMARY, SYNC.term, None, None, skipped, begins_timeline)
    await executor.run_actions(make_decision(follower(), "x", "y", start), 0.0)
    await until(lambda: fence.start_postgres.called, "the start")
    (request,) = fence.start_postgres.call_args.args
    return PostgresRole(request.role)


@pytest.mark.parametrize("skipped", [(), (4,)], ids=["next number", "skipped number"])
async def test_the_timeline_begins_whether_or_not_a_number_is_skipped(skipped: tuple[int, ...]) -> None:
    local_wal = AsyncMock()
    local_wal.begin_timeline.return_value = True
    assert await start_primary(local_wal, begins_timeline=True, skipped=skipped) is PostgresRole.PRIMARY
    local_wal.begin_timeline.assert_awaited_once_with(skipped)


async def test_a_server_that_can_not_begin_the_timeline_starts_as_a_standby() -> None:
    local_wal = AsyncMock()
    local_wal.begin_timeline.return_value = False
    assert await start_primary(local_wal, begins_timeline=True) is PostgresRole.STANDBY


async def test_an_ordinary_start_keeps_its_timeline() -> None:
    local_wal = AsyncMock()
    assert await start_primary(local_wal, begins_timeline=False) is PostgresRole.PRIMARY
    local_wal.begin_timeline.assert_not_called()
