"""Measures the cost of taking backups, the speed of a restore, and the loss when all disks die.

    ./dev run python bench/backups/backup.py [--only lag,load,speed,loss] [--megabytes 1000] [--times 3]

lag    how old the newest moment is that can be restored, under 1,000 small commits a second
load   commits a second and their 99th percentile, by turns without and with a full backup under
       way: at 1,000 a second, and at as many as the machine can do.  Needs root
speed  a restore of the whole database and pg_restore of the same, by turns
loss   both database hosts and etcd are lost in the same instant: which acknowledged rows a new
       cluster lacks that begins with the backups, and when it serves

It prints one row of a table for each figure.
"""

import asyncio
import os
import shutil
import statistics
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import typer

from bench.harness import clean_exit
from chaos.cpu_throttle import Slow
from chaos.direct_workload import DirectWorkload
from flightmode.api.routes.backups import Backups, build_backups_answer
from flightmode.config import etcd_endpoints
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.demo.lab.run_commands import run
from flightmode.demo.load.lost_commit_check import CommitAttempt, CommitOutcome, check_ledger
from flightmode.pki import client_context
from flightmode.postgres.system.os_user import look_up_system_user
from flightmode.provision.desired.systemd_units import STEWARD_WEIGHT
from flightmode.store.etcd import EtcdStore

POSTGRES = Path("/usr/lib/postgresql/15/bin")
CALM_S = 15.0
RATE = 1000
RESTORES = 2
LONGEST_S = 400.0


@dataclass(frozen=True, slots=True)
class Bed:
    """A cluster with a database of some size, and clients that wait for their turn."""

    cluster: DemoCluster
    lab: LoopbackLab
    store: EtcdStore
    workload: DirectWorkload
    times: int
    seconds: float

    async def backups(self) -> Backups:
        return await build_backups_answer(self.store, "demo", time.time())

    async def backed_up(self) -> None:
        """Until something can be restored."""
        until_s = time.monotonic() + LONGEST_S
        while (await self.backups()).newest_wall_s is None:
            assert time.monotonic() < until_s, "no backup"
            await asyncio.sleep(0.5)

    def command(self, *words: str) -> list[str]:
        toml = str(self.cluster.write_operator_toml())
        return [sys.executable, "-m", "flightmode.cli.main", *words, "--config", toml]

    async def types(self, *words: str) -> str:
        return await asyncio.to_thread(run, self.command(*words, "--json"), within_s=LONGEST_S)


def main(
    only: Annotated[str, typer.Option(help="Comma-separated.")] = "lag,load,speed,loss",
    megabytes: Annotated[int, typer.Option(min=1)] = 1000,
    times: Annotated[int, typer.Option(min=1, help="Backups under load.")] = 3,
    seconds: Annotated[float, typer.Option(min=5, help="Load before `lag` and `loss`.")] = 75.0,
) -> None:
    """Measure, and print one row a figure."""
    chosen = [PARTS[name.strip()] for name in only.split(",")]
    asyncio.run(_measure(chosen, megabytes, times, seconds))


async def _measure(
    chosen: Sequence[Callable[[Bed], Awaitable[None]]], megabytes: int, times: int, seconds: float
) -> None:
    load = os.getloadavg()[0]
    print(f"{os.cpu_count()} cores; load average at the begin: {load:.1f}\n")
    _row("what", "figure")
    _row("---", "---")
    async with _bed(megabytes, times, seconds) as bed:
        for part in chosen:
            await part(bed)


def _row(what: str, figure: str) -> None:
    print(f"| {what} | {figure} |", flush=True)


@asynccontextmanager
async def _bed(megabytes: int, times: int, seconds: float) -> AsyncIterator[Bed]:
    async with LoopbackLab(NODES) as lab:
        repository = lab.scratch_dir / "repository"
        repository.mkdir(mode=0o700)
        if os.geteuid() == 0:
            owner = look_up_system_user("postgres")
            os.chown(repository, owner.pw_uid, owner.pw_gid)
        # With the product's own times: those of a demo are shorter.
        section = f'[backup]\nkind = "directory"\npath = "{repository}"\n'
        async with DemoCluster(lab, POSTGRES, backups=section) as cluster:
            await cluster.start()
            await cluster.make_database()
            tls = client_context(cluster.directory / "operator", "client")
            store = EtcdStore(etcd_endpoints(cluster.config), tls, clock=time.monotonic)
            nodes = {name: cluster.conninfo(name) for name in cluster.policy.database_nodes}
            async with DirectWorkload(nodes) as workload:
                await workload.create_tables()
                bed = Bed(cluster, lab, store, workload, times, seconds)
                leader = await _leader(cluster)
                rows = f"generate_series(1, {megabytes * 1000}) AS n"
                words = "md5(n::text) || repeat(md5((n * 7)::text), 28)"
                fill = f"CREATE TABLE ballast AS SELECT n, {words} AS words FROM {rows}"
                await _sql(cluster.conninfo(leader), fill)
                await _sql(cluster.conninfo(leader), "CREATE TABLE small (n integer)")
                # The first backup may have begun before there was so much.
                await bed.backed_up()
                await bed.types("backup", "now", "--full")
                yield bed
            await store.close()


