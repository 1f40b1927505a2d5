"""Restarts dead processes, as systemd would.  For example, etcd exits on a full disk."""

from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, DATABASES, NODES


async def start_what_died(cluster: DemoCluster) -> None:
    for name in NODES:
        if cluster.find_process(name, "etcd").returncode is not None:
            await cluster.start_etcd(name)
        if cluster.find_process(name, "wal").returncode is not None:
            await cluster.start_wal(name)
        if name in DATABASES and cluster.find_process(name, "fence").returncode is not None:
            await cluster.start_fence(name)
        if cluster.find_process(name, "agent").returncode is not None:
            await cluster.start_agent(name)
    if cluster.find_process(APP, "proxy").returncode is not None:
        await cluster.start_proxy()
