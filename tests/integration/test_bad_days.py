"""Faults on a real cluster.  Each gives a clear error or a documented behaviour, and loses nothing.

Each row of contributing/bad-days.md names the test that causes its fault.
"""

import asyncio
import datetime
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import psutil
import pytest
import pytest_asyncio
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from chaos import disks
from chaos.nemeses.store import raise_alarm
from flightmode.config.derived.derived_values import locations_of
from flightmode.demo.cluster.host_names import DATABASES, NODES
from flightmode.demo.lab.kill_processes import is_alive
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.model.cluster.cluster_state import CommitMode
from flightmode.pki import CertificateAuthority
from tests.integration.live_cluster import (
    BIN,
    Live,
    Shared,
    acknowledged,
    command,
    errors_since,
    needs_servers,
    owner,
    unborn,
)
from tests.integration.postgres_server import FLAVOURS, need
from tests.wait import WAIT_S, until, until_blocking

pytestmark = [
    pytest.mark.timing,
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timeout(150),
    pytest.mark.asyncio(loop_scope="module"),
    needs_servers,
]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared() -> AsyncIterator[Shared]:
    made = Shared(LoopbackLab)
    yield made
    await made.close()


# ------------------------------------------------------------------ an agent that can't start


async def test_an_agent_does_not_start_with_a_wrong_toml(here: Live) -> None:
    wrong = here.cluster.directory / "wrong.toml"
    wrong.write_text(here.toml.read_text().replace("stable_after_flap_s", "stable_after_flop_s"))
    ran = await command("agent", "--config", str(wrong), "--node", "wit")
    assert ran.status == 78
    assert "FM402" in ran.err
    assert "timing.stable_after_flop_s" in ran.err
    assert "stable_after_flap_s" in ran.err.replace("stable_after_flop_s", ""), "the nearest key"
    assert f"hint: sensible-editor {wrong}" in ran.err


async def test_an_agent_whose_port_is_taken_says_so_and_ends(here: Live) -> None:
    await end_agent(here, "wit")
    settings = here.cluster.config.nodes["wit"]
    with taken(settings.host, settings.api_port):
        agent = await here.cluster.start_agent("wit")
        assert await asyncio.wait_for(agent.wait(), WAIT_S) == 69
    told = here.log("wit").strip().splitlines()[-2:]
    assert "FM511" in told[0]
    assert str(settings.api_port) in told[0]
    assert told[1].strip() == f"hint: ss -ltnp 'sport = :{settings.api_port}'"
    await here.cluster.start_agent("wit")
    await until_well(here, "wit")


async def test_an_agent_refuses_a_key_that_others_can_read(here: Live) -> None:
    await end_agent(here, "wit")
    key = here.home("wit") / "tls" / "node.key"
    key.chmod(0o644)
    agent = await here.cluster.start_agent("wit")
    assert await asyncio.wait_for(agent.wait(), WAIT_S) == 77
    told = here.log("wit").strip().splitlines()[-2:]
    assert "FM410" in told[0]
    assert told[1].strip() == f"hint: chmod 600 {key}"
    key.chmod(0o600)
    await here.cluster.start_agent("wit")
    await until_well(here, "wit")


async def test_an_agent_does_not_start_with_another_version_of_postgres(here: Live) -> None:
    need("18")
    other = FLAVOURS["18"].bin_dir
    wrong = here.cluster.directory / "other-version.toml"
    text = (here.cluster.directory / "flightmode.toml").read_text()
    wrong.write_text(text.replace(f'"{here.cluster.config.postgres.bin_dir}"', f'"{other}"'))
    for verb in ("check", "agent"):
        ran = await command(verb, "--config", str(wrong), "--node", "fra")
        assert ran.status == 78
        assert f"expected PostgreSQL 15, but {other} has 'postgres (PostgreSQL) 18" in (ran.out + ran.err)
    assert "FM402" in ran.err, "the agent's error"


