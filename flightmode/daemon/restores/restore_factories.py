"""Builds what restores and staging copies need on a node."""

import json
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractContextManager, asynccontextmanager
from dataclasses import replace
from functools import partial

from flightmode.agent.clock import SystemClock
from flightmode.backups.pgbackrest.find_stanzas import PairedStanzaFinder, StanzaFinder
from flightmode.backups.pgbackrest.repository import PgBackRest
from flightmode.backups.pgbackrest.settings import ArchiveConfig
from flightmode.config import etcd_endpoints
from flightmode.daemon.factories import archive_config, postgres_config, second_archive_config
from flightmode.daemon.restores.witness_wal_sources import build_live_witness, build_witness_for_empty_node
from flightmode.errors import ConfigError, RequestWrong
from flightmode.model.backups.backup_archive import Lineage
from flightmode.model.backups.staging_copy_record import SETTINGS
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.operations.backups.choose_stanza import StanzaChooser
from flightmode.operations.backups.commit_after_restore_target import (
    is_storage_taken,
    read_reported_lineage,
    request_marker_commit,
)
from flightmode.operations.backups.restore_beside_cluster import NodeRestore
from flightmode.operations.backups.restore_from_either_storage import PairedRestore
from flightmode.operations.backups.restore_into_empty_node import (
    RestoredDatabase,
    read_cluster_state,
    restore_into_empty_node,
)
from flightmode.operations.clients.submit_and_await_request import operator_tls_context
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report, ignore_progress
from flightmode.parts.staging.operations import manage_copies
from flightmode.parts.staging.operations.manage_copies import StagingCopyManager
from flightmode.parts.staging.postgres.build_copy import ReadyStagingCopy, StagingCopyBuilder
from flightmode.parts.staging.proxy.settings import USERS, build_proxy_settings, pool_users, render_user_list
from flightmode.parts.staging.steward.copy_lifetime_duty import StagingRecordFile
from flightmode.path_exists import path_exists
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.system.os_user import look_up_system_user
from flightmode.postgres.wal.position_and_retention_slot import LocalWal
from flightmode.process.drop_root_file_rights import limit_writes_to_user
from flightmode.store.etcd import EtcdStore


def act_as_postgres_user(cluster_dir: ClusterDir) -> AbstractContextManager[None]:
    """Let root's command change only what PostgreSQL's user can.  Raises ConfigInvalid."""
    user = look_up_system_user(cluster_dir.config.postgres.user)
    return limit_writes_to_user(user.pw_uid, user.pw_gid)


def build_locked_restore(cluster_dir: ClusterDir, name: str, report: Report, *, stays: bool = False) -> NodeRestore:
    """Build a restore on this node, and keep all others out until this process ends.

    Only with `stays` does it use the directory of the copy that is left for a person.
    Raises RequestOpen if another restore is running there.
    """
    persons_copy, temporary_copy = list_restored_copies(cluster_dir, name)
    restoring = build_restore_into(persons_copy if stays else temporary_copy, cluster_dir, name, report)
    persons_copy.lock_directory()
    return replace(restoring, witness=build_live_witness(cluster_dir.config, name))


def build_read_only_restore(cluster_dir: ClusterDir, name: str, report: Report) -> NodeRestore:
    """Like `build_locked_restore`, but without the lock, for a command that only reads the backups."""
    _, temporary_copy = list_restored_copies(cluster_dir, name)
    return build_restore_into(temporary_copy, cluster_dir, name, report)


def list_restored_copies(cluster_dir: ClusterDir, name: str) -> tuple[ScratchServer, ScratchServer]:
    """Return the copy that stays for a person, and the temporary one of all other restores.  Neither need exist."""
    config = postgres_config(cluster_dir.config, name)
    locations = cluster_dir.node_locations(name)
    temporary_copy = ScratchServer(config, locations.restoring_dir, kept_room=locations.restored_dir)
    return ScratchServer(config, locations.restored_dir), temporary_copy


def build_restore_into(scratch: ScratchServer, cluster_dir: ClusterDir, name: str, report: Report) -> NodeRestore:
    first, second = _load_storages(cluster_dir, name, report)
    archive = PgBackRest(first)
    server = LocalWal(postgres_config(cluster_dir.config, name))

    async def mark(within_s: float) -> None:
        async with _open_store(cluster_dir, name) as store:
            await request_marker_commit(store, cluster_dir.config.cluster.name, within_s)

    async def reported() -> Lineage | None:
        async with _open_store(cluster_dir, name) as store:
            return await read_reported_lineage(store, cluster_dir.config.cluster.name)

    async def is_taken() -> bool:
        async with _open_store(cluster_dir, name) as store:
            return await is_storage_taken(store, cluster_dir.config.cluster.name)

    choose = build_backup_chooser(cluster_dir, name, scratch, report).choose_backups
    restoring = PairedRestore(
        archive, server, scratch, report, mark=mark, reported=reported, choose=choose, is_taken=is_taken
    )
    return replace(restoring, second=None if second is None else PgBackRest(second), is_second=first.is_second)


