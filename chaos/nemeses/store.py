"""Faults of etcd: a member loses its data for good, all members die, or writes are refused."""

import asyncio
import shutil
import signal
import time
from contextlib import suppress

import aiohttp

from chaos.nemeses.nemesis import ALL, ANY, Nemesis, Scene, nothing
from flightmode.config import etcd_endpoints
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import NODES
from flightmode.demo.lab.kill_processes import send_signal
from flightmode.errors import FlightmodeError, StoreError
from flightmode.pki import client_context
from flightmode.provision.rollout.reconcile_etcd_members import add_member

_REJOIN_S = 30.0


async def _lose_data(scene: Scene) -> str:
    process = scene.cluster.find_process(scene.node, "etcd")
    if process.returncode is None:
        send_signal(process.pid, signal.SIGKILL)
        await process.wait()
    await asyncio.to_thread(shutil.rmtree, scene.cluster.directory / scene.node / "etcd")
    scene.memory["lost"] = True
    return ""


async def _rejoin(scene: Scene) -> None:
    """Remove the member from etcd and add it again, empty, as `flightmode node replace` does."""
    if not scene.memory.pop("lost", False):
        return
    scene.cluster.recreate_directory(scene.node, "etcd")
    scene.lab.environment[scene.node]["ETCD_INITIAL_CLUSTER_STATE"] = "existing"
    until_s = time.monotonic() + _REJOIN_S
    while True:
        try:
            await add_member(scene.cluster.etcd_members, scene.cluster.config, scene.node)
        except FlightmodeError:
            if time.monotonic() > until_s:
                raise
            await asyncio.sleep(0.2)
        else:
            return


async def _kill_all(scene: Scene) -> str:
    processes = [scene.cluster.find_process(name, "etcd") for name in NODES]
    for process in processes:
        if process.returncode is None:
            send_signal(process.pid, signal.SIGKILL)
    return ""


async def raise_alarm(cluster: DemoCluster) -> None:
    """Raise the quota alarm of a full member.  etcd then answers reads and refuses writes."""
    tls = client_context(cluster.directory / "operator", "client")
    url = f"{etcd_endpoints(cluster.config)[0]}/v3/maintenance"
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=tls)) as session:
        async with session.post(f"{url}/status", json={}) as answer:
            member = (await answer.json())["header"]["member_id"]
        order = {"action": "ACTIVATE", "memberID": member, "alarm": "NOSPACE"}
        async with session.post(f"{url}/alarm", json=order) as answer:
            answer.raise_for_status()


async def _fill(scene: Scene) -> str:
    try:
        await raise_alarm(scene.cluster)
    except (aiohttp.ClientError, TimeoutError, KeyError) as error:
        # Another fault may have come before it.
        return f"not done: {type(error).__name__}"
    return ""


async def _reopen(scene: Scene) -> None:
    """Clear the alarm.  The primary's agent would also do that at its next check."""
    with suppress(StoreError):
        for member in await scene.cluster.etcd_members.list_quota_alarms():
            await scene.cluster.etcd_members.clear_quota_alarm(member)


NEMESES = (
    Nemesis("etcd-data", ANY, _lose_data, _rejoin, ANY),
    Nemesis("etcd-all", (ALL,), _kill_all, nothing, (ALL,)),
    Nemesis("etcd-full", (ALL,), _fill, _reopen, (ALL,)),
)
