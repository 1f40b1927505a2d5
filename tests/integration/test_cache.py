"""Real Redis, Sentinel and HAProxy in network namespaces, on the files that `provision` writes."""

import asyncio
import sys
import time
from collections.abc import AsyncIterator
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import pairwise
from pathlib import Path

import pytest
import redis.asyncio as redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from flightmode.config import parse_config
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.model.app import cache as names
from flightmode.model.app.cache import CacheObservation
from flightmode.operations.credentials.new_authority import forget_old_authorities
from flightmode.parts.cache.local_node import LocalCacheNode
from flightmode.parts.cache.provision.credentials import (
    account_password,
    cache_url,
    issue_cache_certificates,
    read_cache_credentials,
)
from flightmode.parts.cache.provision.units import RULES
from flightmode.parts.cache.redis_admin_client import CacheAdminClient
from flightmode.pki import BEFORE, CertificateAuthority, write_private, write_public
from flightmode.provision.desired.desired_state import HostBundle
from flightmode.provision.desired_with_parts import build_desired_host
from tests.wait import until

pytestmark = [pytest.mark.slow, pytest.mark.hosts, pytest.mark.timeout(300)]

NODES = ("ams", "fra", "wit")
# Passes the application's connections from a socket file to the local address of its machine.
RELAY = """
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
        for each in ("etc/tls", "var", "run", "run-proxy"):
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
            await self.proxy(name)

    async def proxy(self, name: str) -> None:
        await self.spawn(name, "haproxy", "-f", self.path(name, f"{names.DIRECTORY}/proxy.cfg"))
        await self.spawn(name, sys.executable, "-c", RELAY, f"{self.lab.scratch_dir}/{name}.sock")

    async def reload_proxy(self, name: str) -> int:
        rooms = (self.path(name, each) for each in (names.DIRECTORY, names.PROXY_RUN_DIR))
        module = "flightmode.daemon.cache_proxy"
        return await (await self.spawn(name, sys.executable, "-m", module, *rooms)).wait()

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
            if name != "wit" and not but:
                assert await self.reload_proxy(name) == 0
            for each in ("ams", "fra"):
                await until(partial(self.count_votes, each), "all Sentinels count", equals=3)

    async def count_votes(self, name: str) -> int:
        """Count the Sentinels that have passed the last check of that machine's proxy."""
        admin = self.path(name, f"{names.PROXY_RUN_DIR}/{names.PROXY_ADMIN}")
        reader, writer = await asyncio.open_unix_connection(admin)
        with closing(writer):
            writer.write(b"show stat -1 4 -1\n")
            rows = (await reader.read()).decode().splitlines()
        return sum(each.startswith("named_ams,") and ",UP," in each for each in rows)

    def second_proxy(self, name: str, port: int) -> str:
        """Write the proxy's file with another port and socket, and return its path."""
        first = Path(self.path(name, f"{names.DIRECTORY}/proxy.cfg"))
        text = first.read_text().replace(":6379", f":{port}").replace("votes.sock", "second.sock")
        first.with_name("second.cfg").write_text(text)
        return str(first.with_name("second.cfg"))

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


@dataclass
class Writer:
    """An application that writes all the time, and has no time-out of its own."""

    cache: redis.Redis
    key: str
    acknowledged: list[tuple[float, int]] = field(default_factory=list)
    """When each write was acknowledged, and its number."""
    refused: int = 0

    async def run(self) -> None:
        for number in range(10**9):
            try:
                await self.cache.sadd(self.key, number)
                self.acknowledged.append((time.monotonic(), number))
            except redis.ConnectionError:
                await asyncio.sleep(0.03)
            except redis.ReadOnlyError:
                # The old primary can be back as a replica before the proxy's next check.
                self.refused += 1
            await asyncio.sleep(0.02)

    async def writes(self) -> float:
        """Wait for a write, and return its time."""
        count = len(self.acknowledged)
        await until(lambda: len(self.acknowledged) > count + 1, f"{self.key} writes")
        return self.acknowledged[count + 1][0]

    async def lost(self, since_s: float) -> set[int]:
        numbers = {number for at_s, number in self.acknowledged if at_s > since_s}
        return numbers - {int(each) for each in await self.cache.smembers(self.key)}

    def longest_gap_s(self, since_s: float) -> float:
        times = [since_s, *(at_s for at_s, _ in self.acknowledged if at_s > since_s)]
        return max(later - at_s for at_s, later in pairwise(times))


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


