"""The demo and the tests kill PostgreSQL without leaking its shared memory."""

import pytest

from flightmode.demo.lab.kill import kill_until_none, segments_of
from tests.integration.postgres_server import Machine

pytestmark = pytest.mark.integration


async def test_a_killed_server_leaves_no_shared_memory(machine: Machine) -> None:
    """The server is idle: one that stops or crashes may have unmapped a segment already."""
    ams = await machine.primary("ams")
    memory = {path for each in ams.living() for path in segments_of(each.pid)}
    assert memory
    kill_until_none(lambda: (each.pid for each in ams.living()))
    assert [path for path in memory if path.exists()] == []
