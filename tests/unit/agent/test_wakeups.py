"""Which changes in etcd wake the agent's loop."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.agent.adapter_interfaces import AgentAdapters
from flightmode.agent.journal import FileJournal
from flightmode.agent.loop import Agent
from flightmode.agent.observe import NodeIdentity
from flightmode.model.cluster.view import JobKind
from flightmode.store import codec, keys
from flightmode.store.port import Put, StoreChange
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.agent.lease_setup import CLUSTER, Clock
from tests.unit.decide.views import AMS, FRA, POLICY, STANDBY, SYNC, member
from tests.wait import NEVER_S, WAIT_S

STREAMING = member(FRA, STANDBY)
DISCONNECTED = StoreChange(keys.member(CLUSTER, "fra"), codec.dump(replace(STREAMING, streaming=False)), 9)
NEW_TERM = StoreChange(keys.state(CLUSTER), codec.dump(replace(SYNC, term=4)), 9)


@pytest.mark.parametrize(("kind", "wakes"), [(JobKind.STOP, False), (JobKind.CHECKPOINT, True)])
async def test_only_a_stop_job_puts_off_news_of_other_nodes_and_only_until_it_ends(
    kind: str, wakes: bool, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    etcd = MemoryCluster()
    etcd.commit((), (Put(DISCONNECTED.key, codec.dump(STREAMING)), Put(NEW_TERM.key, codec.dump(SYNC))))
    adapters = AgentAdapters(Clock(), MemoryStore(etcd), CLUSTER, None, None)
    journal = FileJournal(tmp_path)
    request.addfinalizer(journal.close)
    agent = Agent(NodeIdentity(AMS, "machine", "boot", "test"), POLICY, adapters, journal)
    await agent.tracker.read()
    ends = asyncio.Event()
    agent.jobs.begin(kind, SYNC.term, ends.wait())
    assert agent._should_wake(DISCONNECTED) is wakes
    assert agent._should_wake(NEW_TERM)
    ends.set()
    async with asyncio.timeout(WAIT_S):
        await agent.wakeup.wait(NEVER_S)
    assert agent._should_wake(DISCONNECTED)
