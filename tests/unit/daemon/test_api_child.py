"""Which views the agent sends to its API process, and which it skips."""

import asyncio
from dataclasses import replace
from pathlib import Path

from flightmode.agent.journal import FileJournal
from flightmode.api.state.agent_snapshot import AgentSnapshot
from flightmode.daemon.agent_process.api_supervisor import ForwardingJournal
from flightmode.decide.next_decision import decide
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import PostgresRunState
from tests.unit.views import view


async def told(directory: Path, *looks: View) -> list[View]:
    """Record each view as the agent does, and return those that reach the API."""
    journal = FileJournal(directory)
    telling, found = ForwardingJournal(journal), list[View]()

    async def take() -> None:
        async for picture in telling.stream_snapshots():
            assert isinstance(picture, AgentSnapshot)
            found.append(picture.view)

    taking = asyncio.create_task(take())
    for each in looks:
        telling.write(each, decide(each), ())
        for _ in range(3):
            await asyncio.sleep(0)
    taking.cancel()
    journal.close()
    return found


async def test_looks_at_a_healthy_node_are_told_once_a_second(tmp_path: Path) -> None:
    first = view("fra")
    later = [replace(first, now_s=first.now_s + after_s) for after_s in (0.3, 0.6, 1.0, 1.3)]
    assert await told(tmp_path, first, *later) == [first, later[2]]


async def test_what_has_changed_is_told_at_once(tmp_path: Path) -> None:
    first = view("fra")
    soon = replace(first, now_s=first.now_s + 0.1)
    stopped = replace(soon, server=replace(first.server, run=PostgresRunState.SILENT))
    silent = replace(soon, store=replace(first.store, reachable=False))
    assert await told(tmp_path, first, stopped, silent) == [first, stopped, silent]
