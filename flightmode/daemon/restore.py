"""Builds what restores and staging copies need on a node."""

import json
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractContextManager, asynccontextmanager
from functools import partial

from flightmode.agent.clock import SystemClock
from flightmode.config import etcd_endpoints
from flightmode.config.derive import login_at
from flightmode.daemon.factories import archive_config, postgres_config
from flightmode.errors import RequestWrong
from flightmode.model.archive import Lineage
from flightmode.model.staging import SETTINGS
from flightmode.operations.backups.choose_cluster import Choosing
from flightmode.operations.backups.end_marker import have_marked, is_storage_taken, reported_lineage
from flightmode.operations.backups.restore import Restoring
from flightmode.operations.backups.restore_as_database import (
    NewDatabase,
    as_database,
    known_cluster,
)
from flightmode.operations.clients.requests import context_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Report
from flightmode.parts.staging.operations import copy as copies
from flightmode.parts.staging.operations.copy import Copying
from flightmode.parts.staging.postgres.copy import Ready, Staging
from flightmode.parts.staging.proxy.settings import USERS, pool_users, settings_beside, users_text
from flightmode.parts.staging.steward.copy import Book
from flightmode.postgres.restore.server import Scratch
from flightmode.postgres.system.os_user import system_user
from flightmode.postgres.wal.retention import Archiving
from flightmode.process.file_rights import limit_command
from flightmode.provision.units import PROGRAM
from flightmode.repository.pgbackrest import PgBackRest
from flightmode.repository.stanzas import Stanzas
from flightmode.store.etcd import EtcdStore


def limit_to_postgres(here: ClusterDir) -> AbstractContextManager[None]:
    """Let root's command change only what PostgreSQL's user can.  Raises ConfigInvalid."""
    user = system_user(here.config.postgres.user)
    return limit_command(user.pw_uid, user.pw_gid)


def restoring_on(here: ClusterDir, name: str, report: Report) -> Restoring:
    """Build a restore on this node, and lock its directory until this process ends.

    Raises RequestOpen if another restore is running there.
    """
    scratch = Scratch(postgres_config(here.config, name), here.locations(name).restored_dir)
    restoring = restoring_into(scratch, here, name, report)
    scratch.claim()
    return restoring


def reading_on(here: ClusterDir, name: str, report: Report) -> Restoring:
    """Like `restoring_on`, but without the lock, for a command that only reads the backups."""
    scratch = Scratch(postgres_config(here.config, name), here.locations(name).restored_dir)
    return restoring_into(scratch, here, name, report)


def restoring_into(scratch: Scratch, here: ClusterDir, name: str, report: Report) -> Restoring:
    archive = PgBackRest(archive_config(here.config, name))
    server = Archiving(postgres_config(here.config, name))

    async def mark(within_s: float) -> None:
        async with _store(here, name) as store:
            await have_marked(store, here.config.cluster.name, within_s)

    async def reported() -> Lineage | None:
        async with _store(here, name) as store:
            return await reported_lineage(store, here.config.cluster.name)

    async def is_taken() -> bool:
        async with _store(here, name) as store:
            return await is_storage_taken(store, here.config.cluster.name)

    elsewhere = choosing_on(here, name, scratch, report).elsewhere
    return Restoring(
        archive,
        server,
        scratch,
        report,
        mark=mark,
        reported=reported,
        elsewhere=elsewhere,
        is_taken=is_taken,
    )


def choosing_on(
    here: ClusterDir, name: str, scratch: Scratch, report: Report, named: str | None = None
) -> Choosing:
    """Build the choice of the cluster whose backups are restored into `scratch`."""
    return Choosing(Stanzas(archive_config(here.config, name), scratch.data_dir), report, named)


async def fill_node(
    here: ClusterDir, name: str, doing: Restoring, choosing: Choosing, wall_s: float | None
) -> NewDatabase:
    """Restore into this node's empty data directory.  Raises like `as_database`."""
    async with _store(here, name) as store:
        known = await known_cluster(store, here.config.cluster.name)
    return await as_database(doing, choosing, wall_s, known)


@asynccontextmanager
async def _store(here: ClusterDir, name: str) -> AsyncIterator[EtcdStore]:
    tls = context_of(here, here.tls(None, name))
    store = EtcdStore(etcd_endpoints(here.config), tls, clock=SystemClock().now_s)
    try:
        yield store
    finally:
        await store.close()


def this_machine(here: ClusterDir, node: str | None, verb: str) -> str:
    """Return the local database node's name.

    Raises RequestWrong, with an ssh hint, if there is none.
    """
    databases = [n for n, each in here.config.nodes.items() if each.kind == "database"]
    name = here.known(node) if node is not None else here.here()
    if name in databases and here.locations(name).data_dir.parent.exists():
        return name
    login = login_at(here.config, here.config.nodes[databases[0]].host)
    text = f"`{verb}` needs PostgreSQL and a disk: run this on {' or '.join(databases)}"
    raise RequestWrong(text, hint=f"ssh {login} {PROGRAM} {verb} --help")


def copies_on(here: ClusterDir, report: Report) -> copies.Here:
    """Return a factory for the staging commands of a node whose files are on this machine."""

    def of(name: str) -> Copying:
        server, room = postgres_config(here.config, name), here.locations(name).staging_dir
        copy = Staging(server, room, here.config.postgres.staging_user)
        restoring = partial(restoring_into, copy.scratch, here, name, report)
        book = Book(room, (server.uid, server.gid))

        def proxy(ready: Ready, port: int, at: int) -> Mapping[str, str]:
            settings = settings_beside(here.config, server.host, port, at, copy.home)
            return {USERS: users_text(ready.logins.secrets), SETTINGS: json.dumps(settings)}

        ports = (server.port + 1, here.config.proxy.port + 1)
        pooled = pool_users(here.config)
        return Copying(server.host, *ports, proxy, pooled, restoring, copy, book, report)

    return of