@pytest.fixture
async def writers(machines: Machines) -> AsyncIterator[dict[str, Writer]]:
    made = {name: Writer(machines.application(name), name) for name in ("ams", "fra")}
    tasks = [asyncio.create_task(each.run()) for each in made.values()]
    for each in made.values():
        await each.writes()
    yield made
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    for each in made.values():
        await each.cache.aclose()
    assert [task.exception() for task in tasks if not task.cancelled()] == []


async def wait_for_replica(machines: Machines, machine: str) -> None:
    async with machines.application(machine) as cache:
        await cache.set("mark", 1)
        await until(lambda: cache.wait(1, 1000), "the replica has all writes", equals=1)


async def test_the_primary_loses_power_and_returns_and_takes_no_write(
    machines: Machines, writers: dict[str, Writer], capsys: pytest.CaptureFixture[str]
) -> None:
    # After a full copy, Redis may send its replica nothing for a second.
    await wait_for_replica(machines, "fra")
    await machines.lab.power_off("ams")
    lost_s = time.monotonic()
    await writers["fra"].writes()
    await machines.lab.power_on("ams")
    await machines.boot("ams")
    await machines.is_whole("fra")
    await writers["ams"].writes()
    # A write to the old primary would be missing on the new one.
    assert [await each.lost(lost_s) for each in writers.values()] == [set(), set()]
    without_s = writers["fra"].longest_gap_s(lost_s)

    # A planned stop loses nothing.
    stopped_s = time.monotonic()
    assert await (await machines.verb("fra", "hand-over")).wait() == 0
    machines.servers["fra"].terminate()
    await machines.servers["fra"].wait()
    machines.servers["fra"] = await machines.verb("fra", "server")
    await machines.is_whole("ams")
    assert [await each.lost(lost_s) for each in writers.values()] == [set(), set()]
    planned_s = writers["fra"].longest_gap_s(stopped_s)

    # The primary is back before the Sentinels miss it, and has lost its disk.
    machines.servers["ams"].kill()
    await machines.servers["ams"].wait()
    data = Path(machines.path("ams", names.STATE_DIR), "redis-server")
    await asyncio.to_thread(data.rename, data.with_name("lost"))
    await machines.verb("ams", "server")
    await machines.is_whole("fra")
    await writers["fra"].writes()
    assert await writers["fra"].cache.sismember("fra", writers["fra"].acknowledged[0][1])
    with capsys.disabled():
        print(f"\nwithout a cache: {without_s:.1f} s after a power loss, {planned_s:.1f} s planned")
        print(f"writes that a replica refused: {sum(each.refused for each in writers.values())}")


async def test_a_planned_stop_waits_for_a_replica_that_lags(machines: Machines, writers: dict[str, Writer]) -> None:
    stall = f"""table ip stall {{
        set primary {{ type ipv4_addr; timeout 2500ms; elements = {{ {machines.host["ams"]} }}; }}
        chain input {{ type filter hook input priority -1; ip saddr @primary tcp sport 6380 drop; }}
    }}"""
    assert await (await machines.spawn("fra", "nft", stall)).wait() == 0
    await writers["ams"].writes()
    assert await machines.client().read_offset(machines.host["fra"], follows="") is None
    assert await (await machines.verb("ams", "hand-over")).wait() == 0
    machines.servers["ams"].terminate()
    await machines.servers["ams"].wait()
    await writers["ams"].writes()
    assert await writers["ams"].lost(0) == set()


async def test_a_restart_of_the_primary_is_refused_until_its_replica_has_every_write(
    machines: Machines, writers: dict[str, Writer]
) -> None:
    # These machines have no systemd.  This test stops the server when `systemctl` was called.
    systemctl, called = machines.home / "systemctl", machines.home / "called"
    systemctl.write_text(f"#!/bin/sh\ntouch {called}\n")
    systemctl.chmod(0o700)
    restart = ("env", f"PATH={machines.home}:/usr/bin", sys.executable, "-m", "flightmode.daemon.cache")
    restart += ("restart-server", machines.path("ams", names.DIRECTORY))

    await machines.lab.isolate_host("fra")
    assert await (await machines.spawn("ams", *restart)).wait() == 1
    assert "primary was not stopped" in (machines.home / "ams.log").read_text()
    assert not called.exists()
    await writers["ams"].writes()

    await machines.lab.reconnect_host("fra")
    await wait_for_replica(machines, "ams")
    restarting = await machines.spawn("ams", *restart)
    await until(called.exists, "the restart begins")
    assert (await machines.client().observe_all()).primary == machines.host["fra"]
    machines.servers["ams"].terminate()
    await machines.servers["ams"].wait()
    await machines.verb("ams", "server")
    assert await restarting.wait() == 0
    await machines.is_whole("fra")
    await writers["ams"].writes()
    assert await writers["ams"].lost(0) == set()


