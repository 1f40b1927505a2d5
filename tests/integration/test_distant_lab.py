"""The agent's measurement of the round trip, over the lab's delay line."""

import asyncio
import sys
from pathlib import Path

import pytest

from chaos.delay_line import Distance
from chaos.distant_lab import DistantLab

LISTEN = """
import socket, sys
with socket.create_server((sys.argv[1], 8009)):
    print(flush=True)
    sys.stdin.read()
"""
MEASURE = """
import asyncio, sys
from flightmode.heartbeat.tcp_connection import HeartbeatConnection
async def main():
    _, link = await asyncio.get_running_loop().create_connection(HeartbeatConnection, sys.argv[1], 8009)
    print(link.round_trip_ms())
asyncio.run(main())
"""


@pytest.mark.hosts
@pytest.mark.timing
async def test_a_heartbeat_connection_shows_the_round_trip(tmp_path: Path) -> None:
    if (why := DistantLab.unavailable_reason()) is not None:
        pytest.skip(why)
    pipe, start = asyncio.subprocess.PIPE, asyncio.create_subprocess_exec
    async with DistantLab(("a", "b"), Distance(0.2), with_disks=(), logs=tmp_path) as lab:
        there = lab.hosts["b"].address
        argv = (*lab.command_prefix("b"), sys.executable, "-c", LISTEN, there)
        listener = await start(*argv, stdin=pipe, stdout=pipe)
        assert listener.stdout is not None
        await listener.stdout.readline()
        asker = await start(*lab.command_prefix("a"), sys.executable, "-c", MEASURE, there, stdout=pipe)
        said, _ = await asker.communicate()
        await listener.communicate(b"")
    assert 200 <= int(said) < 280
