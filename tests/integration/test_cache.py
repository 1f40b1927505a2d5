"""Real Redis, Sentinel and relays in network namespaces, on the files that `provision` writes."""

import asyncio
import sys
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field, replace
from itertools import pairwise
from pathlib import Path

import pytest
import redis.asyncio as redis

from flightmode.model.app import cache as names
from flightmode.operations.credentials.new_authority import forget_old_authorities
from flightmode.parts.cache.provision.credentials import (
    account_password,
    issue_cache_certificates,
)
from flightmode.parts.cache.redis_admin_client import CacheAdminClient
from flightmode.pki import BEFORE, CertificateAuthority, write_private, write_public
from tests.integration.cache_setup import Machines, machines, wait_for_replica
from tests.wait import until

__all__ = ["machines"]

pytestmark = [pytest.mark.slow, pytest.mark.hosts, pytest.mark.timeout(300)]


@dataclass
class Writer:
    """An application that queues tasks all the time, and has no time-out of its own."""

    cache: redis.Redis
    key: str
    acknowledged: list[tuple[float, int]] = field(default_factory=list)
    """When each write was acknowledged, and its number."""
    refused: int = 0

    async def run(self) -> None:
        for number in range(10**9):
            try:
                await self.cache.rpush(self.key, number)
                self.acknowledged.append((time.monotonic(), number))
            except redis.ConnectionError:
                await asyncio.sleep(0.03)
            except redis.ReadOnlyError:
                # The old primary can be back as a replica before the relay's next check.
                self.refused += 1
            await asyncio.sleep(0.02)

    async def writes(self) -> float:
        """Wait for a write, and return its time."""
        count = len(self.acknowledged)
        await until(lambda: len(self.acknowledged) > count + 1, f"{self.key} writes")
        return self.acknowledged[count + 1][0]

    async def lost(self) -> set[int]:
        numbers = {number for _, number in self.acknowledged}
        return numbers - {int(each) for each in await self.cache.lrange(self.key, 0, -1)}

    def longest_gap_s(self, since_s: float) -> float:
        times = [since_s, *(at_s for at_s, _ in self.acknowledged if at_s > since_s)]
        return max(later - at_s for at_s, later in pairwise(times))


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
    assert [await each.lost() for each in writers.values()] == [set(), set()]
    without_s = writers["fra"].longest_gap_s(lost_s)

    # A planned stop loses nothing.
    stopped_s = time.monotonic()
    assert await (await machines.verb("fra", "hand-over")).wait() == 0
    machines.servers["fra"].terminate()
    await machines.servers["fra"].wait()
    machines.servers["fra"] = await machines.verb("fra", "server")
    await machines.is_whole("ams")
    assert [await each.lost() for each in writers.values()] == [set(), set()]
    planned_s = writers["fra"].longest_gap_s(stopped_s)

    # The primary is back before the Sentinels miss it, and has lost its disk.
    machines.servers["ams"].kill()
    await machines.servers["ams"].wait()
    data = Path(machines.path("ams", names.STATE_DIR), "redis-server")
    await asyncio.to_thread(data.rename, data.with_name("lost"))
    await machines.verb("ams", "server")
    await machines.is_whole("fra")
    await writers["fra"].writes()
    assert await writers["fra"].lost() == set()
    with capsys.disabled():
        print(f"\nwithout a cache: {without_s:.1f} s after a power loss, {planned_s:.1f} s planned")
        print(f"writes that a replica refused: {sum(each.refused for each in writers.values())}")


async def test_a_planned_stop_waits_for_a_replica_that_lags(machines: Machines, writers: dict[str, Writer]) -> None:
    stall = f"""table ip stall {{
        set primary {{ type ipv4_addr; timeout 2500ms; elements = {{ {machines.host["ams"]} }}; }}
        chain input {{ type filter hook input priority -1; ip saddr @primary tcp sport 6380 drop; }}
    }}"""
    assert await (await machines.spawn("fra", "nft", stall)).wait() == 0
    async with machines.application("ams") as cache:
        await cache.set("unreplicated", 1)
    assert await machines.client().read_offset(machines.host["fra"], follows="") is None
    assert await (await machines.verb("ams", "hand-over")).wait() == 0
    machines.servers["ams"].terminate()
    await machines.servers["ams"].wait()
    await writers["ams"].writes()
    assert await writers["ams"].lost() == set()
    assert await writers["ams"].cache.exists("unreplicated")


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
    assert await writers["ams"].lost() == set()


async def test_a_primary_that_is_cut_off_with_its_application_acknowledges_no_task(
    machines: Machines, writers: dict[str, Writer]
) -> None:
    await accounts_have_only_their_rights(machines)
    await wait_for_replica(machines, "ams")
    await machines.lab.isolate_host("ams")
    taken_over_s = await writers["fra"].writes()
    last_s = writers["ams"].acknowledged[-1][0]
    assert last_s < taken_over_s

    # Nor does a relay that has just started believe in the old primary.
    await machines.start_second_relay("ams", 6378)
    first = "until said=$(redis-cli -p 6378 ping 2>&1); ! echo $said | grep -q refused; do :; done"
    knock = await machines.spawn("ams", "sh", "-c", f"{first}; ! echo $said | grep NOAUTH")
    assert await knock.wait() == 0

    await machines.lab.reconnect_host("ams")
    await machines.is_whole("fra")
    await writers["ams"].writes()
    assert [await each.lost() for each in writers.values()] == [set(), set()]


async def test_new_authorities_and_passwords_close_no_connection(machines: Machines) -> None:
    home, stolen = machines.home, machines.client(names.NODE)
    before = {name: machines.application(name) for name in ("ams", "fra")}
    for each in before.values():
        await until(each.ping, "the relay serves", not_yet=redis.ConnectionError)
    connections = [await each.client_id() for each in before.values()]

    for folder in (home / "ca", home / "ca/apps"):
        write_public(folder / BEFORE, (folder / "ca.crt").read_text())
        CertificateAuthority.create(f"new {folder.name}").save(folder)
    write_private(home / "secrets/cache.both", f"{(home / 'secrets/cache').read_text()}new")
    issue_cache_certificates(machines.config, home)
    await machines.renew_in_turn(but="peer.pem")
    write_private(home / "secrets/cache", "new")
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
    write_private(Path(machines.path("fra", f"{names.DIRECTORY}/{names.EVICTION}")), "other")
    assert await (await machines.verb("fra", "reload-server")).wait() == 1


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
