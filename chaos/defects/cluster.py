"""The cluster that defects are caused on, and the ways to harm it."""

import asyncio
import os
import shutil
import signal
import subprocess
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psycopg

from chaos.disks import FILLER
from chaos.lab import ChaosLab
from flightmode.config.derived.derived_values import contacts_of, locations_of
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import WITNESS
from flightmode.demo.lab.run_commands import run_in_thread
from flightmode.errors import FlightmodeError
from flightmode.operations.clients.api import ClusterClient, fetch_freshest_status
from flightmode.pki import CertificateAuthority, client_context

_PORTS = "udp dport 8009 drop\ntcp dport 8009 drop"


@dataclass
class Ward:
    """One cluster, with its primary and standby as they were when the last defect began."""

    cluster: DemoCluster
    lab: ChaosLab
    primary: str = ""
    standby: str = ""
    witness: str = WITNESS
    tasks: list[asyncio.Task[None]] = field(default_factory=list)
    clients: list[psycopg.AsyncConnection[Any]] = field(default_factory=list)

    async def status(self) -> dict[str, Any] | None:
        """What `flightmode status --json` prints; None: no node answers."""
        tls = client_context(self.cluster.directory / "operator", "client")
        async with ClusterClient(contacts_of(self.cluster.config), tls) as nodes:
            try:
                return (await fetch_freshest_status(nodes)).body
            except FlightmodeError:
                return None

    async def ask(self, path: str, body: dict[str, object] | None = None) -> None:
        """One of the API's verbs, as the operator."""
        tls = client_context(self.cluster.directory / "operator", "client")
        async with ClusterClient(contacts_of(self.cluster.config), tls) as nodes:
            await nodes.post(path, body)

    # ---------------------------------------------------------------- programs

    def signal(self, node: str, what: str, number: signal.Signals) -> None:
        """To the node's `agent`, `fence` or `etcd`."""
        with suppress(ProcessLookupError):
            os.kill(self.cluster.find_process(node, what).pid, number)

    async def kill(self, node: str, what: str) -> None:
        self.signal(node, what, signal.SIGKILL)
        await self.cluster.find_process(node, what).wait()

    async def crash_loop(self, node: str) -> None:
        """Its etcd is started again and again, and dies each time."""

        async def goes_round() -> None:
            while True:
                await self.kill(node, "etcd")
                await asyncio.sleep(3.0)
                await self.cluster.start_etcd(node)
                await asyncio.sleep(1.0)

        self.tasks.append(asyncio.create_task(goes_round()))

    async def end_tasks(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        self.tasks.clear()

    async def restart_agent(self, node: str) -> None:
        """Restart the agent, so that it reads its files again."""
        self.signal(node, "agent", signal.SIGTERM)
        with suppress(TimeoutError):
            await asyncio.wait_for(self.cluster.find_process(node, "agent").wait(), 10.0)
        await self.kill(node, "agent")
        await self.cluster.start_agent(node)

    # ---------------------------------------------------------------- databases

    async def sql(self, node: str, *statements: str) -> None:
        await self.cluster.run_sql_as_superuser(node, *statements)

    def data(self, node: str) -> Path:
        return locations_of(self.cluster.config, node).data_dir

    async def connect(self, node: str, count: int) -> None:
        """How many clients, each of which has just asked something."""
        for _ in range(count):
            link = await psycopg.AsyncConnection.connect(self.cluster.conninfo(node))
            self.clients.append(link)

    async def keep_asking(self) -> None:
        async def ask() -> None:
            while True:
                for link in self.clients:
                    await link.execute("SELECT 1")
                    await link.rollback()
                await asyncio.sleep(5.0)

        self.tasks.append(asyncio.create_task(ask()))

    async def disconnect(self) -> None:
        await self.end_tasks()
        for link in self.clients:
            await link.close()
        self.clients.clear()

    # ---------------------------------------------------------------- files and machines

    async def certify(self, node: str, days: int) -> None:
        """Another certificate for the node, from the cluster's own authority."""
        authority = CertificateAuthority.load(self.cluster.directory / "ca")
        host = self.cluster.config.nodes[node].host
        place = locations_of(self.cluster.config, node).tls_dir
        owner = place.stat()
        authority.issue_node(node, [host], days).save(place, "node")
        for path in place.iterdir():
            os.chown(path, owner.st_uid, owner.st_gid)
        await self.restart_agent(node)

    async def firewall(self, node: str, *, closed: bool) -> None:
        """Heartbeats do not come in."""
        enter = [*self.lab.command_prefix(node), "nft"]
        if not closed:
            await run_in_thread([*enter, "delete", "table", "inet", "defect"])
            return
        chain = f"chain in {{ type filter hook input priority 0;\n{_PORTS}\n}}"
        argv, rules = [*enter, "-f", "-"], f"table inet defect {{\n{chain}\n}}\n"
        await asyncio.to_thread(subprocess.run, argv, input=rules, text=True, check=True)

    def fill(self, node: str, free: float) -> None:
        """Leave that part of the node's disk."""
        home = self.cluster.directory / node
        usage = shutil.disk_usage(home)
        with (home / FILLER).open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, int(usage.free - free * usage.total))
