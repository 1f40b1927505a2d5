"""Helpers for the stories: three servers, an application's machine, and their operator."""

import asyncio
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg

from flightmode.demo.load.lost_commit_check import (
    CommitOutcome,
    LedgerVerdict,
    WriteGap,
    check_ledger,
    longest_write_gap,
)
from flightmode.demo.load.proxied_workload import ClientErrorSummary, ProxiedWorkload, summarize_errors
from flightmode.errors import FlightmodeError
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.node_addresses import QuickConfig
from flightmode.operations.status import fetch_full_status
from hosts.commands import HostsFailed
from hosts.image import SUITE, image, image_with_packages
from hosts.installation import installation
from hosts.lab import Hosts
from hosts.logs import keep_logs
from hosts.machine import Disk
from hosts.python_mirror import mirror_variables
from hosts.release_layer import release_layer
from tests.toml_edits import add_settings
from tests.wait import until, until_blocking

NODES = ("ams", "fra", "wit")
APP = "web"
MACHINES = (*NODES, APP)
FLIGHTMODE = (sys.executable, "-P", "-m", "flightmode.cli.main")
"""With -P, a checkout in the working directory does not hide the installed package."""
ALL_RUN = """
units=$(systemctl list-unit-files --no-legend --state=enabled 'flightmode-*.service' |
    awk '{ print $1 }')
[ -n "$units" ] || exit 1
for unit in $units; do systemctl is-active "$unit" || exit 1; done
"""


@dataclass(frozen=True)
class Ran:
    status: int
    out: str
    took_s: float


