"""The demo and the tests kill PostgreSQL without leaking its shared memory."""

import pytest

from flightmode.demo.lab.kill_processes import kill_until_none, shared_memory_files
from tests.integration.postgres_server import Machine

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def test_a_killed_server_leaves_no_shared_memory(machine: Machine) -> None:
    """The server is idle: one that stops or crashes may have unmapped a segment already."""
    ams = await machine.primary("ams")
    memory = {path for each in ams.living() for path in shared_memory_files(each.pid)}
    assert memory
    kill_until_none(lambda: (each.pid for each in ams.living()))
    assert [path for path in memory if path.exists()] == []
