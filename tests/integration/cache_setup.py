"""The setup that `test_cache.py` shares with other tests."""

import asyncio
import json
import shutil
import sys
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import redis.asyncio as redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from flightmode.config import parse_config
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.model.app import cache as names
from flightmode.model.app.cache import CacheObservation
from flightmode.parts.cache.local_node import LocalCacheNode
from flightmode.parts.cache.provision.credentials import (
    cache_url,
    read_cache_credentials,
)
from flightmode.parts.cache.provision.units import RULES
from flightmode.parts.cache.redis_admin_client import CacheAdminClient
from flightmode.pki import CertificateAuthority
from flightmode.provision.desired.desired_state import HostBundle
from flightmode.provision.desired_with_parts import build_desired_host
from tests.integration.cache_server import RELAY
from tests.wait import until

NODES = ("ams", "fra", "wit")
# Passes the application's connections from a socket file to the local address of its machine.
FORWARDER = """
import asyncio, contextlib, sys
async def copy(reader, writer):
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)
async def relay(reader, writer):
    with contextlib.closing(writer), contextlib.suppress(OSError):
        back, there = await asyncio.open_connection("127.0.0.1", 6379)
        await asyncio.gather(copy(reader, there), copy(back, writer))
async def main():
    await (await asyncio.start_unix_server(relay, sys.argv[1])).serve_forever()
asyncio.run(main())
"""


class Machines:
    """Three nodes.  The application runs on both database nodes."""

    def __init__(self, lab: NamespaceLab, home: Path) -> None:
        self.lab, self.home = lab, home
        self.host = {name: lab.hosts[name].address for name in NODES}
        nodes = "".join(f'[nodes.{name}]\nhost = "{self.host[name]}"\n' for name in NODES)
        text = f'[cluster]\nname = "main"\n{nodes}kind = "witness"\n[cache]\nmemory_mb = 32\n'
        self.config = parse_config(text)
        CertificateAuthority.create("main").save(home / "ca")
        for name in NODES:
            self.install(name)
        self.servers: dict[str, asyncio.subprocess.Process] = {}
        self.sentinels: dict[str, asyncio.subprocess.Process] = {}

    def path(self, name: str, text: str) -> str:
        """Move the cache's directories into that machine's scratch directory."""
        for each in (names.DIRECTORY, names.STATE_DIR, names.RUN_DIR):
            text = text.replace(each, f"{self.lab.scratch_dir}/{name}/{each.split('/')[1]}")
        return text

    def install(self, name: str, but: str = "") -> None:
        """Write the files that have changed, except the one with the name `but`."""
        bundle = HostBundle({}, cache=read_cache_credentials(self.config, self.home, name))
        for each in ("etc/tls", "var", "run"):
            (self.lab.scratch_dir / name / each).mkdir(parents=True, exist_ok=True)
        for file in build_desired_host(self.config, name, bundle).files:
            if file.path.startswith(names.DIRECTORY):
                path, text = (
                    Path(self.path(name, file.path)),
                    self.path(name, file.content.decode()),
                )
                if path.name != but and not (path.exists() and path.read_text() == text):
                    path.write_text(text)

    async def spawn(self, name: str, *argv: str) -> asyncio.subprocess.Process:
        return await self.lab.spawn(name, argv, log=self.home / f"{name}.log")

    async def verb(self, name: str, verb: str) -> asyncio.subprocess.Process:
        directory = self.path(name, names.DIRECTORY)
        return await self.spawn(name, sys.executable, "-m", "flightmode.daemon.cache", verb, directory)

    async def boot(self, name: str) -> None:
        assert await (await self.spawn(name, "nft", "-f", self.path(name, RULES))).wait() == 0
        # This test looks from outside the nodes.
        mine = f"ip saddr {self.host[name].rpartition('.')[0]}.254 accept"
        rule = f"insert rule inet flightmode_cache input {mine}"
        assert await (await self.spawn(name, "nft", rule)).wait() == 0
        self.sentinels[name] = await self.verb(name, "sentinel")
        if name != "wit":
            self.servers[name] = await self.verb(name, "server")
            await self.start_relay(name)

    async def start_relay(self, name: str) -> None:
        await self.spawn(name, RELAY, self.path(name, names.DIRECTORY))
        await self.spawn(name, sys.executable, "-c", FORWARDER, f"{self.lab.scratch_dir}/{name}.sock")

    async def renew_in_turn(self, but: str = "") -> None:
        """Take the steps of `provision` for new secrets."""
        for name in reversed(NODES):
            self.install(name, but)
            if name != "wit":
                assert await (await self.verb(name, "reload-server")).wait() == 0
            self.sentinels[name].terminate()
            await self.sentinels[name].wait()
            self.sentinels[name] = await self.verb(name, "sentinel")
            await self.is_whole("ams")
            await until(partial(self.count_relays, name), "the relays ask the new Sentinel", equals=2)

    async def count_relays(self, name: str) -> int:
        """Count the relays that are connected to that node's Sentinel."""
        steerer = replace(
            LocalCacheNode(Path(self.path(name, names.DIRECTORY))).build_client(names.STEERER), account="default"
        )
        (clients,) = await steerer.send_commands(self.host[name], self.config.cache.sentinel_port, "CLIENT LIST")
        return clients.count(f"cmd=sentinel|get-master-addr-by-name user={names.WATCHER}")

    async def start_second_relay(self, name: str, port: int) -> None:
        """Start a relay with the files of ams on that machine."""
        directory = self.lab.scratch_dir / f"second-relay-{name}"
        await asyncio.to_thread(shutil.copytree, self.path("ams", names.DIRECTORY), directory)
        settings = directory / names.RELAY_SETTINGS
        settings.write_text(json.dumps(json.loads(settings.read_text()) | {"port": port}))
        await self.spawn(name, RELAY, str(directory))

    def application(self, name: str) -> redis.Redis:
        secret = redis.connection.parse_url(cache_url(self.config, self.home))["password"]
        return redis.Redis(
            unix_socket_path=f"{self.lab.scratch_dir}/{name}.sock",
            password=secret,
            socket_timeout=None,
            retry=Retry(NoBackoff(), 0),
        )

    def client(self, account: str = names.WATCHER) -> CacheAdminClient:
        return LocalCacheNode(Path(self.path("ams", names.DIRECTORY))).build_client(account)

    async def is_whole(self, primary: str) -> None:
        def holds(seen: CacheObservation) -> bool:
            names_it = [each.names for each in seen.sentinels] == [self.host[primary]] * 3
            return names_it and seen.primary == self.host[primary] and len(seen.replicas) == 1

        await until(self.client().observe_all, f"{primary} has a replica", holds=holds)


@pytest.fixture
async def machines(tmp_path: Path) -> AsyncIterator[Machines]:
    if (why := NamespaceLab.unavailable_reason()) is not None:
        pytest.skip(why)
    async with NamespaceLab(NODES) as lab:
        made = Machines(lab, tmp_path)
        for name in NODES:
            await made.boot(name)
        await made.is_whole("ams")
        yield made


async def wait_for_replica(machines: Machines, machine: str) -> None:
    async with machines.application(machine) as cache:
        await cache.set("mark", 1)
        await until(lambda: cache.wait(1, 1000), "the replica has all writes", equals=1)
