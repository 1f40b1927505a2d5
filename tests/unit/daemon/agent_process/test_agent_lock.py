"""The lock that allows one agent on a node, tested with real processes."""

import asyncio
import subprocess
from pathlib import Path

import pytest

from flightmode.daemon.agent_process.agent_lock import AgentLock
from tests.unit.daemon.agent_process.agent_lock_setup import another
from tests.wait import WAIT_S


def test_the_turn_is_one_process_s_and_goes_with_it(tmp_path: Path) -> None:
    with AgentLock(tmp_path) as mine:
        with another(tmp_path, "try_acquire"):
            assert not mine.try_acquire()
        assert mine.try_acquire()


async def test_who_waits_has_the_turn_when_the_other_one_crashes(tmp_path: Path) -> None:
    with AgentLock(tmp_path) as mine, another(tmp_path, "try_acquire") as agent:
        waiting = asyncio.create_task(mine.acquire())
        await asyncio.sleep(0.05)
        assert not waiting.done()
        agent.kill()
        async with asyncio.timeout(WAIT_S):
            await waiting


def test_a_stand_in_is_told_to_end(tmp_path: Path) -> None:
    with AgentLock(tmp_path) as mine, another(tmp_path, "register_stand_in", "try_acquire") as stand_in:
        assert mine.has_stand_in()
        mine.stop_stand_in()
        assert stand_in.wait(timeout=WAIT_S) == -15
        assert not mine.has_stand_in()
        assert mine.try_acquire()


def test_an_agent_is_never_told_to_end(tmp_path: Path) -> None:
    with AgentLock(tmp_path) as mine, another(tmp_path, "try_acquire") as agent:
        assert not mine.has_stand_in()
        mine.stop_stand_in()
        with pytest.raises(subprocess.TimeoutExpired):
            agent.wait(timeout=0.2)


def test_two_do_not_stand_in(tmp_path: Path) -> None:
    with AgentLock(tmp_path) as mine, another(tmp_path, "register_stand_in"):
        assert not mine.register_stand_in()