async def _leader(cluster: DemoCluster) -> str:
    return (await cluster.wait_until(lambda p: p.is_healthy, "the cluster to be whole")).state.leader


async def _sql(where: str, query: str) -> None:
    await asyncio.to_thread(run, ["psql", "-Xqc", query, where], within_s=LONGEST_S)


# ------------------------------------------------------------------------- load


@dataclass(frozen=True, slots=True)
class Commit:
    """As pgbench has noted it."""

    ended_wall_s: float
    took_ms: float


class Commits:
    """Small commits of pgbench, until the end; `between` reads what it has noted."""

    def __init__(self, log: Path) -> None:
        self._log = log
        self._known: list[Commit] = []

    def read(self) -> None:
        """client, transaction, time in us, script, and the end in s and us (manual, pgbench).

        The last line may be cut off.
        """
        whole, _, _ = self._log.read_text().rpartition("\n")
        for line in whole.splitlines():
            words = line.split()
            ended_s = int(words[4]) + int(words[5]) / 1e6
            self._known.append(Commit(ended_s, int(words[2]) / 1000))

    def between(self, begin_s: float, end_s: float) -> tuple[float, float]:
        """Commits a second, and their 99th percentile in ms."""
        took = sorted(each.took_ms for each in self._known if begin_s <= each.ended_wall_s < end_s)
        assert took, "no commit"
        return len(took) / (end_s - begin_s), took[int(len(took) * 0.99)]


@asynccontextmanager
async def _committing(bed: Bed, *words: str) -> AsyncIterator[Commits]:
    """One row a commit, from 16 clients at the primary."""
    script, prefix = bed.lab.scratch_dir / "small.sql", bed.lab.scratch_dir / "commits"
    script.write_text("INSERT INTO small VALUES (1);\n")
    where = bed.cluster.conninfo(await _leader(bed.cluster))
    argv = (str(POSTGRES / "pgbench"), "-n", "-c16", "-T86400", f"-f{script}", "-l", *words)
    with (bed.lab.scratch_dir / "pgbench.log").open("ab") as said:
        process = await asyncio.create_subprocess_exec(*argv, f"--log-prefix={prefix}", where, stdout=said, stderr=said)
    commits = Commits(prefix.with_name(f"{prefix.name}.{process.pid}"))
    try:
        yield commits
        assert process.returncode is None, "pgbench has ended"
    finally:
        if process.returncode is None:
            process.terminate()
        await process.wait()
    commits.read()


async def lag(bed: Bed) -> None:
    ages, began_s = list[float](), time.time()
    async with _committing(bed, f"--rate={RATE}") as commits:
        while time.time() < began_s + bed.seconds:
            found = await bed.backups()
            assert found.newest_wall_s is not None
            ages.append(found.wall_s - found.newest_wall_s)
            await asyncio.sleep(0.5)
        ended_s = time.time()
    # The last lines of its notes may be missing.
    rate, _ = commits.between(began_s + 1, ended_s - 1)
    told = f"median {statistics.median(ages):.0f} s, at most {max(ages):.0f} s"
    _row(f"age of the newest moment that can be restored, at {rate:.0f} commits/s", told)


async def load(bed: Bed) -> None:
    """The stewards get the share of the processors that their unit gives them on a real node.

    Without it `nice` does nothing for a backup: the kernel shares by sessions (sched(7)).
    """
    assert Slow.missing() is None, Slow.missing()
    with Slow(f"flightmode-bench-{os.getpid()}", os.cpu_count() or 1, STEWARD_WEIGHT) as group:
        for name in bed.cluster.policy.database_nodes:
            group.hold(bed.cluster.find_process(name, "steward").pid)
        await _beside_backups(bed, f"at {RATE} commits/s", f"--rate={RATE}")
        await _beside_backups(bed, "at full speed")


async def _beside_backups(bed: Bed, pace: str, *words: str) -> None:
    calm, busy = list[tuple[float, float]](), list[tuple[float, float]]()
    async with _committing(bed, *words) as commits:
        await asyncio.sleep(2)
        for _ in range(bed.times):
            began_s = time.time()
            await asyncio.sleep(CALM_S)
            calm.append((began_s, time.time()))
            await bed.types("backup", "now", "--full")
            busy.append((calm[-1][1], time.time()))
        await asyncio.sleep(2)
    for name, phases in (("no backup", calm), ("a full backup is made", busy)):
        found = [commits.between(*each) for each in phases]
        rates, slow = [rate for rate, _ in found], [p99_ms for _, p99_ms in found]
        spread = f"{min(rates):.0f} to {max(rates):.0f}"
        told = f"{statistics.median(rates):.0f}/s ({spread}), p99 {statistics.median(slow):.1f} ms"
        _row(f"commits {pace}, {name}", told)