def _load_storages(cluster_dir: ClusterDir, name: str, report: Report) -> tuple[ArchiveConfig, ArchiveConfig | None]:
    """Return the storages whose keys this node has.  One is enough.  Raises like `archive_config`."""
    config, risk = cluster_dir.config, "which may lack the latest changes"
    try:
        second = second_archive_config(config, name)
    except ConfigError as failure:
        first = archive_config(config, name)
        report(Caution(f"reading only the first storage, {risk}: {failure.message}"))
        return first, None
    try:
        return archive_config(config, name), second
    except ConfigError as failure:
        if second is None:
            raise
        report(Caution(f"reading only the second storage, {risk}: {failure.message}"))
        return second, None


def build_backup_chooser(
    cluster_dir: ClusterDir, name: str, scratch: ScratchServer, report: Report, named: str | None = None
) -> StanzaChooser:
    """Build the choice of the cluster whose backups are restored into `scratch`."""
    (first, second), into = _load_storages(cluster_dir, name, ignore_progress), scratch.data_dir

    async def ask_etcd() -> str | None:
        known = await _read_known_cluster(cluster_dir, name)
        return None if known is None else known.system_identifier

    if second is not None:
        return StanzaChooser(PairedStanzaFinder(first, second, into), report, named, ask_etcd)
    stanzas = StanzaFinder(first, into, lacks_other_key=cluster_dir.config.backup.second is not None)
    return StanzaChooser(stanzas, report, named, ask_etcd)


async def _read_known_cluster(cluster_dir: ClusterDir, name: str) -> ClusterState | None:
    async with _open_store(cluster_dir, name) as store:
        return await read_cluster_state(store, cluster_dir.config.cluster.name)


async def restore_node(
    cluster_dir: ClusterDir, name: str, doing: NodeRestore, choosing: StanzaChooser, wall_s: float | None
) -> RestoredDatabase:
    """Restore into this node's empty data directory.  Raises like `restore_into_empty_node`."""
    known = await _read_known_cluster(cluster_dir, name)
    witness = build_witness_for_empty_node(cluster_dir.config, name, choosing.stanzas, is_same_cluster=bool(known))
    return await restore_into_empty_node(replace(doing, witness=witness), choosing, wall_s, known)


@asynccontextmanager
async def _open_store(cluster_dir: ClusterDir, name: str) -> AsyncIterator[EtcdStore]:
    tls = operator_tls_context(cluster_dir, cluster_dir.find_operator_cert(None, name))
    store = EtcdStore(etcd_endpoints(cluster_dir.config), tls, clock=SystemClock().now_s)
    try:
        yield store
    finally:
        await store.close()


def is_operator_machine(cluster_dir: ClusterDir) -> bool:
    """Whether this machine is none of the cluster's, so that a restore must go to a node over SSH."""
    if cluster_dir.is_installed:
        return False
    places = {cluster_dir.node_locations(each).data_dir.parent for each in cluster_dir.config.nodes}
    return not any(path_exists(each) for each in places)


def local_node_name(cluster_dir: ClusterDir, node: str | None, verb: str) -> str:
    """Return the local database node's name.

    Raises RequestWrong if there is none, or more than one.
    """
    databases = [n for n, each in cluster_dir.config.nodes.items() if each.kind == "database"]
    name = cluster_dir.require_node(node) if node is not None else cluster_dir.find_own_node()
    local = [each for each in databases if path_exists(cluster_dir.node_locations(each).data_dir.parent)]
    if name in local:
        return name
    # Real nodes all have the same path. Those of the demo each have their own.
    if len({cluster_dir.node_locations(each).data_dir for each in local}) > 1:
        raise RequestWrong(f"this machine has several database nodes: add --node {' or --node '.join(local)}")
    text = f"`{verb}` needs PostgreSQL and a disk: run this on {' or '.join(databases)}, or on your own computer"
    raise RequestWrong(text, hint="flightmode status")


def build_staging_factory(cluster_dir: ClusterDir, report: Report) -> manage_copies.Here:
    """Return a factory for the staging commands of a node whose files are on this machine."""

    def of(name: str) -> StagingCopyManager:
        server, room = postgres_config(cluster_dir.config, name), cluster_dir.node_locations(name).staging_dir
        copy = StagingCopyBuilder(server, room, cluster_dir.config.postgres.staging_user)
        restoring = partial(build_restore_into, copy.scratch, cluster_dir, name, report)
        book = StagingRecordFile(room, (server.uid, server.gid))

        def proxy(ready: ReadyStagingCopy, port: int, at: int) -> Mapping[str, str]:
            settings = build_proxy_settings(cluster_dir.config, server.host, port, at, copy.home)
            return {USERS: render_user_list(ready.logins.secrets), SETTINGS: json.dumps(settings)}

        ports = (server.port + 1, cluster_dir.config.proxy.port + 1)
        pooled = pool_users(cluster_dir.config)
        return StagingCopyManager(server.host, *ports, proxy, pooled, restoring, copy, book, report)

    return of
