"""When a loaded process takes over as the agent, tested with real locks and ports."""

import asyncio
import socket
from functools import partial
from pathlib import Path

import pytest

from bench.harness.ports import free_port
from flightmode.agent.adapter_interfaces import AgentAdapters
from flightmode.agent.clock import SystemClock
from flightmode.api.server.socket import bind
from flightmode.daemon.agent_process.agent_lock import AgentLock
from flightmode.daemon.agent_process.stand_in_handover import take_over_as_agent, take_over_as_stand_in
from flightmode.errors import PortTaken
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.daemon.agent_process.agent_lock_setup import another
from tests.unit.decide.views import POLICY
from tests.wait import WAIT_S

HOST = "127.0.0.1"


async def load() -> None:
    """Nothing has to be loaded."""


def adapters() -> AgentAdapters:
    """Return the adapters of a witness, which has no fence and so no permission to lose."""
    return AgentAdapters(SystemClock(), MemoryStore(MemoryCluster()), "test", None, None)


async def test_a_stand_in_waits_for_an_agent_that_knows_no_turn(tmp_path: Path) -> None:
    """An agent of an older release holds its port, but takes no lock."""
    port = free_port()
    old = bind(HOST, port)
    with AgentLock(tmp_path) as turn:
        taking = take_over_as_stand_in(turn, adapters(), POLICY, partial(bind, HOST, port), load)
        waiting = asyncio.create_task(taking)
        await asyncio.sleep(0.1)
        assert not waiting.done()
        old.close()
        async with asyncio.timeout(WAIT_S):
            listening = await waiting
        assert isinstance(listening, socket.socket)
        listening.close()


@pytest.mark.slow
async def test_a_new_agent_ends_the_stand_in_and_goes_on(tmp_path: Path) -> None:
    with AgentLock(tmp_path) as turn, another(tmp_path, "register_stand_in", "try_acquire") as stand_in:
        port = partial(bind, HOST, free_port())
        listening = await take_over_as_agent(turn, adapters(), POLICY, port, load)
        listening.close()
        assert stand_in.wait(timeout=WAIT_S) == -15


async def test_without_anybody_there_an_agent_begins_at_once_or_says_who_has_its_port(
    tmp_path: Path,
) -> None:
    port = free_port()
    with AgentLock(tmp_path) as turn, bind(HOST, port), pytest.raises(PortTaken):
        await take_over_as_agent(turn, adapters(), POLICY, partial(bind, HOST, port), load)