# ------------------------------------------------------------------------- speed


async def speed(bed: Bed) -> None:
    leader = await _leader(bed.cluster)
    size = (await bed.backups()).backups[-1].database_bytes / 1e6
    home = bed.cluster.config.postgres.data_dir
    room = Path(str(home).replace("{node}", leader)).with_name("data.restored")
    where, dump = f"host={room} port=5432 user=postgres", bed.lab.scratch_dir / "ledger.dump"
    ours, theirs = list[float](), list[float]()
    for _ in range(RESTORES):
        ours.append(await _timed(bed.types("restore", "--node", leader)))
        if not dump.exists():
            argv = ["pg_dump", "-Fc", f"--file={dump}", f"{where} dbname=ledger"]
            await asyncio.to_thread(run, argv, within_s=LONGEST_S)
        await _sql(f"{where} dbname=postgres", "CREATE DATABASE again")
        argv = ["pg_restore", "--dbname", f"{where} dbname=again", str(dump)]
        theirs.append(await _timed(asyncio.to_thread(run, argv, within_s=LONGEST_S)))
        await bed.types("restore", "--node", leader, "--remove")
    for name, took in (("flightmode restore", ours), ("pg_restore", theirs)):
        each = " and ".join(f"{one_s:.1f}" for one_s in took)
        _row(f"{name} of {size:.0f} MB", f"{size / statistics.mean(took):.0f} MB/s ({each} s)")


async def _timed(work: Awaitable[Any]) -> float:
    began_s = time.monotonic()
    await work
    return time.monotonic() - began_s


# ------------------------------------------------------------------------- loss


async def loss(bed: Bed) -> None:
    cluster, history = bed.cluster, bed.workload.history
    bed.workload.start()
    await asyncio.sleep(bed.seconds)
    size = (await bed.backups()).backups[-1].database_bytes / 1e6
    await asyncio.gather(*(bed.lab.power_off(name) for name in NODES))
    lost_s = time.clock_gettime(time.CLOCK_BOOTTIME)
    for name in NODES:
        for room in ("data", "etcd", "state"):
            shutil.rmtree(cluster.directory / name / room, ignore_errors=True)
        cluster.recreate_directory(name, "etcd")
        cluster.recreate_directory(name, "state")
    await cluster.reconnect_to_new_etcd()
    began_s = time.clock_gettime(time.CLOCK_BOOTTIME)
    theirs_s = await _first_data(bed)
    for name in NODES:
        await bed.lab.power_on(name)
    await cluster.start()
    serving_s = await _first_commit(bed, began_s)
    await bed.workload.stop()
    before = [each for each in history if each.ended_s <= lost_s]
    rows = set(check_ledger(before, await bed.workload.read_ledger_rows()).lost)
    since_s = min((each.ended_s for each in before if each.row in rows), default=lost_s)
    told = f"{len(rows)} of {len(_acknowledged(before))}, the last {lost_s - since_s:.1f} s"
    _row("acknowledged rows lost with both database hosts in the same instant", told)
    told = f"{serving_s:.0f} s, of these {serving_s - theirs_s:.0f} s ours"
    _row(f"from nothing to the first commit, {size:.0f} MB", told)


async def _first_data(bed: Bed) -> float:
    """Fill the first node from the backups; how long pgBackRest and PostgreSQL took for it."""
    words = ("restore", "--as-database", "--node", bed.cluster.policy.bootstrap)
    process = await asyncio.create_subprocess_exec(
        *bed.command(*words), stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE
    )
    assert process.stderr is not None
    said, began_s = "", None
    try:
        async for line in process.stderr:
            said += line.decode()
            if line.startswith(b"restoring ") and b" GB " in line:
                began_s = time.monotonic()
        assert await process.wait() == 0, said
    finally:
        if process.returncode is None:
            # It would go on writing where everything is removed.
            process.kill()
            await process.wait()
    assert began_s is not None, said
    return time.monotonic() - began_s


async def _first_commit(bed: Bed, since_s: float) -> float:
    """How long after `since_s` somebody could write again."""
    until_s = time.monotonic() + LONGEST_S
    while time.monotonic() < until_s:
        after = [each for each in _acknowledged(bed.workload.history) if each.ended_s > since_s]
        if after:
            return after[0].ended_s - since_s
        await asyncio.sleep(0.1)
    raise AssertionError("nobody could write")


def _acknowledged(history: Sequence[CommitAttempt]) -> list[CommitAttempt]:
    return [each for each in history if each.outcome is CommitOutcome.ACKNOWLEDGED]


PARTS = {"lag": lag, "load": load, "speed": speed, "loss": loss}

if __name__ == "__main__":
    clean_exit.run(main)