@dataclass(frozen=True)
class Founder:
    """The cluster's operator, who has a cluster directory, an ssh key and `flightmode`."""

    hosts: Hosts
    home: Path
    environment: Mapping[str, str] | None = None
    """The environment of `flightmode`, which selects the release.  None: inherit ours."""
    program: tuple[str, ...] = FLIGHTMODE

    @property
    def toml(self) -> Path:
        return self.home / "flightmode.toml"

    def types(
        self, *words: str, within_s: float = 480.0, environment: Mapping[str, str] | None = None, stdin: str = ""
    ) -> Ran:
        """Run `flightmode …`, and print its output into the test's log.

        It gets its own session, as a person's command does.  The kernel shares the CPU by session,
        so in ours it would compete with all other tests and miss its deadlines.
        """
        began_s = time.monotonic()
        argv = [*self.program, *words]
        try:
            done = subprocess.run(
                argv,
                input=stdin,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=within_s,
                env=environment or self.environment,
                cwd="/",
                start_new_session=True,
            )
        except subprocess.TimeoutExpired as late:
            print(f"$ flightmode {' '.join(words)}\n{(late.stdout or b'').decode()}-> not ended")
            raise
        took_s = time.monotonic() - began_s
        print(f"$ flightmode {' '.join(words)}\n{done.stdout}-> {done.returncode} in {took_s:.1f} s")
        return Ran(done.returncode, done.stdout, took_s)

    def does(self, verb: str, *words: str, within_s: float = 480.0) -> Ran:
        """Run a command on this cluster, and assert that it succeeded."""
        ran = self.types(verb, *words, "--config", str(self.toml), within_s=within_s)
        assert ran.status == 0, ran.out
        return ran

    def does_in(self, environment: Mapping[str, str], *words: str, within_s: float) -> Ran:
        """Like `does`, but in the given environment, which selects another release."""
        where = ("--config", str(self.toml))
        ran = self.types(*words, *where, within_s=within_s, environment=environment)
        assert ran.status == 0, ran.out
        return ran

    def begins(self, *more: str) -> str:
        """Run `flightmode init` and add the application's machine.  Return the output of `init`."""
        address = {name: machine.address for name, machine in self.hosts.machines.items()}
        words = ["init", str(self.home), "--ssh-key", str(self.hosts.key), *more]
        for name in ("ams", "fra"):
            words += ["--database", f"{name}={address[name]}"]
        made = self.types(*words, "--witness", f"wit={address['wit']}")
        assert made.status == 0, made.out
        text = self.toml.read_text()
        self.toml.write_text(f'{text}\n[provision.apps.{APP}]\nhost = "{address[APP]}"\n')
        return made.out

    def edits(self, old: str, new: str) -> None:
        """Replace text in flightmode.toml."""
        text = self.toml.read_text()
        assert old in text
        self.toml.write_text(text.replace(old, new))

    def sets(self, table: str, lines: str) -> None:
        """Add settings to a table of flightmode.toml."""
        add_settings(self.toml, table, lines)

    def status(self) -> dict[str, Any] | None:
        """Return what `flightmode status --json` would print, or None after printing the error.

        This process asks the API itself, because a new Python for each poll keeps a core busy.
        """

        async def ask() -> dict[str, Any]:
            here = QuickConfig(self.toml)
            async with operator_client(here, here.find_operator_cert(None, None)) as cluster:
                return await fetch_full_status(here, cluster)

        # The caller's thread may have an event loop already.
        with ThreadPoolExecutor(1) as thread:
            try:
                return thread.submit(asyncio.run, ask()).result()
            except FlightmodeError as failure:
                print(f"no status: {failure.message}")
                return None

    def asks(self, *words: str) -> dict[str, Any] | None:
        """Run `flightmode … --json` in its own session, and return the parsed output.

        If there is none, print the error and return None.
        """
        done = subprocess.run(
            [*self.program, *words, "--json", "--config", str(self.toml)],
            capture_output=True,
            text=True,
            timeout=60,
            env=self.environment,
            start_new_session=True,
        )
        if not done.stdout:
            print(f"$ flightmode {' '.join(words)}\n{done.stderr}-> {done.returncode}")
            return None
        return json.loads(done.stdout)

    def until(self, holds: Callable[[dict[str, Any]], bool], what: str, within_s: float) -> float:
        """Wait until `holds` accepts the status, and return how long that took."""
        began_s = time.monotonic()
        until_blocking(self.status, what, within_s, holds=lambda status: status and holds(status))
        return time.monotonic() - began_s

    def until_whole(self, within_s: float = 90.0) -> float:
        """Wait until the cluster is healthy and all units run, including etcd and the proxy."""
        took_s = self.until(is_whole, "the cluster to be whole", within_s)
        status = self.status()
        assert status is not None
        apps = [APP] if APP in self.hosts.machines else []
        for name in [*(node["name"] for node in status["nodes"]), *apps]:
            self.hosts.until_true(name, ALL_RUN, within_s=within_s)
        return took_s

    def session_has_library(self, conninfo: str) -> bool:
        """Ask the kernel what the backend of a proxy's session has mapped."""
        with psycopg.connect(conninfo) as client:
            ((pid,),) = client.execute("SELECT pg_backend_pid()").fetchall()
            return "/plugins/flightmode_1.so" in self.hosts.ssh(self.primary, f"cat /proc/{pid}/maps")

    def until_another_leads(self, lost: str) -> None:
        """Wait until `status` names another primary.  It may learn of that after the clients."""
        self.until(lambda status: status["writes"] not in (None, lost), "another primary", 30.0)

    @property
    def primary(self) -> str:
        status = self.status()
        assert status is not None
        assert status["writes"] is not None, status["route"]
        return str(status["writes"])

    def make_database(self, name: str = "ledger") -> None:
        """Create a database with psql, as the superuser on the primary."""
        psql = "runuser -u postgres -- psql -h /run/flightmode/postgres -qc"
        self.hosts.ssh(self.primary, f"{psql} 'CREATE DATABASE {name} OWNER app'")

    def password(self) -> str:
        return (self.home / "secrets" / "app").read_text().strip()

    @contextmanager
    def tunnel(self, machine: str = APP, database: str = "ledger") -> Iterator[str]:
        """Open an SSH tunnel to that machine's proxy, and yield the conninfo for it."""
        socket = self.hosts.scratch_dir / f"to-{machine}" / ".s.PGSQL.6432"
        socket.parent.mkdir(exist_ok=True)
        argv = ["ssh", "-N", "-i", str(self.hosts.key), "-o", "StrictHostKeyChecking=no"]
        argv += ["-o", "UserKnownHostsFile=/dev/null", "-o", "LogLevel=ERROR"]
        argv += ["-L", f"{socket}:127.0.0.1:6432"]
        argv.append(f"root@{self.hosts.machines[machine].address}")
        process = subprocess.Popen(argv, stdin=subprocess.DEVNULL)
        try:
            until_blocking(lambda: socket.exists() or process.poll(), "ssh opens the tunnel")
            assert process.poll() is None, "the tunnel broke"
            where = f"host={socket.parent} port=6432 dbname={database} user=app"
            yield f"{where} password={self.password()}"
        finally:
            process.terminate()
            process.wait(timeout=10)
            socket.unlink(missing_ok=True)


def is_whole(status: dict[str, Any]) -> bool:
    """Return whether the cluster is healthy.

    It has a primary, and all other database nodes stream, at least one of them synchronously.
    Every node reports, including the witness, and etcd answers.
    """
    nodes = status["nodes"]
    standbys = [n for n in nodes if n["kind"] != "witness" and n["name"] != status["writes"]]
    return (
        status["writes"] is not None
        and status["store_reachable"]
        and all(node["heard"] for node in nodes)
        and all(node["streaming"] for node in standbys)
        and any(node["sync"] for node in standbys)
    )


@contextmanager
def founder(
    suite: str = SUITE,
    more: tuple[str, ...] = (),
    *,
    bare: Collection[str] = (),
    release: bool = True,
    number: int | None = None,
) -> Iterator[Founder]:
    """Boot hosts that already have the slow installations, and yield their operator.

    `more`: extra hosts beyond the initial cluster.  `bare`: hosts that start from the bare image
    anyway.  `release`: whether the other hosts have this release in /opt/flightmode.  `number`: see `Hosts`.
    """
    installed, layers = installation(), (image_with_packages(suite=suite),)
    if release and suite == SUITE:
        layers = (release_layer(installed, layers[0]), *layers)
    disks = {
        name: Disk((image(suite=suite),)) if name in bare else Disk(layers, syncs=False) for name in (*MACHINES, *more)
    }
    with booted(disks, number) as hosts:
        yield Founder(hosts, hosts.scratch_dir / "cluster", installed.environment())