async def test_an_agent_whose_certificate_is_of_the_future_asks_for_the_clock(here: Live) -> None:
    """A machine whose clock is behind sees such a certificate."""
    begins = certificate_of_tomorrow(here.cluster.directory / "tomorrow", "wit")
    wrong = here.cluster.directory / "tomorrow.toml"
    text = here.toml.read_text()
    wrong.write_text(text.replace('directory = "operator"', 'directory = "tomorrow"'))
    assert wrong.read_text() != text
    ran = await command("agent", "--config", str(wrong), "--node", "wit")
    assert ran.status == 78
    assert "FM412" in ran.err
    assert f"{begins:%Y-%m-%d}" in ran.err
    assert "hint: timedatectl" in ran.err


def certificate_of_tomorrow(directory: Path, node: str) -> datetime.datetime:
    """Write a node's TLS files, valid from tomorrow on.  Return when they become valid."""
    authority = CertificateAuthority.create("demo")
    today = authority.issue_node(node, ["127.0.0.1"])
    like = x509.load_pem_x509_certificate(today.certificate)
    begins = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)
    builder = (
        x509.CertificateBuilder()
        .subject_name(like.subject)
        .issuer_name(like.issuer)
        .public_key(like.public_key())
        .serial_number(like.serial_number)
        .not_valid_before(begins)
        .not_valid_after(like.not_valid_after_utc)
    )
    for each in like.extensions:
        builder = builder.add_extension(each.value, critical=each.critical)
    made = builder.sign(authority.key, hashes.SHA256())
    pem = made.public_bytes(serialization.Encoding.PEM)
    replace(today, certificate=pem).save(directory, "node")
    return begins


# ------------------------------------------------------------------ a standby's bad data


@dataclass(frozen=True)
class Spoiling:
    """A way to damage a data directory, its error code, and its repair."""

    code: str
    spoil: Callable[[Path], None]
    mend: Callable[[Path], None]


def swap_for_another_clusters(data: Path) -> None:
    data.rename(data.with_name("ours"))
    argv = [str(BIN / "initdb"), f"--pgdata={data}", "--username=postgres", "--no-sync"]
    uid = owner() if os.geteuid() == 0 else None
    subprocess.run(argv, user=uid, check=True, capture_output=True, timeout=60, cwd="/")


def swap_back(data: Path) -> None:
    data.rename(data.with_name("foreign"))
    data.with_name("ours").rename(data)


SPOILINGS = {
    "another cluster's": Spoiling("FM606", swap_for_another_clusters, swap_back),
    "another major version's": Spoiling(
        "FM607",
        lambda data: (data / "PG_VERSION").write_text("14\n") and None,
        lambda data: (data / "PG_VERSION").write_text("15\n") and None,
    ),
    "without a control file": Spoiling(
        "FM605",
        lambda data: (data / "global/pg_control").rename(data / "global/hidden") and None,
        lambda data: (data / "global/hidden").rename(data / "global/pg_control") and None,
    ),
    "open to others": Spoiling("FM204", lambda data: data.chmod(0o755), lambda data: data.chmod(0o700)),
}


@pytest.mark.parametrize("spoiling", SPOILINGS.values(), ids=SPOILINGS.keys())
async def test_a_standby_does_not_touch_data_that_are(here: Live, spoiling: Spoiling) -> None:
    async with here.clients() as workload:
        node = (await here.whole()).standby_name
        data = locations_of(here.cluster.config, node).data_dir
        await end_agent(here, node)
        await end_postgres(here, node)
        spoiling.spoil(data)
        before = prints(data)
        await here.cluster.start_agent(node)
        await here.cluster.wait_until(
            lambda p: (p.members[node].problem or "").startswith(spoiling.code),
            f"{node} to say {spoiling.code}",
        )
        await acknowledged(workload)
        shown = await here.node(node)
        assert shown["problem"].startswith(f"{spoiling.code}: ")
        assert (shown["run"], shown["sync"]) == ("stopped", False)
        assert prints(data) == before, "nothing was changed"
        spoiling.mend(data)
        after = await here.whole()
        assert after.standby_name == node
    shutil.rmtree(data.with_name("foreign"), ignore_errors=True)


def prints(data: Path) -> dict[str, tuple[int, int]]:
    """Return the size and the modification time of each file."""
    files = (path for path in data.rglob("*") if path.is_file())
    stats = {str(path): path.stat() for path in files}
    return {path: (each.st_size, each.st_mtime_ns) for path, each in stats.items()}


