"""The demo's failures on a real cluster, and restarts of agents that clients must not notice.

Most tests run writing clients, and check their ledger at the end.
"""

import asyncio
import signal
from collections.abc import AsyncIterator
from typing import Any

import psutil
import pytest
import pytest_asyncio

from flightmode.agent.clock import SystemClock
from flightmode.config.derived.derived_values import locations_of
from flightmode.demo.cluster.api_client import wait_until_healthy
from flightmode.demo.cluster.host_names import DATABASES
from flightmode.demo.failure_scenarios import (
    HUNG,
    KILL,
    PARTITION,
    POWER,
    SWITCHOVER,
    FailureScenario,
    ScenarioStage,
    run_scenario,
)
from flightmode.demo.lab.kill_processes import is_alive
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.fence.client import FenceClient
from tests.integration.fence_process import boottime_s
from tests.integration.live_cluster import Live, Shared, acknowledged, errors_since, live, needs_servers, verdict_of
from tests.integration.postgres_server import FLAVOURS, need

MISSING = NamespaceLab.unavailable_reason()

pytestmark = [
    pytest.mark.timing,
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timeout(150),
    pytest.mark.asyncio(loop_scope="module"),
    needs_servers,
]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared() -> AsyncIterator[Shared]:
    made = Shared(LoopbackLab if MISSING else NamespaceLab)
    yield made
    await made.close()


@pytest.mark.parametrize(
    "rehearsal",
    [
        pytest.param(SWITCHOVER, id="switchover"),
        pytest.param(KILL, id="kill"),
        pytest.param(POWER, id="power"),
        pytest.param(
            PARTITION,
            id="partition",
            marks=[
                pytest.mark.hosts,
                pytest.mark.skipif(MISSING is not None, reason=str(MISSING)),
            ],
        ),
        pytest.param(HUNG, id="hung"),
    ],
)
async def test_another_node_takes_over_and_the_old_primary_comes_back(here: Live, rehearsal: FailureScenario) -> None:
    await takes_over(here, rehearsal)


@pytest.mark.parametrize("major", ["18"])
async def test_a_killed_postmaster_of_another_version_without_tls_is_replaced(major: str) -> None:
    """Only PostgreSQL runs without TLS here.  etcd and the API still use it."""
    need(major)
    async with live(LoopbackLab, FLAVOURS[major]) as here:
        assert await here.sql("ams", "SHOW ssl") == [("off",)]
        (version,) = await here.sql("ams", "SHOW server_version")
        assert version[0].split(".")[0] == major
        await takes_over(here, KILL)


async def test_a_killed_postmaster_of_19_is_replaced() -> None:
    need("19")
    async with live(LoopbackLab, FLAVOURS["19"]) as here:
        assert await here.sql("ams", "SELECT current_setting('server_version_num')::int / 10000") == [(19,)]
        await takes_over(here, KILL)


async def takes_over(here: Live, rehearsal: FailureScenario) -> None:
    """Run the rehearsal with writing clients.  At the end the cluster is healthy again."""
    before = await here.whole()
    postmaster = here.cluster.postmaster_pid(before.state.leader)
    async with here.clients() as workload:
        told: list[str] = []
        result = await run_scenario(rehearsal, ScenarioStage(here.cluster, workload, SystemClock(), told.append))
    after = await here.whole()
    assert after.state.term > before.state.term
    assert (after.state.leader, after.state.previous) == (before.standby_name, before.state.leader)
    assert after.state.sync == (before.state.leader,), "the old primary is promotable again"
    assert (result.before, result.after) == (before.state.leader, before.standby_name)
    assert result.acknowledged > 0
    assert result.write_gap_s < 30
    assert not is_alive(postmaster), "nobody runs as a primary of an older term"
    if rehearsal is PARTITION:
        assert result.note == "fenced itself"


