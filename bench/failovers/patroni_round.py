"""Measures one new cluster for `patroni.py`, and prints a line for each figure.  The code is the same for all sides."""

import asyncio
import os
import random
import signal
import sys
from collections.abc import AsyncGenerator, Collection
from contextlib import aclosing, suppress
from pathlib import Path

import psutil
import psycopg

from bench.failovers.patroni_clusters import ComparedCluster, FlightmodeCluster, PatroniCluster, other_database
from bench.harness import clean_exit
from flightmode.agent.clock import SystemClock
from flightmode.demo.cluster.host_names import APP, NODES, WITNESS
from flightmode.demo.lab.cgroup import LabCgroups
from flightmode.demo.lab.cleanup_record import record_for_directory
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.demo.load.connection import DeadlineConnection
from flightmode.demo.load.lost_commit_check import (
    CommitAttempt,
    CommitOutcome,
    LedgerRow,
    check_ledger,
    longest_write_gap,
)
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from flightmode.errors import RehearsalFailed
from flightmode.polling import Poll

COMMITS_PER_S = 220
FAULTS = ("switchover", "kill", "power")
_KINDS = {kind.name: kind for kind in (FlightmodeCluster, PatroniCluster)}
_RATE_TOLERANCE = 0.02
_IDLE_S, _LOAD_S, _CATCH_UP_S, _WRITES_AGAIN_S = 8.0, 10.0, 0.5, 60.0
_HOSTS = (*NODES, APP)
_CLOCK = SystemClock()
_LINKS = """
SELECT host(a.client_addr), CASE WHEN r.sync_state IN ('sync', 'quorum') THEN 'sync' ELSE a.usename END, s.ssl
FROM pg_stat_activity a JOIN pg_stat_ssl s USING (pid) LEFT JOIN pg_stat_replication r USING (pid)
WHERE a.client_addr IS NOT NULL
"""


class PacedWorkload(ProxiedWorkload):
    """Sixteen writers that together begin `COMMITS_PER_S` transactions a second, evenly spaced."""

    def __init__(self, conninfo: str) -> None:
        super().__init__(conninfo, idle=0, newcomers=0, clock=_CLOCK)
        self._due_s = 0.0

    def start(self) -> None:
        self.drop_backlog()
        super().start()

    def drop_backlog(self) -> None:
        """Skip the transactions that are overdue.  They would raise the rate of the next seconds."""
        self._due_s = max(self._due_s, _CLOCK.now_s())

    async def _time_transfer(self, link: DeadlineConnection, row: LedgerRow, dice: random.Random) -> CommitAttempt:
        # They make up for a short stall, but not for an outage.
        self._due_s = max(self._due_s + 1 / COMMITS_PER_S, _CLOCK.now_s() - _CATCH_UP_S)
        await asyncio.sleep(self._due_s - _CLOCK.now_s())
        return await super()._time_transfer(link, row, dice)

    def count_commits(self, since_s: float) -> int:
        """Count the acknowledged transactions that ended after `since_s`."""
        count = 0
        for attempt in reversed(self.history):
            if attempt.ended_s <= since_s:
                break
            count += attempt.outcome is CommitOutcome.ACKNOWLEDGED
        return count

    async def wait_for_commits(self, count: int) -> None:
        since_s = _CLOCK.now_s()
        async for _ in Poll(_WRITES_AGAIN_S, 0.02):
            if self.count_commits(since_s) >= count:
                return
        last = self.faults[-1].message if self.faults else "none"
        raise RehearsalFailed(f"writes did not go on within {_WRITES_AGAIN_S:.0f} s; the last error: {last}")


async def measure_cluster(kind: type[ComparedCluster], rows: Collection[str]) -> AsyncGenerator[tuple[str, float]]:
    """Yield each row's name and figure, once it is checked.  Raises RehearsalFailed."""
    async with NamespaceLab(_HOSTS) as lab, aclosing(kind(lab)) as cluster:
        try:
            await cluster.start()
            # Processes that have just started still load their modules.
            await asyncio.sleep(_IDLE_S)
            memory_mb = {host: _read_memory_mb(cluster, host) for host in _HOSTS}
            primary = await cluster.wait_for_primary()
            async with PacedWorkload(cluster.conninfo) as workload:
                await workload.create_tables()
                workload.start()
                await _settle_and_check(cluster, workload)
                if "memory" in rows:
                    _print_by_host("MB", memory_mb)
                    yield "memory", sum(memory_mb.values())
                    yield "primary", memory_mb[primary]
                    yield "witness", memory_mb[WITNESS]
                if "cpu" in rows and (cpu := await _measure_cpu(cluster, workload)) is not None:
                    yield "cpu", cpu
                for fault in (each for each in FAULTS if each in rows):
                    for figure in (await _measure_fault(cluster, workload, fault)).items():
                        yield figure
                await workload.stop()
                ledger, imbalance = await workload.read_ledger_rows(), await workload.read_imbalance()
            verdict = check_ledger(workload.history, ledger, imbalance=imbalance)
            print(f"  {verdict.acknowledged} rows were acknowledged", file=sys.stderr)
            yield "lost", len(verdict.lost)
            if not verdict.is_consistent:
                raise RehearsalFailed(f"the ledger differs from what the clients were told: {verdict}")
        except (RehearsalFailed, psycopg.Error, OSError) as error:
            raise RehearsalFailed(f"{error}\n{_read_log_tails(cluster)}") from error


