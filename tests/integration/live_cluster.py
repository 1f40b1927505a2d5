"""A running cluster for the tests of one file, with helpers to act as operator and as client.

It has real etcd, PostgreSQL, fences and agents, exactly as the demo starts them.
"""

import asyncio
import json
import os
import pwd
import shutil
import ssl
import sys
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from io import StringIO
from pathlib import Path
from types import MappingProxyType
from typing import Any

import aiohttp
import psycopg
import pytest
from rich.console import Console

from chaos.direct_workload import DirectWorkload
from flightmode.cli.output import render_status
from flightmode.config.derived.derived_values import api_url
from flightmode.demo.cluster.cluster import DemoCluster, DemoClusterState
from flightmode.demo.cluster.host_names import NODES
from flightmode.demo.lab.lab_interface import Lab
from flightmode.demo.load.lost_commit_check import CommitOutcome, LedgerVerdict, check_ledger
from flightmode.errors import FlightmodeError
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.node_addresses import QuickConfig
from flightmode.operations.status import fetch_full_status
from flightmode.pki import client_context
from tests.integration.postgres_server import FLAVOURS, Flavour
from tests.integration.server_dirs import with_logs
from tests.wait import until

BIN = Path("/usr/lib/postgresql/15/bin")
CLIENTS = 8
TIMING = MappingProxyType({"stable_after_flap_s": 1.0})
"""The demo's timing, but a returning standby is trusted sooner, because tests share the cluster."""

SLOW_DETECTION = MappingProxyType(
    {
        **TIMING,
        "ttl_s": 30.0,
        "suspect_after_s": 0.0,
        "standby_silent_s": 25.0,
        "standby_lost_s": 0.0,
        "hang_after_s": 0.0,
    }
)
"""For tests that are not about failure detection: a starved node does not look like a dead one."""

FORGETFUL = MappingProxyType({"wal_keep_size": "0", "min_wal_size": "8MB"})
"""Settings that make PostgreSQL remove WAL early, unless something such as a slot retains it."""

needs_servers = pytest.mark.skipif(
    not (BIN / "postgres").exists() or shutil.which("etcd") is None,
    reason="PostgreSQL 15 and etcd are needed",
)

_TABLES = "DROP TABLE IF EXISTS ledger, account"
_COMMAND_S = 240.0
"""A command may have to wait for a full clone of a node."""
_WHOLE_S = 120.0
"""A node may have to be rewound and then copied, while other clusters use the processors."""


@dataclass(frozen=True, slots=True)
class Ran:
    """The exit status and output of a command."""

    status: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        return json.loads(self.out)


@dataclass(frozen=True, slots=True)
class Answered:
    """The HTTP status and body of an answer from a node's API."""

    status: int
    text: str

    @property
    def json(self) -> Any:
        return json.loads(self.text)


