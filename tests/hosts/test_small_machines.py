"""Machines as providers sell them: small, behind NAT and a firewall, or with IPv6 only."""

import asyncio
import threading
import time
import traceback
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from urllib.parse import unquote, urlsplit

import psycopg
import pytest

from flightmode.machine.total_memory import memory_mb
from hosts import providers
from hosts.image import image_with_packages
from hosts.installation import installation
from hosts.lab import Hosts
from hosts.logs import keep_logs
from hosts.machine import Disk
from hosts.prebuilt import copy_library
from hosts.providers import Gateway, Memory
from hosts.release_layer import release_layer
from tests.hosts.all_is_lost_setup import backs_up, knows_storage, stored
from tests.hosts.machines import APP, MACHINES, NODES, Founder, acknowledged, founder, missing, told, writing
from tests.hosts.staging_setup import lets_in
from tests.integration.object_storage import ObjectStorage

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

SIZES_MB = {"ams": 960, "fra": 960, "wit": 448, APP: 448}
"""What the kernel of a machine with 1 GB or 512 MB leaves to its programs."""
PSQL = "runuser -u postgres -- psql -h /run/flightmode/postgres -v ON_ERROR_STOP=1 -qAt"
ROWS = """CREATE TABLE big AS SELECT i, repeat(md5(i::text), 6) FROM generate_series(1, 1500000) i;
CREATE INDEX ON big (i)"""
COMMITTED = """cat /proc/[0-9]*/smaps 2>/dev/null | awk '
$1 ~ /-/ { shared = $2 ~ /s$/ && $0 ~ /dev.zero|SYSV/; file = $5 } $1 == "Size:" { kb = $2 }
$1 == "VmFlags:" && (shared ? !known[file]++ : / ac/) { all += kb }
END { print int(all / 1024) }'"""
"""Estimates a host's part of Committed_AS, in MB."""


@contextmanager
def small_hosts() -> Iterator[tuple[Founder, dict[str, Gateway], dict[str, Memory]]]:
    """Boot hosts with little memory.  All but fra are behind NAT."""
    installed, packages = installation(), image_with_packages()
    disk = Disk((release_layer(installed, packages), packages), syncs=False)
    with Hosts(MACHINES, dict.fromkeys(MACHINES, disk)) as hosts, ExitStack() as stack:
        machines = hosts.machines
        gateways = {name: providers.behind_nat(machines[name]) for name in ("ams", "wit", APP)}
        memory = {
            name: stack.enter_context(providers.limited(machines[name], size_mb)) for name, size_mb in SIZES_MB.items()
        }
        try:
            hosts.boot()
            for name, size_mb in SIZES_MB.items():
                hosts.ssh(name, providers.reports_memory(size_mb))
            me = Founder(hosts, hosts.scratch_dir / "cluster", installed.environment())
            yield me, gateways, memory
        except BaseException as failure:
            failure.add_note(f"the hosts' logs are in {keep_logs(machines.values())}")
            raise


@contextmanager
def peaks(me: Founder, memory: Mapping[str, Memory], during: str) -> Iterator[None]:
    """Print each host's highest use of memory during the block, and assert that none was killed."""
    held, committed, ends = dict.fromkeys(memory, 0), dict.fromkeys(NODES, 0), threading.Event()

    def watch_held() -> None:
        while not ends.wait(0.05):
            held.update({name: max(held[name], each.held_mb()) for name, each in memory.items()})

    def watch_committed() -> None:
        while not ends.wait(1.0):
            for name in NODES:
                committed[name] = max(committed[name], int(me.hosts.ssh(name, COMMITTED)))

    threads = [threading.Thread(target=each) for each in (watch_held, watch_committed)]
    for each in threads:
        each.start()
    try:
        yield
    finally:
        ends.set()
        for each in threads:
            each.join()
        print(f"PEAKS in MB during {during}: held {held}, committed {committed}")
    assert all(held.values())
    assert {name: each.kills() for name, each in memory.items()} == dict.fromkeys(memory, 0)


def refusal(me: Founder) -> str:
    ran = me.types("provision", "--config", str(me.toml))
    assert ran.status == 78, ran.out
    for name in MACHINES:
        me.hosts.ssh(name, "test ! -e /etc/flightmode")
    return ran.out


def what_is_wrong_is_named(me: Founder, gateways: Mapping[str, Gateway]) -> None:
    at = {name: each.address for name, each in me.hosts.machines.items()}
    me.hosts.ssh("fra", providers.reports_memory(460))
    assert "fra has 460 MB of memory, and a database node needs" in refusal(me)
    me.hosts.ssh("fra", providers.reports_memory(SIZES_MB["fra"]))
    gateways["wit"].close(f"ip saddr {at['fra']} udp dport 8009")
    own = "table ip own { chain input { type filter hook input priority 0; tcp dport 5432 drop; }; }"
    providers.nft(me.hosts.machines["fra"].namespace, own)
    said = refusal(me)
    assert said.count("can't reach") == 3
    assert f"reach wit ({at['wit']}) on 8009/udp (heartbeats): nothing arrives at wit" in said
    for name in ("ams", APP):
        closed = f"{name} ({at[name]}) can't reach fra ({at['fra']}) on 5432/tcp (PostgreSQL)"
        assert f"{closed}: the packets arrive at fra" in said
    gateways["wit"].open()
    providers.nft(me.hosts.machines["fra"].namespace, "delete table ip own")