async def test_a_standby_whose_port_is_taken_says_so_and_comes_back(here: Live) -> None:
    async with here.clients() as workload:
        node = (await here.whole()).standby_name
        settings = here.cluster.config.nodes[node]
        await end_agent(here, node)
        await end_postgres(here, node)
        with taken(settings.host, settings.postgres_port):
            await here.cluster.start_agent(node)
            await here.cluster.wait_until(
                lambda p: str(settings.postgres_port) in (p.members[node].problem or ""),
                f"{node} to name the port",
            )
            await here.tells("FM205")
            assert (await here.types("status")).status == 0, "writes are accepted"
            assert (await here.types("status", "--strict")).status == 1, "a person is needed"
            await acknowledged(workload)
        await here.whole()


NO_DISKS = "needs root" if os.geteuid() != 0 else disks.missing()


@pytest.mark.hosts
@pytest.mark.timeout(240)
@pytest.mark.skipif(NO_DISKS is not None, reason=str(NO_DISKS))
async def test_a_full_disk_of_the_standby_stops_no_client_and_is_told() -> None:
    """This test has its own cluster, with the standby on a file system that can fill up."""
    async with unborn(LoopbackLab) as here, on_a_disk(here, "fra") as disk:
        await here.cluster.start()
        await here.cluster.make_database()
        async with here.clients() as workload:
            before, began = await here.whole(), len(workload.history)
            assert before.standby_name == "fra"
            disk.fill("fra")
            # Write enough that the standby needs new WAL files.
            more = "CREATE TABLE big AS SELECT repeat('x', 500) FROM generate_series(1, 120000)"
            writing = asyncio.create_task(here.sql("ams", more))
            solo = await here.cluster.wait_until(lambda p: p.state.mode is CommitMode.SOLO, "ams alone")
            await writing
            await acknowledged(workload, 50)
            await here.tells("only 0% of the disk of fra is free")
            assert (await here.types("status", "--strict")).status == 1
            assert (await here.types("status")).status == 0, "writes go on"
            disk.empty("fra")
            after = await here.whole()
            assert errors_since(workload, began) == []
        assert (solo.state.term, after.state.term) == (before.state.term,) * 2
        assert after.standby_name == "fra"


@asynccontextmanager
async def on_a_disk(here: Live, node: str) -> AsyncIterator[disks.Disks]:
    """Put the node's directory on its own disk.  etcd's data and the logs stay outside."""
    scratch, home = here.lab.scratch_dir, here.home(node)
    disk = disks.Disks(scratch, [node])
    disk.put_under(node, home)
    try:
        elsewhere = scratch / "elsewhere"
        elsewhere.mkdir()
        (home / "etcd").rename(home / "etcd.empty")
        shutil.copytree(home / "etcd.empty", elsewhere / "etcd")
        os.chown(elsewhere / "etcd", owner(), -1)
        for name in ("etcd", "agent.log", "fence.log", "etcd.log"):
            (home / name).symlink_to(elsewhere / name)
        yield disk
    finally:
        for name in NODES:
            await here.lab.power_off(name)
        disks.unmount_all(scratch)


# ------------------------------------------------------------------ etcd


@pytest.mark.parametrize("away_s", [2.0, 9.0], ids=["shortly", "for longer than the ttl"])
async def test_nobody_notices_that_etcd_is_away(here: Live, away_s: float) -> None:
    """The permission covers a short outage.  The standby's promise covers a long one (S6)."""
    async with here.clients() as workload:
        before, began = await here.whole(), len(workload.history)
        members = [here.pid(name, "etcd") for name in NODES]
        for pid in members:
            os.kill(pid, signal.SIGSTOP)
        try:
            until_s = time.monotonic() + away_s
            while time.monotonic() < until_s:
                await acknowledged(workload)
        finally:
            for pid in members:
                os.kill(pid, signal.SIGCONT)
        await acknowledged(workload)
        after = await here.whole()
        assert errors_since(workload, began) == []
    assert after.state.term == before.state.term


