"""The last test of `./dev test`: one real cluster fails over three times, and restores a table.

Clients write through the proxy all the while. The test asserts outcomes and no times.
"""

import pytest

from flightmode.agent.clock import SystemClock
from flightmode.demo.cluster.api_client import wait_until_healthy
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, DATABASES, NODES
from flightmode.demo.failure_scenarios import KILL, POWER, SWITCHOVER, ScenarioStage, run_scenario
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.demo.load.lost_commit_check import check_ledger
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from flightmode.demo.restore_dropped_table import ROWS, drop_and_restore
from flightmode.demo.undo_wrong_update import update_and_undo
from tests.integration.end_to_end_setup import PATIENT
from tests.integration.live_cluster import BIN
from tests.integration.server_dirs import with_logs

pytestmark = [pytest.mark.integration, pytest.mark.alone, pytest.mark.timeout(600)]


async def test_a_cluster_survives_three_failures_and_restores_a_table() -> None:
    clock = SystemClock()
    async with (
        with_logs(LoopbackLab((*NODES, APP))) as lab,
        DemoCluster(lab, BIN, backups=True, timing=PATIENT) as cluster,
    ):
        await cluster.start()
        await cluster.make_database()
        # The APIs load last and with low priority, and the switchover allows one only 5 s.
        for node in DATABASES:
            await wait_until_healthy(cluster, node)
        async with ProxiedWorkload(cluster.proxy_conninfo(), writers=4, clock=clock) as clients:
            await clients.create_tables()
            clients.start()
            for failure in (SWITCHOVER, KILL, POWER):
                result = await run_scenario(failure, ScenarioStage(cluster, clients, clock, print))
                assert result.after != result.before
                assert result.acknowledged > 0
                assert result.errors is not None
                assert result.errors.is_every_outcome_known, clients.faults
                assert result.errors.is_failure_hidden or failure is not SWITCHOVER, clients.faults
            restored = await drop_and_restore(cluster, clock)
            written = len(clients.history)
            undone = await update_and_undo(cluster, clock)
            assert len(clients.history) > written
            await clients.stop()
            rows, imbalance = await clients.read_ledger_rows(), await clients.read_imbalance()
    assert restored.rows == ROWS
    assert undone.rows > 0
    verdict = check_ledger(clients.history, rows, imbalance=imbalance)
    assert verdict.is_consistent, verdict
