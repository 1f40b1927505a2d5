"""The cluster on loopback for those cases of `overload.py` that need a database."""

import asyncio
import itertools
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractContextManager, asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

import psycopg
import tomlkit
from psycopg.conninfo import conninfo_to_dict

from bench.web.overload_sites import Site
from bench.web.web_cluster import POSTGRES
from chaos.entries import DOMAIN, Entries, loopback_site, real_entries
from flightmode.config.derived.derive_entry_site import site_of
from flightmode.config.derived.derived_values import api_url
from flightmode.demo.cluster.cluster import DemoCluster, DemoClusterState
from flightmode.demo.cluster.host_names import APP, DATABASES, NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.model.web.entry import EntrySite
from flightmode.pki import CertificateAuthority

_PARAMETERS: Final = {"max_connections": "500"}
"""Each site has its own database, and so its own pool in the proxy."""


@dataclass(slots=True)
class OverloadCluster:
    cluster: DemoCluster
    _database_numbers: Iterator[int] = field(default_factory=itertools.count)

    async def create_database(self) -> dict[str, str]:
        """Create a site's database, and return the variables that lead to it through the proxy."""
        name = f"shop{next(self._database_numbers)}"
        await self.cluster.run_sql_as_superuser(await self.wait_until_healthy(), f"CREATE DATABASE {name} OWNER app")
        async with await psycopg.AsyncConnection.connect(self.cluster.proxy_conninfo(), dbname=name) as connection:
            await connection.execute("CREATE TABLE products AS SELECT id, 'hat' AS name FROM generate_series(0, 99) id")
        proxy = conninfo_to_dict(self.cluster.proxy_conninfo())
        return {f"PG{key.upper()}": str(proxy[key]) for key in ("host", "port", "user", "password")} | {
            "PGDATABASE": name
        }

    def open_entries(self, room: Path, wanted: EntrySite) -> AbstractContextManager[Entries]:
        """Prepare the cluster's own entries, which report to the nodes and so can be drained."""
        site = site_of(self.cluster.config)
        assert site is not None
        return real_entries(
            room,
            replace(site, has_scheduler=wanted.has_scheduler, app_threads=wanted.app_threads),
            nodes=[api_url(self.cluster.config, name) for name in NODES],
            cluster=CertificateAuthority.load(self.cluster.directory / "ca"),
            apps=CertificateAuthority.load(self.cluster.directory / "ca" / "apps"),
            start=False,
        )

    async def wait_until_healthy(self) -> str:
        """Return the leader."""
        return (await self.cluster.wait_until(lambda now: now.is_healthy, "a healthy cluster")).state.leader

    async def fail_over(self, *, is_crash: bool) -> None:
        """Kill the primary or switch over.  Return as soon as a query passes the proxy again."""
        old_pid = self.cluster.postmaster_pid(await self.wait_until_healthy())
        if is_crash:
            os.kill(old_pid, signal.SIGKILL)
        else:
            await self._run_command("switchover", "--yes")

        def has_new_primary(now: DemoClusterState) -> bool:
            # After several crashes in a row, the primary may restart in place, in the same term.
            leader = now.members.get(now.state.leader)
            is_new = self.cluster.find_postmaster_pid(now.state.leader) not in (None, old_pid)
            return is_new and leader is not None and leader.admits_clients

        await self.cluster.wait_until(has_new_primary, "a new primary")
        async with await psycopg.AsyncConnection.connect(self.cluster.proxy_conninfo()) as connection:
            await connection.execute("SELECT count(*) FROM pg_class")

    async def replace_application(self, site: Site, name: str) -> None:
        """Do what an entry sees of a deploy on one machine."""
        await self._run_command("drain", name, "--app-only")
        await asyncio.to_thread(site.stop_application, site.entries[name])
        await asyncio.to_thread(site.start_application, site.entries[name])
        await self._run_command("undrain", name)

    async def _run_command(self, *words: str) -> None:
        """Run `flightmode …`.  Raises RuntimeError if it fails."""
        argv = [sys.executable, "-m", "flightmode.cli.main", *words]
        argv += ["--config", str(self.cluster.write_operator_toml())]
        done = await asyncio.to_thread(subprocess.run, argv, capture_output=True, text=True, timeout=180)
        if done.returncode != 0:
            raise RuntimeError(f"flightmode {' '.join(words)}:\n{done.stdout}{done.stderr}")


@asynccontextmanager
async def overload_cluster() -> AsyncIterator[OverloadCluster]:
    ports = {key: getattr(loopback_site(1), key) for key in ("port", "http_port", "https_port", "peer_port")}
    entry = {"domains": [DOMAIN], "machines": list(DATABASES), "certificate": "own", **ports}
    async with (
        LoopbackLab((*NODES, APP)) as lab,
        DemoCluster(lab, POSTGRES, parameters=_PARAMETERS, more=tomlkit.dumps({"entry": entry})) as cluster,
    ):
        await cluster.start()
        for name in NODES:
            await cluster.start_steward(name)
        await cluster.make_database()
        yield OverloadCluster(cluster)
