"""The servers of one batch of generated databases: a node of the cluster, and a plain server."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import psycopg
from psycopg.conninfo import make_conninfo

from bench.databases.schema_comparison import Answers, record_answers
from bench.databases.schema_grammar import Case
from bench.databases.schema_values import NEW_OWNER
from bench.harness.postgres_servers import HOST, Server, room
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.model.wal.lsn import Lsn
from flightmode.operations.backups.restore_beside_cluster import NodeRestore
from flightmode.operations.local.progress_events import Report
from flightmode.parts.undo.operations.look_after_commit import AfterCommitLook
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system.run_program import run_as_postgres
from tests.integration.mistakes import shop_on
from tests.integration.postgres_server import SMALL, Machine, Node

_OF_PLAIN = """
wal_level = logical
shared_buffers = '32MB'
max_connections = 30
"""
_OF_NODE = (
    *SMALL,
    # The only commits are then those of the checker and of the commands.
    ("autovacuum", "off"),
    ("wal_retrieve_retry_interval", "50ms"),
    ("wal_receiver_status_interval", "1s"),
)


@dataclass
class Site:
    """A server on which the checker builds databases, and logs in as their owners."""

    port: int
    bin_dir: Path
    superuser_host: str = HOST
    _originals: dict[tuple[int, tuple[str, ...]], Answers] = field(default_factory=dict)

    def conninfo(self, database: str, role: str) -> str:
        host = self.superuser_host if role == "postgres" else HOST
        return make_conninfo(host=host, port=self.port, dbname=database, user=role)

    def execute(self, database: str, role: str, *statements: str) -> list[Any]:
        """Run each statement as one transaction, and return the rows of the last."""
        rows = list[Any]()
        conninfo = self.conninfo(database, role)
        with psycopg.connect(conninfo, autocommit=True, client_encoding="UTF8") as link:
            for each in statements:
                cursor = link.execute(each.encode())
                rows = cursor.fetchall() if cursor.description else []
        return rows

    def administer(self, *statements: str) -> list[Any]:
        return self.execute("postgres", "postgres", *statements)

    def create_role(self, role: str, options: str = "") -> None:
        if not self.administer(f"SELECT 1 FROM pg_roles WHERE rolname = '{role}'"):
            self.administer(f"CREATE ROLE {role} LOGIN {options}")

    def create_empty(self, case: Case, database: str, owner: str) -> None:
        """Create a database with the case's locale, settings and extensions, as a provider does."""
        self.create_role(owner)
        self.administer(
            f"CREATE DATABASE {database} OWNER {owner} TEMPLATE template0 STRATEGY file_copy "
            f"ENCODING UTF8 {case.locale}"
        )
        schema = case.extension_schema
        self.execute(
            database,
            "postgres",
            f"CREATE SCHEMA IF NOT EXISTS {schema} AUTHORIZATION {owner}",
            *(f"CREATE EXTENSION {each} SCHEMA {schema}" for each in case.extensions),
            *(each.format(database=database, owner=owner) for each in case.settings.values()),
        )

    def build(self, case: Case, database: str, *then: str) -> None:
        self.create_empty(case, database, case.owner)
        self.execute(database, case.owner, *case.statements, *then)

    def drop(self, database: str) -> None:
        self.administer(f"DROP DATABASE IF EXISTS {database} (FORCE)")

    def record(self, case: Case, database: str, role: str = "") -> Answers:
        conninfo = self.conninfo(database, role or case.owner)
        return record_answers(conninfo, self.bin_dir, case.questions)

    def record_original(self, case: Case, *then: str) -> Answers:
        """Return the answers of a database that no command has touched.  `then` has run in it."""
        if (case.seed, then) not in self._originals:
            self.build(case, "original", *then)
            self._originals[case.seed, then] = self.record(case, "original")
            self.drop("original")
        return self._originals[case.seed, then]


@dataclass(frozen=True, slots=True)
class Servers:
    machine: Machine
    node: Node
    ours: Site
    """The node."""
    plain: Site
    """It holds the originals, is the source of imports, and loads exports."""


@asynccontextmanager
async def start_servers(major: int) -> AsyncIterator[Servers]:
    async with Machine(str(major)) as machine:
        trusted = ("host all all 127.0.0.0/8 trust",)
        node = machine.node("ams", parameters=_OF_NODE, hba=trusted, tls_dir=None)
        await machine.unpack(node.config.data_dir)
        await node.start(PostgresRole.PRIMARY)
        await node.server.prepare_primary(())
        config = node.config
        ours = Site(config.port, config.bin_dir, str(config.socket_dir))
        ours.create_role(NEW_OWNER)
        with room("fm-plain-") as base:
            server = Server(base, "plain", settings=_OF_PLAIN, bin_dir=config.bin_dir)
            server.create()
            server.start()
            try:
                yield Servers(machine, node, ours, Site(server.port, config.bin_dir))
            finally:
                server.stop(immediate=True)


async def copy_node(servers: Servers, name: str) -> ScratchServer:
    """Start a copy of the idle node's files, as a restore of this moment would."""
    config = servers.node.config
    copy = ScratchServer(config, config.data_dir.with_name(name))
    await copy.reset_directories()
    servers.ours.administer("CHECKPOINT")
    await run_as_postgres(config, ("cp", "-aT", str(config.data_dir), str(copy.data_dir)))
    (copy.data_dir / "postmaster.pid").unlink()
    await copy.start()
    return copy


class SharedScratch(ScratchServer):
    """A link to one of two copies, which all databases of a batch share."""

    def __init__(self, config: PostgresConfig, before: ScratchServer, after: ScratchServer) -> None:
        super().__init__(config, config.data_dir.with_name("restored"))
        self.before, self.after = before, after

    def show(self, copy: ScratchServer) -> None:
        self.room.unlink(missing_ok=True)
        self.room.symlink_to(copy.room)

    async def remove(self) -> None:
        """Make the server unreachable, as its removal does."""
        await asyncio.to_thread(self.room.unlink, missing_ok=True)


@dataclass(frozen=True, slots=True)
class _SharedRestoring(NodeRestore):
    """Takes a running copy in place of a backup and its WAL."""

    async def start_scratch_server(self, wall_s: float | None, before: Lsn | None = None) -> Any:
        scratch = self.scratch
        assert isinstance(scratch, SharedScratch)
        if isinstance(self.look_ahead, AfterCommitLook):
            scratch.show(scratch.after)
            await self.look_ahead.export(())
        scratch.show(scratch.before)


def share_restores(node: Node, scratch: SharedScratch, report: Report) -> NodeRestore:
    real = shop_on(node).restoring
    return _SharedRestoring(real.archive, real.server, scratch, report)


def drop_strays(servers: Servers, copy: ScratchServer, wanted: Sequence[str]) -> None:
    """Drop the databases that a command has left in a shared copy."""
    site = replace(servers.ours, superuser_host=str(copy.room))
    for (name,) in site.administer("SELECT datname FROM pg_database WHERE NOT datistemplate"):
        if name not in (*wanted, "postgres"):
            site.drop(name)
