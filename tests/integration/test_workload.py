"""The workload against one real PostgreSQL that is killed, stopped and made read-only.

The tests compare the clients' records with the table, to find a workload that records falsely.
"""

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import psutil
import psycopg
import pytest

from bench.harness.ports import free_port
from chaos.direct_workload import DirectWorkload
from flightmode.demo.load.connection import DeadlineConnection
from flightmode.demo.load.lost_commit_check import CommitAttempt, CommitOutcome, check_ledger, longest_write_gap
from flightmode.errors import RehearsalFailed
from tests.integration.server_dirs import room
from tests.wait import WAIT_S, until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

BIN = Path("/usr/lib/postgresql/15/bin")
SETTINGS = """
shared_buffers = '16MB'
max_connections = 40
unix_socket_directories = ''
listen_addresses = '127.0.0.1'
"""


def now_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def as_postgres() -> list[str]:
    """PostgreSQL refuses to run as root."""
    if os.geteuid() != 0:
        return []
    return ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]


class Server:
    """A PostgreSQL without a fence, which a test may kill or suspend."""

    def __init__(self, directory: Path) -> None:
        self.data = directory / "data"
        self.log = directory / "log"
        self.port = free_port()
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def conninfo(self) -> str:
        return f"host=127.0.0.1 port={self.port} user=postgres dbname=postgres"

    def create(self) -> None:
        argv = [
            BIN / "initdb",
            "-D",
            self.data,
            "-U",
            "postgres",
            "-A",
            "trust",
            "-N",
            "-E",
            "UTF8",
        ]
        subprocess.run([*as_postgres(), *argv], check=True, capture_output=True)
        with (self.data / "postgresql.auto.conf").open("a") as settings:
            settings.write(f"{SETTINGS}\nport = {self.port}\n")

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*as_postgres(), BIN / "postgres", "-D", self.data], stdout=log, stderr=log)

    def send(self, number: signal.Signals) -> None:
        assert self.process is not None
        self.process.send_signal(number)

    def children(self) -> list[psutil.Process]:
        assert self.process is not None
        return psutil.Process(self.process.pid).children()

    def end(self, number: signal.Signals) -> None:
        """Send a signal and wait for the end of the postmaster and of all its children."""
        assert self.process is not None
        # A suspended postmaster can't fork, so the list of children is complete.
        self.process.send_signal(signal.SIGSTOP)
        children = self.children()
        self.process.send_signal(number)
        self.process.send_signal(signal.SIGCONT)
        self.process.wait(WAIT_S)
        self.process = None
        # The data directory's shared memory is in use until the last of them is gone.
        _, left = psutil.wait_procs(children, timeout=WAIT_S)
        assert not left

    def query(self, query: str) -> None:
        with psycopg.connect(self.conninfo, autocommit=True) as connection:
            connection.execute(query.encode())


@pytest.fixture
def server() -> Iterator[Server]:
    # tmp_path is for its owner alone, and PostgreSQL runs as another user.
    with room("fm-workload-") as directory:
        server = Server(directory)
        server.create()
        server.start()
        try:
            yield server
        finally:
            # pytest shows this if the test fails.
            print(server.log.read_text())
            if server.process is not None and server.process.poll() is None:
                server.end(signal.SIGQUIT)


@contextlib.asynccontextmanager
async def writing(server: Server, clients: int = 8) -> AsyncIterator[DirectWorkload]:
    # The second node is always dead: the finder must not wait for it.
    with socket.create_server(("127.0.0.1", 0)) as probe:
        dead = f"host=127.0.0.1 port={probe.getsockname()[1]} user=postgres dbname=postgres"
        nodes = {"fra": dead, "ams": server.conninfo}
        async with DirectWorkload(nodes, clients=clients, pause_s=0.005) as workload:
            await workload.create_tables()
            workload.start()
            # The first clients can write hundreds of rows before the last one has logged in.
            await until(lambda: clients_of(workload), "each client writes", equals=clients)
            yield workload


def clients_of(workload: DirectWorkload, error: str = "") -> int:
    """Count the clients that have ended a transaction, with `error` in its error if given."""
    return len({one.row.client for one in workload.history if error in one.error})


async def more_answers(workload: DirectWorkload, count: int = 100) -> None:
    goal = count + answers(workload)
    await until(lambda: answers(workload) >= goal)


def ended_after(workload: DirectWorkload, moment_s: float) -> list[CommitAttempt]:
    return [one for one in workload.history if one.ended_s > moment_s]


def answers(workload: DirectWorkload) -> int:
    return sum(one.outcome is CommitOutcome.ACKNOWLEDGED for one in workload.history)


async def test_every_acknowledged_row_is_there_when_nothing_happens(server: Server) -> None:
    async with writing(server) as workload:
        await more_answers(workload, 300)
        assert workload.primary == "ams"
        assert workload.acknowledged_per_s(WAIT_S) > 0
        await workload.stop()
        verdict = check_ledger(workload.history, await workload.read_ledger_rows())
        assert verdict.is_consistent
        assert verdict.acknowledged == verdict.attempted >= 300
        assert await workload.read_imbalance() == 0