async def test_nobody_notices_that_etcd_refuses_writes(here: Live) -> None:
    """etcd answers reads but refuses writes, as when a member is over its quota.

    etcd is not really full, so the primary's agent clears the alarm at its next check.  That may
    happen before `status` shows the alarm, and the test then raises it again.
    """
    words = "etcd answers but accepts no writes"

    async def is_shown_or_cleared() -> bool:
        await acknowledged(workload)
        return words in await here.printed() or not await here.cluster.etcd_members.list_quota_alarms()

    async def told() -> bool:
        await raise_alarm(here.cluster)
        await until(is_shown_or_cleared, "status shows the alarm, or the agent clears it")
        if words in " ".join((await here.types("status")).out.split()):
            return True
        # The agent checks every second until it finds no alarm, and then every ten seconds.
        # An alarm raised before that would never last the two seconds that `status` needs.
        renewal = (await here.picture()).state.renewal
        await here.cluster.wait_until(lambda p: p.state.renewal >= renewal + 3, "three more renewals")
        return False

    async def taken_back() -> bool:
        await acknowledged(workload)
        return bool((await here.status())["store_reachable"])

    async with here.clients() as workload:
        before, began = await here.whole(), len(workload.history)
        await until(told, "status shows the alarm")
        await until(taken_back, "the primary's agent clears the alarm")
        after = await here.whole()
        assert errors_since(workload, began) == []
    assert after.state.term == before.state.term


async def test_without_etcd_and_its_standby_the_primary_is_fenced_in_time_and_comes_back(
    here: Live,
) -> None:
    async with here.clients():
        before = await here.whole()
        postmaster = here.cluster.postmaster_pid(before.state.leader)
        await end(here.cluster.find_process(before.standby_name, "agent"))
        began_s = time.monotonic()
        for name in NODES:
            await end(here.cluster.find_process(name, "etcd"))
        await until(lambda: not is_alive(postmaster), "the primary to be fenced", 10)
        assert time.monotonic() - began_s < here.cluster.policy.ttl_s + 1
        ran = await here.types("status", "--json")
        assert ran.status == 1
        assert (ran.json["writes"], ran.json["store_reachable"]) == (None, False)
        await until(lambda: time.monotonic() > began_s + 10, "ten seconds to pass")
        for name in NODES:
            await here.cluster.start_etcd(name)
        await here.cluster.start_agent(before.standby_name)
        await here.whole()


@pytest.mark.parametrize("etcd", ["with everything", "later"])
async def test_a_cluster_comes_back_after_a_power_cut_everywhere(here: Live, etcd: str) -> None:
    async with here.clients():
        await asyncio.gather(*(here.lab.power_off(name) for name in NODES))
        if etcd == "with everything":
            await asyncio.gather(*(here.cluster.power_on(name) for name in NODES))
        else:
            await asyncio.gather(*(here.lab.power_on(name) for name in NODES))
            await asyncio.gather(*(here.cluster.start_wal(name) for name in NODES))
            await asyncio.gather(*(here.cluster.start_fence(name) for name in DATABASES))
            await asyncio.gather(*(here.cluster.start_agent(name) for name in NODES))
            for name in NODES:
                await here.shows(waits_for_etcd, "FM101", node=name, exits=1)
            await asyncio.gather(*(here.cluster.start_etcd(name) for name in NODES))
        await here.whole()


def waits_for_etcd(status: Any) -> bool:
    return (status["problem"] or "").startswith("FM101")


# ------------------------------------------------------------------ Postgres dies


async def test_while_paused_a_dead_primary_stays_down_until_it_is_resumed(here: Live) -> None:
    async with here.clients():
        before = await here.whole()
        leader = before.state.leader
        await here.done("pause", "--for", "30m")
        await end_postgres(here, leader)
        await here.cluster.wait_until(lambda p: (p.members[leader].problem or "").startswith("FM604"), "FM604")
        assert "PAUSED" in (await here.tells("FM604", exits=1)).out
        assert "FM604" in (await here.done("why", "--node", leader)).out
        down = await here.picture()
        assert (down.state.term, down.state.leader) == (before.state.term, leader)
        assert here.cluster.find_postmaster_pid(leader) is None
        await here.done("resume")
        await here.whole()
    assert (await here.types("status")).status == 0


