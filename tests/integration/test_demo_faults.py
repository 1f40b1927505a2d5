"""The faults of drills on a real cluster in a lab, ordered as a steward orders them."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.names import NODES, WITNESS
from flightmode.demo.lab.kill import alive, bearing
from flightmode.demo.lab.loopback import LoopbackLab
from flightmode.demo.lab.namespaces import NamespaceLab
from flightmode.demo.lab.port import Lab
from flightmode.demo.lab.run_record import MARK, record_in
from flightmode.demo.run import newest_postgres
from flightmode.errors import FaultRefused
from flightmode.model.fault import LONGEST_S, Fault, FaultOrder
from flightmode.parts.drills.fault.client import RunnerClient
from tests.integration.live_cluster import needs_servers
from tests.wait import until

MISSING = NamespaceLab.missing()

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(400), needs_servers]


@asynccontextmanager
async def running(lab: Lab) -> AsyncIterator[DemoCluster]:
    async with lab, DemoCluster(lab, newest_postgres(), drills=True) as cluster:
        mark = f"{MARK}={record_in(lab.scratch).run_id}/"
        await cluster.start()
        assert bearing(f"{mark}fault-runner")
        yield cluster
    assert not bearing(mark)


async def fails_over(cluster: DemoCluster, fault: Fault) -> None:
    """Make the fault on the leader, see the other node take over, and end the fault early."""
    before = await cluster.until(lambda seen: seen.whole, "a healthy cluster", 120)
    leader = before.state.leader
    runner, postmaster = RunnerClient(cluster.fault_socket(leader)), cluster.postmaster(leader)
    assert await runner.make(FaultOrder(fault, fault, LONGEST_S))
    await cluster.until(lambda seen: seen.state.leader != leader, f"a failover after {fault}")
    await runner.end(fault)
    await cluster.until(lambda seen: seen.whole, f"the way back after {fault}", 120)
    assert not alive(postmaster)


@pytest.mark.hosts
@pytest.mark.skipif(MISSING is not None, reason=str(MISSING))
async def test_each_fault_of_the_leader_causes_a_failover_and_the_node_comes_back() -> None:
    async with running(NamespaceLab(NODES)) as cluster:
        for fault in (Fault.HOST, Fault.LINK, Fault.PRIMARY):
            await fails_over(cluster, fault)


async def test_on_loopback_a_link_is_refused_by_name_and_a_witness_comes_back_in_time() -> None:
    async with running(LoopbackLab(NODES)) as cluster:
        runner = RunnerClient(cluster.fault_socket(WITNESS))
        with pytest.raises(FaultRefused, match="can't make the fault `link`: it needs root"):
            await runner.make(FaultOrder(Fault.LINK, "one", 5))
        programs = [cluster.process(WITNESS, each) for each in ("etcd", "agent", "steward")]
        assert await runner.make(FaultOrder(Fault.WITNESS, "two", 10))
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