async def test_a_primary_that_is_cut_off_with_its_application_loses_its_clients(
    machines: Machines, writers: dict[str, Writer], capsys: pytest.CaptureFixture[str]
) -> None:
    await accounts_have_only_their_rights(machines)
    await machines.lab.isolate_host("ams")
    cut_s = time.monotonic()
    taken_over_s = await writers["fra"].writes()
    last_s = writers["ams"].acknowledged[-1][0]
    assert last_s < taken_over_s

    # Nor does a proxy that has just started believe in the old primary.
    await machines.spawn("ams", "haproxy", "-f", machines.second_proxy("ams", 6378))
    first = "until said=$(redis-cli -p 6378 ping 2>&1); ! echo $said | grep -q refused; do :; done"
    knock = await machines.spawn("ams", "sh", "-c", f"{first}; ! echo $said | grep NOAUTH")
    assert await knock.wait() == 0

    await machines.lab.reconnect_host("ams")
    await machines.is_whole("fra")
    await writers["ams"].writes()
    assert [await each.lost(taken_over_s) for each in writers.values()] == [set(), set()]
    with capsys.disabled():
        print(f"\nthe old primary took writes for {last_s - cut_s:.1f} s after the cut")


async def test_new_authorities_and_passwords_close_no_connection(machines: Machines) -> None:
    home, stolen = machines.home, machines.client(names.NODE)
    before = {name: machines.application(name) for name in ("ams", "fra")}
    for each in before.values():
        await until(each.ping, "the proxy serves", not_yet=redis.ConnectionError)
    connections = [await each.client_id() for each in before.values()]

    for folder in (home / "ca", home / "ca/apps"):
        write_public(folder / BEFORE, (folder / "ca.crt").read_text())
        CertificateAuthority.create(f"new {folder.name}").save(folder)
    write_private(home / "secrets/cache.both", f"{(home / 'secrets/cache').read_text()}new")
    issue_cache_certificates(machines.config, home)
    await machines.renew_in_turn(but="peer.pem")
    write_private(home / "secrets/cache", "new")
    for name in before:
        files = read_cache_credentials(machines.config, home, name)
        path = Path(machines.path(name, f"{names.DIRECTORY}/tls/peer.pem"))
        write_private(path, files["tls/peer.pem"])
        assert await machines.reload_proxy(name) == 0
    await machines.renew_in_turn()
    forget_old_authorities(home)
    write_private(home / "secrets/cache.both", "")
    await machines.renew_in_turn()

    assert [await each.client_id() for each in before.values()] == connections
    client = machines.client(names.NODE)
    port = client.cache.server_port
    stolen.tls.load_verify_locations(home / "ca/apps/ca.crt")
    for name, old in before.items():
        await old.aclose()
        with pytest.raises(redis.AuthenticationError):
            await old.ping()
        async with machines.application(name) as new:
            assert await new.set(name, 1)
        with pytest.raises(OSError):  # noqa: PT011
            await replace(client, tls=stolen.tls).send_commands(machines.host[name], port, "PING")
    # The replica, the Sentinels and the evictor can log in again.
    kills = (f"CLIENT KILL TYPE {each}" for each in ("normal", "replica"))
    await client.send_commands(machines.host["ams"], port, *kills)

    async def has_everybody() -> bool:
        (said,) = await client.send_commands(machines.host["ams"], port, "CLIENT LIST")
        return all(each in said for each in ("flags=S", "cmd=eval", "user=sentinel"))

    await until(has_everybody, "all are back")
    await asyncio.to_thread(path.touch)
    write_private(Path(machines.path("fra", f"{names.DIRECTORY}/{names.EVICTION}")), "other")
    assert await (await machines.verb("fra", "reload-server")).wait() == 1
    assert await machines.reload_proxy("fra") == 1


async def accounts_have_only_their_rights(machines: Machines) -> None:
    host, cache = machines.host["ams"], machines.client().cache
    secret = account_password(machines.home, names.APP)
    application = CacheAdminClient(cache, machines.client().tls, secret, names.APP)
    await application.send_commands(host, cache.server_port, "PUBLISH news 1", "PUBLISH _news 1")
    for client, port, command in (
        (application, cache.server_port, "REPLICAOF NO ONE"),
        (application, cache.server_port, "PUBLISH __sentinel__:hello x"),
        (machines.client(names.STEERER), cache.server_port, "SMEMBERS ams"),
        (machines.client(), cache.server_port, "SMEMBERS ams"),
        (machines.client(), cache.sentinel_port, "SENTINEL FAILOVER cache"),
    ):
        with pytest.raises(ConnectionError, match="NOPERM"):
            await client.send_commands(host, port, command)