async def _settle_and_check(cluster: ComparedCluster, workload: PacedWorkload) -> None:
    """Wait for a second's commits.  The primary must then show a synchronous standby, the pooler, and only TLS."""
    await workload.wait_for_commits(COMMITS_PER_S)
    primary = await cluster.wait_for_primary(with_standby=True)
    links = set(await cluster.query(primary, _LINKS))
    needed = {f"{cluster.address(APP)}|app|t", f"{cluster.address(other_database(primary))}|sync|t"}
    # A connection has no user until it has logged in, and it may be before its handshake.
    if not needed <= links or any(link.endswith("|f") and "||" not in link for link in links):
        raise RehearsalFailed(f"the primary lacks TLS or a synchronous standby: {sorted(links)}")


async def _measure_cpu(cluster: ComparedCluster, workload: PacedWorkload) -> float | None:
    """Return the percent of one core that all hosts use, or None if the clients missed their rate."""
    workload.drop_backlog()
    began_s, before = _CLOCK.now_s(), {host: _read_cpu_s(cluster, host) for host in _HOSTS}
    await asyncio.sleep(_LOAD_S)
    took_s = _CLOCK.now_s() - began_s
    percent = {host: 100 * (_read_cpu_s(cluster, host) - before[host]) / took_s for host in _HOSTS}
    rate, errors = workload.count_commits(began_s) / took_s, sum(each.at_s > began_s for each in workload.faults)
    print(f"  {rate:.1f} commits a second, errors: {errors}", file=sys.stderr)
    if errors or abs(rate / COMMITS_PER_S - 1) > _RATE_TOLERANCE:
        print(f"  no figure for the CPU: it needs {COMMITS_PER_S} a second, and no error", file=sys.stderr)
        return None
    _print_by_host("% of a core", percent)
    return sum(percent.values())


async def _measure_fault(cluster: ComparedCluster, workload: PacedWorkload, fault: str) -> dict[str, float]:
    """Cause one fault, and follow it until the old primary is the synchronous standby."""
    old = await cluster.wait_for_primary(with_standby=True)
    fault_s = _CLOCK.now_s()
    if fault == "switchover":
        await cluster.switch_over(old)
    elif fault == "kill":
        os.kill(cluster.demo.postmaster_pid(old), signal.SIGKILL)
    else:
        await cluster.lab.power_off(old)
    await cluster.wait_for_primary(other_than=old)
    await workload.wait_for_commits(1)
    powered_s = _CLOCK.now_s()
    if fault == "power":
        await cluster.lab.power_on(old)
        await cluster.start_host(old)
    await cluster.wait_for_primary(other_than=old, with_standby=True)
    standby_s = _CLOCK.now_s() - powered_s
    await _settle_and_check(cluster, workload)
    gap = longest_write_gap(workload.history, fault_s=fault_s, until_s=_CLOCK.now_s())
    return {fault: gap.length_s} | ({"standby": standby_s} if fault == "power" else {})


def _cgroup_of(cluster: ComparedCluster, host: str) -> Path:
    root = LabCgroups(record_for_directory(cluster.lab.scratch_dir).run_id, _HOSTS).root
    if root is None or not root.exists():
        raise RehearsalFailed("this bench needs cgroup v2, to find all that a host runs")
    return root / host


def _read_cpu_s(cluster: ComparedCluster, host: str) -> float:
    """Return the CPU time of all that has run on the host, including processes that have ended."""
    counters = dict(line.split() for line in (_cgroup_of(cluster, host) / "cpu.stat").read_text().splitlines())
    return int(counters["usage_usec"]) / 1e6


def _read_memory_mb(cluster: ComparedCluster, host: str) -> float:
    """Return the PSS of the host's processes, without PostgreSQL's."""
    total_bytes = 0
    for pid in (_cgroup_of(cluster, host) / "cgroup.procs").read_text().split():
        with suppress(psutil.NoSuchProcess):
            process = psutil.Process(int(pid))
            if Path(process.exe()).name != "postgres":
                total_bytes += process.memory_full_info().pss
    return total_bytes / 1e6


def _print_by_host(unit: str, figures: dict[str, float]) -> None:
    print(f"  {unit}: {', '.join(f'{host} {each:.1f}' for host, each in figures.items())}", file=sys.stderr)


def _read_log_tails(cluster: ComparedCluster) -> str:
    """Return the end of each log.  The lab deletes the files."""
    lines = []
    for log in sorted(cluster.demo.directory.glob("*/*.log")):
        lines += [f"--- {log.parent.name}: {log.stem}", *log.read_text(errors="replace").splitlines()[-12:]]
    return "\n".join(line[:300] for line in lines)


async def _print_figures(kind: type[ComparedCluster], rows: Collection[str]) -> None:
    async with aclosing(measure_cluster(kind, rows)) as measured:
        async for row, figure in measured:
            print(row, figure, flush=True)


def main(kind: str, rows: list[str]) -> None:
    try:
        asyncio.run(_print_figures(_KINDS[kind], rows))
    except RehearsalFailed as error:
        sys.exit(str(error))


if __name__ == "__main__":
    clean_exit.run(main)
