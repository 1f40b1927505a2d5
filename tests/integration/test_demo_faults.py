"""The faults of drills on a real cluster in a lab, ordered as a steward orders them."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import NODES, WITNESS
from flightmode.demo.lab.cleanup_record import MARK, record_for_directory
from flightmode.demo.lab.kill_processes import find_marked_pids, is_alive
from flightmode.demo.lab.lab_interface import Lab
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.demo.run import newest_postgres_bin_dir
from flightmode.errors import FaultRefused
from flightmode.model.drills.drill_fault import LONGEST_S, DrillFaultKind, FaultOrder
from flightmode.parts.drills.fault.runner_client import FaultRunnerClient
from tests.integration.live_cluster import needs_servers
from tests.wait import until

MISSING = NamespaceLab.unavailable_reason()

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(400), needs_servers]


@asynccontextmanager
async def running(lab: Lab) -> AsyncIterator[DemoCluster]:
    async with lab, DemoCluster(lab, newest_postgres_bin_dir(), drills=True) as cluster:
        mark = f"{MARK}={record_for_directory(lab.scratch_dir).run_id}/"
        await cluster.start()
        assert find_marked_pids(f"{mark}fault-runner")
        yield cluster
    assert not find_marked_pids(mark)


async def fails_over(cluster: DemoCluster, fault: DrillFaultKind) -> None:
    """Make the fault on the leader, see the other node take over, and end the fault early."""
    before = await cluster.wait_until(lambda seen: seen.is_healthy, "a healthy cluster", 120)
    leader = before.state.leader
    runner, postmaster = (
        FaultRunnerClient(cluster.fault_socket(leader)),
        cluster.postmaster_pid(leader),
    )
    assert await runner.inject_fault(FaultOrder(fault, fault, LONGEST_S))
    await cluster.wait_until(lambda seen: seen.state.leader != leader, f"a failover after {fault}")
    await runner.end_fault(fault)
    await cluster.wait_until(lambda seen: seen.is_healthy, f"the way back after {fault}", 120)
    assert not is_alive(postmaster)


@pytest.mark.hosts
@pytest.mark.skipif(MISSING is not None, reason=str(MISSING))
async def test_each_fault_of_the_leader_causes_a_failover_and_the_node_comes_back() -> None:
    async with running(NamespaceLab(NODES)) as cluster:
        for fault in (DrillFaultKind.HOST, DrillFaultKind.LINK, DrillFaultKind.PRIMARY):
            await fails_over(cluster, fault)


async def test_on_loopback_a_link_is_refused_by_name_and_a_witness_comes_back_in_time() -> None:
    async with running(LoopbackLab(NODES)) as cluster:
        runner = FaultRunnerClient(cluster.fault_socket(WITNESS))
        with pytest.raises(FaultRefused, match="can't make the fault `link`: it needs root"):
            await runner.inject_fault(FaultOrder(DrillFaultKind.LINK, "one", 5))
        programs = [cluster.find_process(WITNESS, each) for each in ("etcd", "agent", "steward")]
        assert await runner.inject_fault(FaultOrder(DrillFaultKind.WITNESS, "two", 10))
        assert await asyncio.gather(*(each.wait() for each in programs)) == [-9, -9, -9]
        node = cluster.config.nodes[WITNESS]
        for port in (node.etcd_client_port, node.api_port):
            await until(
                lambda port=port: socket.create_connection((node.host, port), 5).close(),
                f"the witness listens on {port} again",
                120,
                equals=None,
                not_yet=(OSError,),
            )
