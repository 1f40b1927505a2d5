"""A switchover on a real cluster waits for a proxy that is too busy to learn of it."""

import asyncio
import json
import signal
from functools import partial

import pytest

from flightmode.agent.clock import SystemClock
from flightmode.config.derived.derived_values import api_url
from flightmode.demo.cluster.api_client import request_switchover, wait_until_healthy
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, DATABASES, NODES
from flightmode.demo.failure_scenarios import FailureScenario, ScenarioStage, run_scenario
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.demo.load.proxied_workload import ClientErrorSummary, ProxiedWorkload
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.pki import client_context
from tests.contract.api_over_https_setup import ask
from tests.integration.end_to_end_setup import PATIENT
from tests.integration.live_cluster import BIN
from tests.integration.server_dirs import with_logs
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timing]

BUSY_S = 1.0
"""Longer than `settle_s`, and shorter than the leader's wait for a confirmation."""


async def has_heard_the_proxy(cluster: DemoCluster, node: str) -> bool:
    tls = client_context(cluster.directory / "operator", "client")
    body = (await ask("GET", f"{api_url(cluster.config, node)}/traffic", tls))[2]
    return any(each["traffic"] for each in json.loads(body)["proxies"])


async def switchover_past_a_busy_proxy(stage: ScenarioStage, primary: str) -> str:
    cluster = stage.cluster
    proxy = cluster.find_process(APP, "proxy")
    proxy.send_signal(signal.SIGSTOP)
    try:
        await request_switchover(cluster, next(name for name in DATABASES if name != primary))
        await cluster.wait_until(lambda seen: seen.members[primary].parting, "the notice of the stop")
        await asyncio.sleep(BUSY_S)
        seen = await cluster.wait_until(lambda _: True, "etcd")
        assert (seen.state.leader, seen.members[primary].run) == (primary, PostgresRunState.PRIMARY)
    finally:
        proxy.send_signal(signal.SIGCONT)
    return ""


async def test_the_clients_of_a_busy_proxy_get_no_error() -> None:
    clock = SystemClock()
    async with (
        with_logs(LoopbackLab((*NODES, APP))) as lab,
        DemoCluster(lab, BIN, timing={**PATIENT, "settle_s": 0.5}) as cluster,
    ):
        await cluster.start()
        await cluster.make_database()
        for node in DATABASES:
            await wait_until_healthy(cluster, node)
            await until(partial(has_heard_the_proxy, cluster, node), "the proxy's report")
        async with ProxiedWorkload(cluster.proxy_conninfo(), writers=4, clock=clock) as clients:
            await clients.create_tables()
            clients.start()
            busy = FailureScenario("switchover", switchover_past_a_busy_proxy)
            result = await run_scenario(busy, ScenarioStage(cluster, clients, clock, print))
        log = (cluster.directory / result.before / "agent.log").read_text()
    assert result.errors == ClientErrorSummary(0, 0, 0, ()), clients.faults
    assert "have not confirmed" not in log
