"""Creates, starts and stops real PostgreSQL servers for a test, through `PostgresServer`.

    async with Machine("15") as machine:
        ams = await machine.primary("ams")
        fra = await machine.standby("fra", of=ams)

The test does the fence's job: it runs the command that `write_start_config` returns, as the user `postgres`
if we are root. It finds a server's processes by their working directory, the data directory.

While a `Machine` is open, the product's short timeouts are lengthened. A test that needs one of
them to fire uses `Machine.real_timeouts`.
"""

import asyncio
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from types import TracebackType
from typing import Any, LiteralString, Self

import psutil
import psycopg
import pytest
from psycopg import sql
from psycopg.conninfo import make_conninfo

from bench.harness.ports import free_port
from bench.harness.scratch import scratch_dir
from chaos.programs import bin_dir
from flightmode.demo.lab.kill_processes import kill_until_none, remove_dir_and_shm
from flightmode.model.postgres.postgres_state import FenceView, PostgresRole, PostgresRunState, PostgresView
from flightmode.pki import CertificateAuthority, create_missing_secrets
from flightmode.postgres.port import StartCommand
from flightmode.postgres.server import PostgresServer
from flightmode.postgres.settings import PostgresConfig, PostgresPeer
from flightmode.postgres.sql import connection as connections
from flightmode.postgres.system.nonblocking_writes import NonblockingWriter
from tests.failure_logs import keep_logs
from tests.integration.fence_process import postgres_user
from tests.wait import WAIT_S, until

MEMBERS = ("ams", "fra", "lhr")
HOST = "127.0.0.1"
SMALL = (("shared_buffers", "16MB"), ("max_connections", "30"))


@dataclass(frozen=True, slots=True)
class Flavour:
    """A version of PostgreSQL, which may not be installed, and whether tests run it with TLS."""

    major: int
    bin_dir: Path
    tls: bool


FLAVOURS = {
    "15": Flavour(15, Path("/usr/lib/postgresql/15/bin"), tls=True),
    "16": Flavour(16, bin_dir("postgresql-16"), tls=True),
    "17": Flavour(17, bin_dir("postgresql-17"), tls=True),
    "18": Flavour(18, bin_dir("postgresql-18"), tls=False),
    "19": Flavour(19, bin_dir("postgresql-19"), tls=True),
}


def installed(flavour: str) -> bool:
    return (FLAVOURS[flavour].bin_dir / "postgres").exists()


def need(flavour: str) -> None:
    """Skip the test if that PostgreSQL is not installed. In CI, fail it instead."""
    if installed(flavour):
        return
    text = f"PostgreSQL {flavour} is not installed"
    if os.environ.get("CI"):
        pytest.fail(f"{text}, and CI tests with it")
    pytest.skip(text)


_SHORT_TIMEOUTS = (
    "settings._PEER_CONNECT_S",
    "server._LOOK_S",
    "server.AT_ONCE_S",
    "roles._ACT_S",
    "health.write_probe.PROBE_S",
    "health.promotion_readiness._ASK_S",
    "sql.login_sqlstate._ASKS_S",
    "system.nonblocking_reads.WITHIN_S",
)
"""The constants of `flightmode.postgres` that a stall of two seconds can exceed.

`roles._ACT_S` is longer, but must not end before a `statement_timeout` that is a second shorter.
"""


def _lengthen_timeouts(patch: pytest.MonkeyPatch) -> None:
    """Set the product's short timeouts to `WAIT_S`, so that a busy machine can't make them fire.

    An agent repeats an action that timed out, and observes again. A test does each only once.
    """
    for name in _SHORT_TIMEOUTS:
        patch.setattr(f"flightmode.postgres.{name}", WAIT_S)
    connect, write = connections._connect_as_superuser, NonblockingWriter.write_with_timeout
    patch.setattr(connections, "_connect_as_superuser", lambda config, _, name: connect(config, WAIT_S, name))
    patch.setattr(
        NonblockingWriter,
        "write_with_timeout",
        lambda self, what, work, *_: write(self, what, work, WAIT_S),
    )