@contextmanager
def bare_founder() -> Iterator[Founder]:
    """Boot bare hosts, and use the checkout's `flightmode`.  `provision` must build everything."""
    with booted(dict.fromkeys(MACHINES, Disk((image(),)))) as hosts:
        yield Founder(hosts, hosts.scratch_dir / "cluster", {**os.environ, **mirror_variables()})


@contextmanager
def booted(disks: Mapping[str, Disk], number: int | None = None) -> Iterator[Hosts]:
    """Boot hosts with these disks.  A failure keeps their logs, and its message says where."""
    with Hosts(tuple(disks), disks, number) as hosts:
        try:
            hosts.boot()
            yield hosts
        except BaseException as failure:
            failure.add_note(f"the hosts' logs are in {keep_logs(hosts.machines.values())}")
            raise


@asynccontextmanager
async def writing(conninfo: str, writers: int = 8) -> AsyncIterator[ProxiedWorkload]:
    """Run an application whose clients write until the block ends."""
    async with ProxiedWorkload(conninfo, writers=writers, idle=4, newcomers=1) as application:
        await application.create_tables()
        application.start()
        yield application


async def acknowledged(application: ProxiedWorkload, count: int, within_s: float = 60.0) -> float:
    """Wait for `count` more acknowledged commits, and return how long that took."""
    began_s, before = time.monotonic(), commits(application)
    await until(
        lambda: commits(application) - before,
        f"{count} more commits",
        within_s,
        holds=lambda more: more >= count,
    )
    return time.monotonic() - began_s


def commits(application: ProxiedWorkload) -> int:
    """Count the acknowledged commits.  Rejected and unanswered transactions don't count."""
    return sum(each.outcome is CommitOutcome.ACKNOWLEDGED for each in application.history)


@dataclass(frozen=True)
class Told:
    """The answers that the clients got, compared with the rows in the database."""

    verdict: LedgerVerdict
    errors: ClientErrorSummary
    pause: WriteGap
    """The longest time in which no client got an acknowledgement."""
    faults: tuple[str, ...] = ()
    """The clients' errors with their times, for a search in the hosts' journals."""

    def __str__(self) -> str:
        lost = f"{self.verdict.acknowledged} acknowledged, {len(self.verdict.lost)} lost"
        pause = f"longest pause {self.pause.length_s:.2f} s, from {utc(self.pause.from_s)}"
        return "; ".join((lost, str(self.errors), pause, *self.faults))

    def has_only_allowed_errors(self) -> None:
        """Assert that no acknowledged commit is lost, and that all errors match guarantees.md."""
        assert self.verdict.is_consistent, self.verdict
        assert self.errors.has_only_allowed_errors, self.errors

    def undisturbed(self, pause_s: float) -> None:
        """Assert that no client saw even a retryable error, and no pause exceeded `pause_s`."""
        assert self.verdict.is_consistent, self.verdict
        assert self.errors == ClientErrorSummary(0, 0, 0, ()), self.errors
        assert self.verdict.rejected == self.verdict.unknown_commit_count == 0, self.verdict
        assert self.pause.length_s <= pause_s, str(self)


async def told(application: ProxiedWorkload) -> Told:
    """Stop the application, and check its history against the database."""
    await application.stop()
    rows, imbalance = await application.read_ledger_rows(), await application.read_imbalance()
    verdict = check_ledger(application.history, rows, imbalance=imbalance)
    times = [each.ended_s for each in application.history]
    pause = longest_write_gap(application.history, fault_s=min(times), until_s=max(times))
    faults = [f"{utc(each.at_s)} {each.who}: {each.message}" for each in application.faults]
    return Told(verdict, summarize_errors(application.faults), pause, tuple(faults))


def utc(boottime_s: float) -> str:
    """Format a CLOCK_BOOTTIME value as a UTC time of day, as the journals show it."""
    at_s = time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + boottime_s
    return f"{time.strftime('%H:%M:%S', time.gmtime(at_s))}.{int(at_s % 1 * 1000):03}"


TOOLS = ("debootstrap", "systemd-nspawn", "nft", "ssh", "ssh-keygen")


def missing(
    root: bool = os.geteuid() == 0,
    ci: bool = os.environ.get("CI") == "true",
    path: str | None = None,
) -> str | None:
    """Return why this machine can't run test hosts, or None if it can.

    In CI a missing tool raises HostsFailed, because a skipped test would go unnoticed there.
    """
    if not root:
        return "hosts need root"
    lacking = [tool for tool in TOOLS if shutil.which(tool, path=path) is None]
    if not lacking:
        return None
    told = f"{', '.join(lacking)}: not installed; ./dev test --stories installs it"
    if ci:
        raise HostsFailed(told)
    return told