# ------------------------------------------------------------------ clients notice nothing


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGTERM], ids=["kill -9", "SIGTERM"])
@pytest.mark.parametrize("of", ["primary", "standby"])
async def test_no_client_notices_that_an_agent_died(here: Live, of: str, how: signal.Signals) -> None:
    before = await here.whole()
    node = before.state.leader if of == "primary" else before.standby_name
    servers = {name: here.cluster.postmaster_pid(name) for name in DATABASES}
    async with here.clients() as workload:
        began, backends = len(workload.history), await backends_of(here, before.state.leader)
        old = here.cluster.find_process(node, "agent")
        old.send_signal(how)
        assert await old.wait() == (-how if how is signal.SIGKILL else 0)
        await here.cluster.start_agent(node)
        await wait_until_healthy(here.cluster, node)
        await acknowledged(workload)
        after = await here.whole()
        assert errors_since(workload, began) == []
        assert await backends_of(here, before.state.leader) == backends, "nobody reconnected"
    assert after.state.term == before.state.term
    assert {name: here.cluster.postmaster_pid(name) for name in DATABASES} == servers


async def test_an_agent_that_is_slow_to_exit_leaves_the_next_one_its_time(here: Live) -> None:
    """A hung API delays the exit by 1.5 s. That must not come out of the primary's permission."""
    node, policy = (await here.whole()).state.leader, here.cluster.policy
    await wait_until_healthy(here.cluster, node)
    old = here.cluster.find_process(node, "agent")
    api_of(here, node).suspend()
    old.terminate()
    assert await old.wait() == 0
    fence = await FenceClient(locations_of(here.cluster.config, node).fence_socket).status()
    exited_s = boottime_s()
    await here.cluster.start_agent(node)
    await wait_until_healthy(here.cluster, node)
    assert fence.deadline_s is not None
    assert fence.deadline_s - exited_s > policy.ttl_s * (1 - policy.margin) - 0.75


async def test_a_new_agent_is_waited_for_while_its_api_loads(here: Live, monkeypatch: pytest.MonkeyPatch) -> None:
    """The port is open while the API loads, so a request is neither answered nor refused."""
    monkeypatch.setattr("flightmode.demo.cluster.api_client._WITHIN_S", 0.5)
    api = api_of(here, "wit")
    api.suspend()
    waiting = asyncio.create_task(wait_until_healthy(here.cluster, "wit"))
    await asyncio.wait({waiting}, timeout=1.0)
    if api.is_running():  # The agent may have replaced it.
        api.resume()
    await waiting


async def test_a_primary_whose_agent_stays_away_is_fenced_and_replaced(here: Live) -> None:
    before = await here.whole()
    node, postmaster = before.state.leader, here.cluster.postmaster_pid(before.state.leader)
    async with here.clients():
        old = here.cluster.find_process(node, "agent")
        old.kill()
        await old.wait()
        await here.cluster.wait_until(lambda p: p.state.term > before.state.term, "the standby to lead")
        assert not is_alive(postmaster), "fenced before anybody else led"
        await here.cluster.start_agent(node)
        after = await here.whole()
    assert (after.state.leader, after.state.sync) == (before.standby_name, (node,))


def api_of(here: Live, node: str) -> psutil.Process:
    """Return the node's API process.  It is the agent's oldest child: others live only briefly."""
    children = psutil.Process(here.pid(node, "agent")).children()
    return min(children, key=psutil.Process.create_time)


async def backends_of(here: Live, node: str) -> set[tuple[Any, ...]]:
    """Return the pid and the start time of each client's backend."""
    mine = "SELECT pid, backend_start FROM pg_stat_activity WHERE application_name = '{}'"
    return set(await here.sql(node, mine.format("flightmode-ledger")))


# ------------------------------------------------------------------ the ledger's check


async def test_the_ledger_finds_an_acknowledged_row_that_somebody_deleted(here: Live) -> None:
    async with here.writers() as workload:
        await acknowledged(workload, 50)
        await workload.stop()
        assert (await verdict_of(workload)).is_consistent
        victim = workload.history[-1].row
        row = f"client = {victim.client} AND sequence = {victim.sequence}"
        await here.sql((await here.picture()).state.leader, f"DELETE FROM ledger WHERE {row}")
        verdict = await verdict_of(workload)
    assert not verdict.is_consistent
    assert verdict.lost == (victim,)
    assert (verdict.duplicates, verdict.phantoms, verdict.imbalance) == ((), (), 0)