class Machine:
    """Up to three database nodes on loopback ports, in a temporary directory."""

    def __init__(self, flavour: str) -> None:
        self.flavour = FLAVOURS[flavour]
        self.base = scratch_dir("fm-pg-")
        self._timeouts = pytest.MonkeyPatch()
        self._logs = ExitStack()
        self._logs.enter_context(keep_logs(self.base))
        self.user = postgres_user()
        self.base.chmod(0o755)
        self._own(self.base)
        self._ports = {name: free_port() for name in MEMBERS}
        self.nodes: dict[str, Node] = {}
        create_missing_secrets(self.base / "secrets")
        if self.flavour.tls:
            authority = CertificateAuthority.create("test")
            for name in MEMBERS:
                authority.issue_node(name, [HOST]).save(self.base / name / "tls", "node")
        for path in self.base.rglob("*"):
            self._own(path)

    def _own(self, path: Path) -> None:
        if os.geteuid() == 0:
            os.chown(path, self.user.pw_uid, self.user.pw_gid)

    async def __aenter__(self) -> Self:
        _lengthen_timeouts(self._timeouts)
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._timeouts.undo()
        for node in self.nodes.values():
            await node.end()
        self._logs.close()
        remove_dir_and_shm(self.base)

    @contextmanager
    def real_timeouts(self) -> Iterator[None]:
        """Restore the product's own timeouts, for calls that are expected to time out."""
        self._timeouts.undo()
        try:
            yield
        finally:
            _lengthen_timeouts(self._timeouts)

    def config(self, name: str) -> PostgresConfig:
        home = self.base / name
        peers = tuple(PostgresPeer(each, HOST, self._ports[each]) for each in MEMBERS if each != name)
        how = "hostssl" if self.flavour.tls else "host"
        return PostgresConfig(
            name=name,
            host=HOST,
            port=self._ports[name],
            data_dir=home / "data",
            bin_dir=self.flavour.bin_dir,
            socket_dir=home / "run",
            secrets_dir=self.base / "secrets",
            log=home / "state" / "postgres.log",
            tls_dir=home / "tls" if self.flavour.tls else None,
            peers=peers,
            parameters=SMALL,
            hba=(f"{how} all all 127.0.0.0/8 scram-sha-256",),
            user=self.user.pw_name,
            uid=self.user.pw_uid,
            gid=self.user.pw_gid,
            pg_major=self.flavour.major,
        )

    def node(self, name: str, **changed: Any) -> Node:
        """Add a node without starting it. `changed` overrides fields of its configuration."""
        config = replace(self.config(name), **changed)
        home = config.data_dir.parent
        home.mkdir(exist_ok=True)
        self._own(home)
        self.nodes[name] = Node(config)
        return self.nodes[name]

    async def primary(self, name: str = "ams", **changed: Any) -> Node:
        """Start and prepare a new primary, with a slot for each peer."""
        node = self.node(name, **changed)
        await self.unpack(node.config.data_dir)
        await node.start(PostgresRole.PRIMARY)
        await node.server.prepare_primary(tuple(peer.name for peer in node.config.peers))
        return node

    async def standby(self, name: str, of: Node, **changed: Any) -> Node:
        """Clone a server, start the clone, and wait until both report that it streams."""
        node = self.node(name, **changed)
        await node.server.clone(of.config.name)
        await node.start(PostgresRole.STANDBY, of)
        await node.until("it streams", lambda seen: bool(seen.receiver and seen.receiver.streaming))
        # A receiver reports `streaming` once it is connected, before it has asked for any WAL.
        await of.until(f"{name} streams", lambda seen: (row := seen.find_replica(name)) and row.streaming)
        return node

    async def unpack(self, into: Path) -> None:
        """Create a data directory by copying a template, which each process makes only once."""
        made = _MADE.get(self.flavour.major)
        if made is None:
            made = await self._make()
        await asyncio.to_thread(subprocess.run, ["cp", "-a", str(made), str(into)], check=True)

    async def _make(self) -> Path:
        home = scratch_dir("fm-made-")
        self._own(home)
        config = replace(self.config("ams"), data_dir=home / "data", socket_dir=home / "run")
        await PostgresServer(config).initdb()
        _MADE[self.flavour.major] = home / "data"
        return home / "data"


_MADE: dict[int, Path] = {}


def forget_what_was_made() -> None:
    """Remove the templates of `Machine.unpack`."""
    while _MADE:
        shutil.rmtree(_MADE.popitem()[1].parent)