@dataclass(frozen=True, slots=True)
class Live:
    """A running cluster, with the operator's certificate and command line."""

    cluster: DemoCluster
    lab: Lab
    toml: Path

    async def whole(self) -> DemoClusterState:
        what = "the cluster to be whole"
        return await self.cluster.wait_until(lambda picture: picture.is_healthy, what, _WHOLE_S)

    async def picture(self) -> DemoClusterState:
        return await self.cluster.wait_until(lambda _: True, "the store to answer")

    def home(self, node: str) -> Path:
        return self.cluster.directory / node

    def pid(self, node: str, what: str) -> int:
        """Return the pid of the `agent`, `fence` or `etcd` that was last started on that node."""
        return self.cluster.find_process(node, what).pid

    # ---------------------------------------------------------------- a person

    async def types(self, verb: str, *words: object, within_s: float = _COMMAND_S) -> Ran:
        argv = [verb, *map(str, words)]
        if verb != "replay":
            argv += ["--config", str(self.toml)]
        return await command(*argv, within_s=within_s)

    async def done(self, verb: str, *words: object) -> Ran:
        """Run a command, and assert that it succeeded."""
        ran = await self.types(verb, *words)
        assert ran.status == 0, f"{verb}: {ran.out}{ran.err}"
        return ran

    async def tells(self, words: str, *, node: str | None = None, exits: int | None = None) -> Ran:
        """Wait until `flightmode status` prints these words. `shows` explains the arguments."""
        what = f"status tells: {words}"

        async def text() -> str:
            return _printed(await self.status(node))

        await until(text, what, holds=lambda seen: words in seen, not_yet=FlightmodeError)
        return await self._confirm(lambda ran: words in _one_line(ran.out), what, node, exits)

    async def shows(
        self,
        holds: Callable[[Any], object],
        what: str,
        *,
        node: str | None = None,
        exits: int | None = None,
    ) -> Any:
        """Wait until `holds` accepts what `flightmode status --json` prints, and return that.

        `node`: ask only that node. `exits`: the exit status that the command must have.
        The wait asks the API from this process, because each command would cost a start of Python.
        """
        await until(lambda: self.status(node), what, holds=holds, not_yet=FlightmodeError)
        ran = await self._confirm(lambda ran: ran.out and holds(ran.json), what, node, exits, "--json")
        return ran.json

    async def _confirm(
        self,
        holds: Callable[[Ran], object],
        what: str,
        node: str | None,
        exits: int | None,
        *words: str,
    ) -> Ran:
        """Run `flightmode status` until `holds` and `exits` accept the result.

        Once is usually enough, but the command may ask a node whose view is one iteration old.
        """
        words += () if node is None else ("--node", node)
        return await until(
            lambda: self.types("status", *words),
            what,
            holds=lambda ran: exits in (None, ran.status) and holds(ran),
        )

    async def status(self, node: str | None = None) -> Any:
        """What `flightmode status --json` would show, asked from this process."""
        here = QuickConfig(self.toml)
        async with operator_client(here, here.find_operator_cert(None, node), node) as cluster:
            return await fetch_full_status(here, cluster)

    async def printed(self) -> str:
        """What `flightmode status` would print, as one line, asked from this process."""
        return _printed(await self.status())

    async def node(self, name: str) -> Any:
        """One node, as `flightmode status --json` shows it."""
        ran = await self.types("status", "--json")
        assert ran.out, ran.err
        return next(each for each in ran.json["nodes"] if each["name"] == name)

    # ---------------------------------------------------------------- a program

    async def asks(
        self,
        node: str,
        path: str,
        *,
        method: str = "GET",
        body: object = None,
        headers: Mapping[str, str] = MappingProxyType({}),
        certificate: bool = True,
    ) -> Answered:
        """Send one request to a node's API.  Without `certificate`, the client is anonymous."""
        operator = self.cluster.directory / "operator"
        tls = client_context(operator, "client")
        if not certificate:
            tls = ssl.create_default_context(cafile=str(operator / "ca.crt"))
        url = api_url(self.cluster.config, node) + path
        # The port of a new agent is open while its API still loads.
        timeout = aiohttp.ClientTimeout(total=30.0)
        async with (
            aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=tls), timeout=timeout) as session,
            session.request(method, url, json=body, headers=dict(headers)) as answer,
        ):
            return Answered(answer.status, await answer.text())

    async def sql(self, node: str, query: str) -> list[tuple[Any, ...]]:
        """Run a query on that node, over TLS and as the application's user.  Return its rows."""
        async with await psycopg.AsyncConnection.connect(
            self.cluster.conninfo(node), autocommit=True, connect_timeout=5
        ) as link:
            cursor = await link.execute(query.encode())
            return await cursor.fetchall() if cursor.description else []

    # ---------------------------------------------------------------- clients

    @asynccontextmanager
    async def writers(self) -> AsyncIterator[DirectWorkload]:
        """Run clients that write to a new ledger until the block ends."""
        leader = (await self.whole()).state.leader
        await self.sql(leader, _TABLES)
        nodes = {name: self.cluster.conninfo(name) for name in self.cluster.policy.database_nodes}
        async with DirectWorkload(nodes, clients=CLIENTS) as workload:
            await workload.create_tables()
            workload.start()
            # Some clients already write while the others are still logging in.
            await until(lambda: len(writing(workload)) == CLIENTS, "every client to write")
            yield workload

    @asynccontextmanager
    async def clients(self) -> AsyncIterator[DirectWorkload]:
        """Run writing clients.

        At the end they must still get answers, and their ledger must be sound.
        """
        async with self.writers() as workload:
            yield workload
            await acknowledged(workload)
            await workload.stop()
            verdict = await verdict_of(workload)
            assert verdict.is_consistent, verdict

    def log(self, node: str, what: str = "agent") -> str:
        return (self.home(node) / f"{what}.log").read_text()


def _printed(status: Any) -> str:
    text = StringIO()
    Console(file=text, width=200).print(render_status(status))
    return _one_line(text.getvalue())


