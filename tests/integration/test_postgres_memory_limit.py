"""The limit on memory stops a greedy query, and never recovery."""

import os
import re
import signal
from dataclasses import replace
from pathlib import Path

import psutil
import psycopg
import pytest

from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.postgres.server import PostgresServer
from tests.integration.postgres_server import Machine, Node
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

GREEDY = "SELECT length(repeat('x', n)) FROM generate_series(300000000, 300000000) n"
LARGE_RECORD = "SELECT pg_logical_emit_message(true, '', repeat('x', n)) FROM generate_series(150000000, 150000000) n"


def read_limit(pid: int) -> str:
    return str(re.findall(r"Max data size +(\w+)", Path(f"/proc/{pid}/limits").read_text())[0])


async def observe_as_small_node(node: Node, *, limits_memory: bool = True) -> None:
    """The agent is PostgreSQL's user, and prlimit(2) compares the caller's real ids."""
    config = replace(node.config, memory_mb=960 - (psutil.swap_memory().total >> 20), limits_memory=limits_memory)

    async def observe() -> str:
        server = PostgresServer(config)
        await node.observe(server)
        await server.close()
        return read_limit(node.backends("checkpointer")[0].pid)

    uid, gid = os.getuid(), os.getgid()
    os.setresgid(config.gid, -1, -1)
    os.setresuid(config.uid, -1, -1)
    try:
        await until(observe, "the limit", equals=str(280 << 20) if limits_memory else "unlimited")
    finally:
        os.setresuid(uid, -1, -1)
        os.setresgid(gid, -1, -1)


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