class Node:
    """One PostgreSQL server, and the `PostgresServer` that manages it."""

    def __init__(self, config: PostgresConfig) -> None:
        self.config = config
        self.server = PostgresServer(config)
        self.process: subprocess.Popen[bytes] | None = None
        self.argv: tuple[str, ...] = ()

    @property
    def log(self) -> Path:
        return self.config.log

    async def launch(self, role: PostgresRole, following: Node | None = None, *, admit: bool = True) -> None:
        """Configure and start the server. Don't wait until it answers."""
        to = following.config.name if following else None
        command = await self.server.write_start_config(role, following=to, admit=admit)
        self.argv = command.argv
        self.process = self._spawn(command)

    def _spawn(self, command: StartCommand) -> subprocess.Popen[bytes]:
        root = os.geteuid() == 0
        with command.log.open("ab") as log:
            return subprocess.Popen(
                command.argv,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=command.directory,
                env=dict(command.environment),
                user=command.uid if root else None,
                group=command.gid if root else None,
                extra_groups=[] if root else None,
                start_new_session=True,
            )

    async def start(self, role: PostgresRole, following: Node | None = None, *, admit: bool = True) -> PostgresView:
        """Start, and wait until it answers in that role."""
        await self.launch(role, following, admit=admit)
        return await self.until(f"it is a {role.value}", lambda seen: seen.run == role.value)

    def living(self) -> list[psutil.Process]:
        """Return the server's processes, including those that have lost their postmaster."""
        return [each for each in psutil.process_iter() if self._is_ours(each)]

    def _is_ours(self, process: psutil.Process) -> bool:
        try:
            here = process.cwd() == str(self.config.data_dir)
            return here and process.status() != psutil.STATUS_ZOMBIE
        except psutil.Error:
            return False

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    def backends(self, title: str) -> list[psutil.Process]:
        """Return the postmaster's children whose process title contains `title`."""
        found = []
        for child in psutil.Process(self.pid).children():
            try:
                if title in " ".join(child.cmdline()):
                    found.append(child)
            except psutil.Error:
                continue
        return found

    def backend(self, title: str) -> psutil.Process | None:
        """Return the first of `backends`, or None."""
        return next(iter(self.backends(title)), None)

    async def no_walsenders(self) -> None:
        """Wait until no walsender is left. One outlives its client briefly, and holds its slot."""
        query = "SELECT pid FROM pg_stat_replication"
        await until(lambda: self.sql(query), f"{self.config.name} has no walsender", equals=[])

    def view(self) -> FenceView:
        running = self.process is not None and self.process.poll() is None
        return FenceView(True, running=running, tree_empty=not running and not self.living())

    async def look(self) -> PostgresView:
        """Observe the server once, as an agent does. It may not answer."""
        return await self.server.observe(self.view())

    async def observe(self, hand: PostgresServer | None = None) -> PostgresView:
        """Observe until the server answers or refuses. `hand` replaces the node's own `server`."""

        async def answered() -> PostgresView | None:
            seen = await (hand or self.server).observe(self.view())
            missed = seen.run in (PostgresRunState.STARTING, PostgresRunState.SILENT) and not seen.last_words
            return None if missed else seen

        found = await until(answered, f"{self.config.name} answers")
        assert isinstance(found, PostgresView)
        return found

    async def left(self) -> PostgresView:
        """Observe the server, without the free disk space, which other programs change."""
        return replace(await self.observe(), disk_free=1.0)

    async def until(self, what: str, holds: Any, within_s: float = WAIT_S) -> PostgresView:
        async def look() -> PostgresView | None:
            seen = await self.look()
            return seen if holds(seen) else None

        try:
            found = await until(look, f"{self.config.name}: {what}", within_s)
        except AssertionError as late:
            said = self.log.read_text()[-1500:] if self.log.exists() else "nothing"
            raise AssertionError(f"{late}\n{await self.look()}\nthe server said:\n{said}") from None
        assert isinstance(found, PostgresView)
        return found

    async def stop(self, how: signal.Signals = signal.SIGINT, within_s: float = WAIT_S) -> PostgresView:
        """Signal the postmaster (fast by default), and wait until nothing is left."""
        assert self.process is not None
        os.kill(self.pid, how)
        await self.gone(within_s)
        return await self.observe()

    async def gone(self, within_s: float = WAIT_S) -> None:
        async def nothing_left() -> bool:
            view = self.view()
            return not view.running and view.tree_empty

        await until(nothing_left, f"{self.config.name} is gone", within_s)

    async def sql(self, query: LiteralString | sql.Composed, *values: Any) -> list[tuple[Any, ...]]:
        """Run a query as the superuser, in a new session. A commit waits as a client's does."""
        async with await psycopg.AsyncConnection.connect(
            host=str(self.config.socket_dir),
            port=self.config.port,
            user="postgres",
            dbname="postgres",
            autocommit=True,
            # Some tests give the database or the role a short timeout.
            options="-c statement_timeout=0",
        ) as connection:
            cursor = await connection.execute(query, values or None)
            return await cursor.fetchall() if cursor.description else []

    def client(self, role: str = "app", secret: str = "app") -> str:
        """Return the connection string of a client. `secret` names the file with its password."""
        tls = self.config.tls_dir
        mode = {"sslmode": "verify-full", "sslrootcert": str(tls / "ca.crt")} if tls else {}
        return make_conninfo(
            host=HOST,
            port=self.config.port,
            user=role,
            password=(self.config.secrets_dir / secret).read_text().strip(),
            dbname="postgres",
            connect_timeout=WAIT_S,
            **mode,
        )

    async def end(self) -> None:
        """Kill all processes of the server, whatever state it is in."""
        await self.server.close()
        if self.process is not None:
            kill_until_none(lambda: (each.pid for each in self.living()))
            self.process.wait(WAIT_S)
            await self.gone()