async def test_what_is_noted_is_true_after_a_kill_and_a_restart(server: Server) -> None:
    async with writing(server) as workload:
        await more_answers(workload)
        await asyncio.to_thread(server.end, signal.SIGKILL)
        down_s = now_s()
        server.start()
        await more_answers(workload)
        await workload.stop()

        verdict = check_ledger(workload.history, await workload.read_ledger_rows())
        assert verdict.is_consistent, verdict
        assert verdict.acknowledged < verdict.attempted
        assert await workload.read_imbalance() == 0
        # Look no further than the first new commit: a later stall may outlast the restart.
        later = ended_after(workload, down_s)
        back_s = next(one.ended_s for one in later if one.outcome is CommitOutcome.ACKNOWLEDGED)
        gap = longest_write_gap(workload.history, fault_s=down_s, until_s=back_s)
        assert gap.from_s <= down_s < gap.to_s


async def test_a_row_that_is_deleted_behind_the_clients_backs_is_found(server: Server) -> None:
    async with writing(server) as workload:
        await more_answers(workload)
        await workload.stop()
        server.query("DELETE FROM ledger WHERE client = 3 AND sequence = 0")
        server.query("UPDATE account SET balance = balance - 5 WHERE client = 1 AND number = 1")
        verdict = check_ledger(
            workload.history,
            await workload.read_ledger_rows(),
            imbalance=await workload.read_imbalance(),
        )
        assert [(row.client, row.sequence) for row in verdict.lost] == [(3, 0)]
        assert verdict.imbalance == -5


async def test_a_frozen_server_leaves_commits_unknown_and_clients_come_back(
    server: Server,
) -> None:
    async with writing(server, clients=4) as workload:
        await more_answers(workload)
        children = server.children()
        for child in children:
            child.suspend()
        try:
            begun = now_s()
            await until(lambda: len(ended_after(workload, begun + 1.0)) >= 4)
        finally:
            for child in children:
                child.resume()
        assert not any(one.outcome is CommitOutcome.ACKNOWLEDGED for one in ended_after(workload, begun + 1.0)[:4])
        await more_answers(workload)
        await workload.stop()
        assert check_ledger(workload.history, await workload.read_ledger_rows()).is_consistent


async def test_a_commit_whose_wait_for_the_standby_is_cancelled_is_unknown(server: Server) -> None:
    async with writing(server, clients=2) as workload:
        await more_answers(workload, 20)
        server.query("ALTER SYSTEM SET synchronous_standby_names = 'nobody'")
        server.query("SELECT pg_reload_conf()")

        def cancel() -> bool:
            server.query("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
            return any("warning" in one.error for one in workload.history)

        await until(cancel)
        server.query("ALTER SYSTEM RESET synchronous_standby_names")
        server.query("SELECT pg_reload_conf()")
        await more_answers(workload, 20)
        await workload.stop()
        (*_, warned) = (one for one in workload.history if "warning" in one.error)
        assert warned.outcome is CommitOutcome.UNKNOWN
        assert check_ledger(workload.history, await workload.read_ledger_rows()).is_consistent


async def test_a_server_that_turns_read_only_rejects_and_is_no_primary(server: Server) -> None:
    async with writing(server, clients=2) as workload:
        await more_answers(workload, 20)
        server.query("ALTER SYSTEM SET default_transaction_read_only = on")
        server.query("SELECT pg_reload_conf()")
        await until(lambda: clients_of(workload, "read-only"), "both are rejected", equals=2)
        attempts = len(workload.history)
        await asyncio.sleep(0.5)
        # Both clients wait for a primary; they do not try again and again.
        assert len(workload.history) - attempts <= 2
        server.query("ALTER SYSTEM RESET ALL")
        server.query("SELECT pg_reload_conf()")
        await more_answers(workload, 20)
        await workload.stop()
        assert check_ledger(workload.history, await workload.read_ledger_rows()).is_consistent


@pytest.mark.timing
async def test_clients_write_again_soon_after_the_server_takes_writes(server: Server) -> None:
    async with writing(server) as workload:
        await more_answers(workload)
        await asyncio.to_thread(server.end, signal.SIGINT)
        server.start()
        async with asyncio.timeout(WAIT_S):
            while True:
                with contextlib.suppress(psycopg.Error):
                    link = await DeadlineConnection.open("ams", server.conninfo, deadline_s=0.5)
                    await link.close()
                    break
                await asyncio.sleep(0.005)
        open_s = now_s()
        await more_answers(workload, 1)
        # 50 ms is the aim; the rest is for a machine that does other things too.
        assert now_s() - open_s < 1.0


async def test_a_workload_without_a_primary_says_so_and_ends(tmp_path: Path) -> None:
    nodes = {"ams": f"host=127.0.0.1 port={free_port()} user=postgres dbname=postgres"}
    async with DirectWorkload(nodes, clients=2) as workload:
        with pytest.raises(RehearsalFailed, match="took writes"):
            await workload.create_tables(within_s=0.3)
        workload.start()
        await workload.stop()
    assert workload.history == []