def _one_line(text: str) -> str:
    return " ".join(text.split())


FAILED = pytest.StashKey[bool]()
"""Set on a test that has failed, so that its fixtures can see that during teardown."""


class Shared:
    """One cluster for the tests of a file.

    A failed test may leave the cluster in any state, so the next test gets a new one.
    """

    def __init__(
        self,
        make_lab: Callable[[tuple[str, ...]], Lab],
        *,
        backups: bool = False,
        timing: Mapping[str, float] = TIMING,
    ) -> None:
        self._timing = timing
        self._make_lab = make_lab
        self._backups = backups
        self._open = AsyncExitStack()
        self._live: Live | None = None

    @asynccontextmanager
    async def lent_to(self, test: pytest.Item) -> AsyncIterator[Live]:
        """Yield the cluster, and start it if needed.  A test that passes must leave it healthy."""
        if self._live is None:
            self._live = await self._open.enter_async_context(
                live(self._make_lab, backups=self._backups, timing=self._timing)
            )
        yield self._live
        if test.stash.get(FAILED, False):
            await self.close()

    async def close(self) -> None:
        self._live = None
        await self._open.aclose()


async def verdict_of(workload: DirectWorkload) -> LedgerVerdict:
    """Compare the answers that the clients got with the rows that the database has now."""
    rows, imbalance = await workload.read_ledger_rows(), await workload.read_imbalance()
    return check_ledger(workload.history, rows, imbalance=imbalance)


async def acknowledged(workload: DirectWorkload, count: int = CLIENTS, within_s: float = 60.0) -> None:
    """Wait until `count` more commits are acknowledged."""
    seen = len(workload.history)

    def news() -> int:
        return sum(each.outcome is CommitOutcome.ACKNOWLEDGED for each in workload.history[seen:])

    await until(lambda: news() >= count, f"{count} acknowledged commits", within_s)


def writing(workload: DirectWorkload) -> set[int]:
    """Return the clients that have had at least one commit acknowledged."""
    return {each.row.client for each in workload.history if each.outcome is CommitOutcome.ACKNOWLEDGED}


def errors_since(workload: DirectWorkload, number: int) -> list[str]:
    """Return the errors of the unacknowledged transactions, from index `number` on."""
    news = workload.history[number:]
    return [each.error for each in news if each.outcome is not CommitOutcome.ACKNOWLEDGED]


async def command(*argv: str, within_s: float = 60.0) -> Ran:
    """Run `flightmode …` as the user of the tests.

    It gets its own session, as a person's command does.  The kernel shares the CPU by session, so
    in ours it would compete with all other tests and miss its deadlines.
    """
    program = (sys.executable, "-m", "flightmode.cli.main")
    process = await asyncio.create_subprocess_exec(*program, *argv, stdout=-1, stderr=-1, start_new_session=True)
    try:
        async with asyncio.timeout(within_s):
            out, err = await process.communicate()
    except TimeoutError:
        process.kill()
        await process.wait()
        raise
    return Ran(process.returncode or 0, out.decode(), err.decode())


def owner() -> int:
    """The user that agents and Postgres run as."""
    return pwd.getpwnam("postgres").pw_uid if os.geteuid() == 0 else os.geteuid()


@asynccontextmanager
async def unborn(
    make_lab: Callable[[tuple[str, ...]], Lab],
    flavour: Flavour = FLAVOURS["15"],
    *,
    backups: bool | str = False,
    timing: Mapping[str, float] = TIMING,
) -> AsyncIterator[Live]:
    """Create the files of three nodes, and start nothing.  Everything is removed at the end."""
    async with (
        with_logs(make_lab(NODES)) as lab,
        DemoCluster(
            lab,
            flavour.bin_dir,
            timing=timing,
            parameters=FORGETFUL if backups else {},
            tls=flavour.tls,
            backups=backups,
        ) as cluster,
    ):
        yield Live(cluster, lab, cluster.write_operator_toml())


@asynccontextmanager
async def live(
    make_lab: Callable[[tuple[str, ...]], Lab],
    flavour: Flavour = FLAVOURS["15"],
    *,
    backups: bool = False,
    timing: Mapping[str, float] = TIMING,
) -> AsyncIterator[Live]:
    """Start a healthy cluster with the application's database."""
    async with unborn(make_lab, flavour, backups=backups, timing=timing) as made:
        await made.cluster.start()
        await made.cluster.make_database()
        yield made