async def test_a_primary_that_dies_again_and_again_is_restarted_in_place(here: Live) -> None:
    guard = here.cluster.policy.crashes_max
    async with here.clients():
        for _ in range(guard + 1):
            before = await here.whole()
            crashes = len(before.state.crashes_wall_s)
            await end_postgres(here, before.state.leader)
            if crashes >= guard:
                break
            await here.cluster.wait_until(lambda p, b=before: p.state.term > b.state.term, "a new term")
        after = await here.whole()
    assert (after.state.term, after.state.leader) == (before.state.term, before.state.leader)
    told = (await here.done("why", "--node", after.state.leader, "--count", "100")).out
    assert "starting PostgreSQL" in told


# ------------------------------------------------------------------ somebody else's settings


async def test_names_that_somebody_else_sets_are_a_degrade_and_are_told(here: Live) -> None:
    async with here.clients():
        before = await here.whole()
        leader = before.state.leader
        await as_superuser(here, leader, "ALTER SYSTEM SET synchronous_standby_names = ''")
        # Mode solo lasts only `stable_for_s`, so a busy machine could miss it in etcd.
        journal = here.home(leader) / "state" / "journal.jsonl"
        told = ("PostgreSQL no longer waits for", '"problem":"FM631')
        await until(lambda: all(each in journal.read_text() for each in told), "mode solo and FM631")
        after = await here.whole()
        assert (after.state.term, after.state.leader) == (before.state.term, leader)
    shown = " ".join((await here.done("status")).out.split())
    assert "FM631" not in shown
    assert "removed a manual setting of synchronous_standby_names" in shown


async def test_a_standby_that_somebody_has_set_otherwise_still_takes_over(here: Live) -> None:
    """These two settings would block the standby's detach and its promotion."""
    async with here.clients():
        before = await here.whole()
        wrong = "ALTER SYSTEM SET primary_conninfo = 'host=192.0.2.1'"
        await as_superuser(here, before.standby_name, wrong)
        await here.tells("removed a manual setting of primary_conninfo")
        await here.whole()
        wrong = "ALTER SYSTEM SET synchronous_standby_names = '*'"
        await as_superuser(here, before.standby_name, wrong)
        # Use a power loss: after the earlier tests' crashes, PostgreSQL would restart in place.
        await here.lab.power_off(before.state.leader)
        after = await here.cluster.wait_until(lambda p: p.state.term > before.state.term, "a new term")
        assert after.state.leader == before.standby_name
        await here.cluster.power_on(before.state.leader)
        await here.whole()


# ------------------------------------------------------------------ what the tests do


async def as_superuser(here: Live, node: str, query: str) -> None:
    """Run the statement with psql on the node's socket, and reload the settings."""
    port = here.cluster.config.nodes[node].postgres_port
    where = locations_of(here.cluster.config, node).socket_dir
    psql = [str(BIN / "psql"), f"--host={where}", f"--port={port}", "--no-psqlrc"]
    who = ["--username=postgres", "--dbname=postgres"]
    what = [f"--command={query}", "--command=SELECT pg_reload_conf()"]
    ran = await asyncio.create_subprocess_exec(*psql, *who, *what, stdout=-1, user=owner())
    await ran.communicate()
    assert ran.returncode == 0


async def end(process: asyncio.subprocess.Process) -> None:
    process.kill()
    await process.wait()


async def end_agent(here: Live, node: str) -> None:
    await end(here.cluster.find_process(node, "agent"))


async def end_postgres(here: Live, node: str) -> None:
    """Kill the postmaster, and wait for its children: the WAL receiver may still be writing."""
    pid = here.cluster.postmaster_pid(node)
    os.kill(pid, signal.SIGSTOP)
    pids = [pid, *(child.pid for child in psutil.Process(pid).children())]
    os.kill(pid, signal.SIGKILL)
    await until(lambda: not any(map(is_alive, pids)), "all processes of PostgreSQL to be gone")


async def until_well(here: Live, node: str) -> None:
    await here.shows(lambda status: status["writes"], f"{node} is well", node=node, exits=0)


@contextmanager
def taken(host: str, port: int) -> Iterator[None]:
    """Occupy the port, as another program would."""
    with until_blocking(lambda: socket.create_server((host, port)), "it is free", not_yet=OSError):
        yield
