"""Builds the duties that only the steward of a database node has.  A witness does not load this module."""

from collections.abc import Iterator
from functools import partial

import structlog

from flightmode.agent.clock import SystemClock
from flightmode.alerts.status_client import ApiStatusClient
from flightmode.backups import user_wal_archive
from flightmode.backups.pgbackrest.repository import PgBackRest
from flightmode.config import Config, locations_of
from flightmode.config.derived.derived_values import api_url, list_database_nodes
from flightmode.daemon.duties.backup_duties import build_backup_duties
from flightmode.daemon.factories import archive_config, postgres_config
from flightmode.errors import FlightmodeError
from flightmode.model.monitoring.resource_limits import LIMITS_DUTY
from flightmode.model.postgres.damaged_pages import PAGES_DUTY
from flightmode.pki.tls_contexts import fast_client_context
from flightmode.postgres.datadir.replaced_dirs import ReplacedDirUpkeep
from flightmode.postgres.health.page_checksums import PageChecksums
from flightmode.postgres.health.reindex_advisories import record_outdated_indexes
from flightmode.postgres.health.run_wraparound_vacuum import freeze_oldest_tables
from flightmode.postgres.health.sessions_and_locks import PrimarySessions
from flightmode.postgres.limits.measure_per_database_usage import DatabaseLimits
from flightmode.postgres.limits.measure_server_wide_usage import measure_server_limits
from flightmode.postgres.major_upgrade.rebuild_text_search_indexes import rebuild_marked_indexes
from flightmode.postgres.replication_origins import ReplicationOrigins
from flightmode.postgres.sql.lift_import_workers import lift_import_workers
from flightmode.postgres.wal.sync_standby_logical_slots import LogicalSlots
from flightmode.postgres.wal.user_archive_command import UserArchive
from flightmode.process.symlink_safe_path import GuardedPath
from flightmode.steward import (
    drop_replication_origins,
    expire_old_data,
    reindex_after_upgrade,
    sync_logical_slots,
    vacuum_catch_up,
)
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.steward.first_aid import EVERY_S, NAME, FirstAidDependencies, FirstAidDuty
from flightmode.steward.full_pools import PoolSettings
from flightmode.steward.monitors import damaged_pages, resource_limits
from flightmode.store import codec, keys
from flightmode.store.alert_requests import FLIGHT_REQUEST, OwnerFlight
from flightmode.store.port import Store

_log = structlog.get_logger("daemon")

_IMPORTS_EVERY_S = 10.0


def build_database_duties(config: Config, node: str, store: Store) -> Iterator[Duty]:
    """Yield the duties.  Without a key for the storage, only the backups are left out."""
    try:
        backups = build_backup_duties(config, node, store)
    except FlightmodeError as failure:
        _log.error("no backups will be taken", code=failure.code, why=failure.message)
        backups = ()
    yield from backups
    server, cluster = postgres_config(config, node), config.cluster.name
    slots = sync_logical_slots.LogicalSlotsDuty(cluster, store, LogicalSlots(server))
    yield Duty(sync_logical_slots.NAME, DutyPlacement.EVERYWHERE, sync_logical_slots.EVERY_S, slots.work)
    foreign = user_wal_archive.UserArchiveDuty(cluster, store, UserArchive(server))
    yield Duty(
        user_wal_archive.USER_ARCHIVE_DUTY,
        DutyPlacement.EVERYWHERE,
        user_wal_archive.USER_ARCHIVE_EVERY_S,
        foreign.work,
    )
    measure, open_database = partial(measure_server_limits, server), partial(DatabaseLimits, server)
    limits = resource_limits.DatabaseLimitsDuty(measure, open_database, SystemClock().now_s)
    yield Duty(LIMITS_DUTY, DutyPlacement.LEADER, resource_limits.EVERY_S, limits.work)
    files_of = None
    if backups and config.backup.kind is not None:
        files_of = PgBackRest(archive_config(config, node)).list_damaged_files
    pages = damaged_pages.PageCheckDuty(cluster, store, PageChecksums(server), files_of)
    yield Duty(PAGES_DUTY, DutyPlacement.EVERYWHERE, damaged_pages.EVERY_S, pages.work)
    yield _build_first_aid_duty(config, node, store)
    expire = partial(expire_old_data.expire_old_data, ReplacedDirUpkeep(server))
    yield Duty(expire_old_data.NAME, DutyPlacement.EVERYWHERE, expire_old_data.EVERY_S, expire)
    origins = drop_replication_origins.OriginsRemoval(ReplicationOrigins(server))
    yield Duty(
        drop_replication_origins.NAME,
        DutyPlacement.LEADER,
        drop_replication_origins.EVERY_S,
        lambda _: origins.remove(),
    )
    rebuild, record = partial(rebuild_marked_indexes, server), partial(record_outdated_indexes, server)
    reindex = reindex_after_upgrade.ReindexDuty(rebuild, record)
    yield Duty(reindex_after_upgrade.NAME, DutyPlacement.LEADER, reindex_after_upgrade.EVERY_S, reindex.work)
    vacuum = vacuum_catch_up.VacuumCatchUpDuty(server)
    yield Duty(vacuum_catch_up.NAME, DutyPlacement.LEADER, vacuum_catch_up.EVERY_S, vacuum.work)
    yield Duty("import-memory", DutyPlacement.LEADER, _IMPORTS_EVERY_S, lambda _: lift_import_workers(server))


def _build_first_aid_duty(config: Config, node: str, store: Store) -> Duty:
    places, server = locations_of(config, node), postgres_config(config, node)
    urls = {name: api_url(config, name) for name in config.nodes}
    tls = fast_client_context(places.tls_dir)
    nodes = ApiStatusClient(node, urls, tls)
    databases = ApiStatusClient(node, {x: urls[x] for x in list_database_nodes(config)}, tls)

    async def flight() -> OwnerFlight | None:
        key = keys.duty_request(config.cluster.name, FLIGHT_REQUEST)
        return codec.load_from_snapshot(OwnerFlight, await store.read(key), key)

    freeze = partial(freeze_oldest_tables, server)
    pools = PoolSettings(config.alerts.background_roles, config.proxy.databases)
    means = FirstAidDependencies(PrimarySessions(server), freeze, nodes, flight, SystemClock().wall_s, databases, pools)
    one = FirstAidDuty(node, config.alerts.first_aid, GuardedPath(places.state_dir, "steward"), means)
    return Duty(NAME, DutyPlacement.EVERYWHERE, EVERY_S, one.work, alone=one.work_without_etcd)
