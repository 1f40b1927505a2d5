"""The limit on memory stops a greedy query, and never recovery or our maintenance."""

import signal

import psycopg
import pytest

from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.postgres.restore.unprivileged_session import open_restorer
from flightmode.postgres.sql.lift_memory_limit import build_lift_statement
from tests.integration.memory_limit_setup import GREEDY, observe_as_small_node, read_limit
from tests.integration.postgres_server import Machine

pytestmark = [pytest.mark.integration, pytest.mark.slow]

LARGE_RECORD = "SELECT pg_logical_emit_message(true, '', repeat('x', n)) FROM generate_series(150000000, 150000000) n"


async def test_a_greedy_query_fails_and_a_large_record_is_replayed(machine: Machine) -> None:
    ams = await machine.primary()
    await observe_as_small_node(ams)
    with pytest.raises(psycopg.errors.OutOfMemory):
        await ams.sql(GREEDY)
    await ams.sql(LARGE_RECORD)
    await ams.sql("CREATE TABLE later ()")
    await ams.stop(signal.SIGQUIT)
    await ams.start(PostgresRole.STANDBY)
    await observe_as_small_node(ams)
    assert await ams.sql("TABLE later") == []
    assert [read_limit(each.pid) for each in ams.backends("startup")] == ["unlimited"]
    await observe_as_small_node(ams, limits_memory=False)
    assert read_limit(ams.pid) == "unlimited"


async def test_only_our_session_is_lifted_and_a_new_limit_leaves_it_alone(machine: Machine) -> None:
    ams = await machine.primary()
    async with open_restorer(ams.config, "postgres") as restorer:
        await observe_as_small_node(ams)
        assert await restorer.session.query_value(GREEDY) == 300000000
        with psycopg.connect(ams.client(), autocommit=True) as client:
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                client.execute(build_lift_statement(client.info.backend_pid).encode())
            with pytest.raises(psycopg.errors.OutOfMemory):
                client.execute(GREEDY.encode())