def cache_works(me: Founder) -> None:
    """Wait until the application's machine writes to the cache, and a replica confirms that."""
    url = urlsplit(me.does("url", "--cache").out.split()[0])
    login = f"AUTH {url.username or 'default'} {unquote(url.password or '')}"
    write = f"""exec 3<>/dev/tcp/127.0.0.1/{url.port}
printf '%s\\r\\n' '{login}' 'SET key value' 'WAIT 1 1000' >&3
timeout 3 head -n 3 <&3 | tr -d '\\r\\n' | grep -x '+OK+OK:1'"""
    me.hosts.until_true(APP, write, within_s=60)


async def survives_a_power_cut(me: Founder) -> None:
    """Cut the primary's power under load, and let it come back as a standby."""
    with me.tunnel() as conninfo:
        async with writing(conninfo, writers=2) as application:
            await acknowledged(application, 50)
            first = me.primary
            await asyncio.to_thread(me.hosts.machines[first].kill)
            await acknowledged(application, 50)
            (await told(application)).has_only_allowed_errors()
    me.hosts.boot(first)
    me.until_whole(180)


def reruns_quietly(me: Founder) -> None:
    again = me.does("provision", "--plan").out
    assert "unknown" not in again
    assert "can't reach" not in again
    assert "ports between the machines: " in again
    assert "nothing to do" in again


def with_cache(me: Founder) -> None:
    me.toml.write_text(f"{me.toml.read_text()}\n[cache]\nmemory_mb = 32\n")


async def backs_up_and_rehearses(me: Founder, memory: Mapping[str, Memory]) -> None:
    with peaks(me, memory, "a backup and a rehearsal"), me.tunnel() as conninfo:
        async with writing(conninfo, writers=2) as application:
            await asyncio.to_thread(me.hosts.ssh, me.primary, f'{PSQL} -c "{ROWS}"')
            for verb in ("now", "rehearse"):
                await asyncio.to_thread(me.does, "backup", verb)
            (await told(application)).has_only_allowed_errors()
    # The next application numbers its rows from 0 again.
    me.hosts.ssh(me.primary, f"{PSQL} -d ledger -c 'DROP TABLE ledger, account'")
    size = me.hosts.ssh(me.primary, f"{PSQL} -c \"SELECT pg_database_size('postgres') >> 20\"")
    print(f"the database has {size.strip()} MB")


def staging_answers(me: Founder) -> None:
    stored(me, time.time() - 30)
    made = me.does("staging", "up", "--on", "ams", "--keep-real-data").out
    urls = [line for line in made.splitlines() if line.startswith("postgresql://")]
    assert len(urls) == 2
    for url in urls:
        psycopg.connect(url, connect_timeout=10).close()


def settings_follow_the_memory(me: Founder) -> None:
    """The agent's sandbox has a /proc of its own, which shows the real machine's memory."""
    ask = "SELECT pg_size_bytes(current_setting('effective_cache_size')) >> 20"
    assert int(me.hosts.ssh("ams", f'{PSQL} -c "{ask}"')) == (memory_mb() or 0) // 2


def hears_heartbeats(me: Founder) -> None:
    assert "FM645" not in me.types("status", "--config", str(me.toml)).out


@contextmanager
def noted(failures: list[str]) -> Iterator[None]:
    """Go on after a failed check, because a cluster takes minutes to make."""
    try:
        yield
    except Exception:
        failures.append(traceback.format_exc())
        print(failures[-1])


async def test_small_machines_behind_nat_back_up_rehearse_and_fail_over() -> None:
    failures: list[str] = []
    with (
        small_hosts() as (me, gateways, memory),
        ObjectStorage(me.hosts.entrance, "backups.example") as storage,
    ):
        me.begins()
        backs_up(me, storage)
        knows_storage(me, storage)
        lets_in(me)
        with_cache(me)
        what_is_wrong_is_named(me, gateways)
        with peaks(me, memory, "provision"):
            me.does("provision")
        me.make_database()
        with noted(failures):
            await backs_up_and_rehearses(me, memory)
        for check in (reruns_quietly, cache_works, hears_heartbeats, staging_answers):
            with noted(failures):
                check(me)
        with noted(failures):
            settings_follow_the_memory(me)
        await survives_a_power_cut(me)
        assert not any(each.kills() for each in memory.values())
        assert not failures
        me.does("destroy", "--name", "main")
        assert me.hosts.ssh("ams", f"ip address show to {me.hosts.machines['ams'].address}") == ""


async def test_machines_with_only_ipv6_fail_over() -> None:
    with founder() as me:
        # The lab reaches Debian's packages only over IPv4.
        install = "systemctl mask redis-server; apt-get -q update && apt-get -qy install "
        install += "--no-install-recommends redis-server"
        await asyncio.gather(*(asyncio.to_thread(me.hosts.ssh, n, install) for n in MACHINES))
        copy_library(me.hosts)
        providers.add_entrance_for_ipv6(me.hosts.entrance)
        for machine in me.hosts.machines.values():
            providers.ipv6_only(machine)
        me.begins()
        with_cache(me)
        me.does("provision")
        me.make_database()
        reruns_quietly(me)
        cache_works(me)
        hears_heartbeats(me)
        await survives_a_power_cut(me)
