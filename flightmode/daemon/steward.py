"""Builds and runs the steward with its list of duties."""

import asyncio
import contextlib
import os
import signal
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from flightmode import __version__
from flightmode.agent.clock import SystemClock
from flightmode.config import locations_of
from flightmode.config.entry_site import site_of
from flightmode.config.replay_origins import needs_replication_origins
from flightmode.daemon.alert_duties import build_alert_duties
from flightmode.daemon.drill_duty import build_drill_duty
from flightmode.daemon.factories import archive_config, build_key_reader, open_store, postgres_config
from flightmode.daemon.history_recorder import run_recorder
from flightmode.daemon.libpq_variables import drop_libpq_variables
from flightmode.daemon.resource_limit_duties import build_limit_duties
from flightmode.daemon.service_proof_duty import build_proof_duty
from flightmode.errors import FlightmodeError
from flightmode.machine.debian import DebianMachine
from flightmode.model.damaged_pages import PAGES_DUTY
from flightmode.model.drill_rows import TABLE_DUTY
from flightmode.model.member import NodeKind
from flightmode.model.replication_origins import ORIGINS_DUTY
from flightmode.model.staging_copy import SOCKET
from flightmode.parts.drills.steward.table_duty import DrillTableDuty
from flightmode.parts.staging.steward import staging_duty
from flightmode.parts.staging.steward.staging_duty import StagingDuty, StagingRecordFile
from flightmode.pki.tls_contexts import fast_client_context
from flightmode.postgres.health.page_checksums import PageChecksums
from flightmode.postgres.settings import APPLICATION
from flightmode.postgres.wal.logical_slots import LogicalSlots
from flightmode.postgres.wal.user_archive import UserArchive
from flightmode.repository.pgbackrest import PgBackRest
from flightmode.steward import logical_slots
from flightmode.steward.backups import user_wal_archive
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.steward.loop import Steward, StewardClocks
from flightmode.steward.major_version_watch import read_data_major, run_until_upgraded
from flightmode.steward.monitors import damaged_pages
from flightmode.steward.monitors import machine_load as measuring
from flightmode.steward.monitors.machine_load import MachineReadingsDuty
from flightmode.store.port import Store
from flightmode.store.signed_store import SignedStore

if TYPE_CHECKING:
    from flightmode.config import Config

_log = structlog.get_logger("daemon")


def run_steward(config: "Config", node: str) -> None:
    """Run it until SIGTERM or SIGINT.  Raises FlightmodeError when it can't start."""
    drop_libpq_variables()
    with contextlib.suppress(asyncio.CancelledError):
        while True:
            asyncio.run(_run_until_major_upgrade(config, node))


async def _run_until_major_upgrade(config: "Config", node: str) -> None:
    """Return when the data has another major version, for which the duties must be built again."""
    data_dir = locations_of(config, node).data_dir
    upgraded = partial(run_until_upgraded, data_dir, read_data_major(data_dir) or config.cluster.postgres_major)
    own, loop = asyncio.current_task(), asyncio.get_running_loop()
    assert own is not None
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, own.cancel)
    clock = SystemClock()
    # Skip the certificate check:
    # the agent does it, and its library would be an eighth of this process's memory.
    etcd = open_store(config, node, fast_client_context)
    store = SignedStore(etcd, config.cluster.name, build_key_reader(config, node))
    duties, copies = build_duties(config, node, store), build_staging_keeper(config, node)
    if copies is not None:
        work, alone = copies.work, copies.run_without_etcd
        duty = Duty(staging_duty.NAME, DutyPlacement.EVERYWHERE, staging_duty.EVERY_S, work, alone=alone)
        duties = (*duties, duty)
    _log.info("steward starting", node=node, version=__version__, duties=[d.name for d in duties])
    clocks = StewardClocks(clock.now_s, clock.wall_s)
    recording = asyncio.create_task(run_recorder(config, node, store, clocks))
    try:
        await upgraded(Steward(node, config.cluster.name, store, duties, clocks).run())
    finally:
        recording.cancel()
        await asyncio.wait({recording})
        if copies is not None:
            await copies.stop_copy()
        await store.close()


def build_duties(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    """Build this node's duties.  Without a key for the storage, only the backups are left out."""
    try:
        backups = _build_backup_duties(config, node, store)
    except FlightmodeError as failure:
        _log.error("no backups will be taken", code=failure.code, why=failure.message)
        backups = ()
    others = (*build_alert_duties(config, node, store), *_build_slot_duties(config, node, store))
    others = (*others, *build_limit_duties(config, node, store))
    of_pages = _build_page_check_duties(config, node, store, has_backups=bool(backups))
    return (
        *backups,
        *others,
        *of_pages,
        *_build_first_aid_duties(config, node, store),
        *_build_origin_duties(config, node),
        *_build_drill_table_duties(config, node),
        *_build_reindex_duties(config, node),
        *_build_entry_duties(config, node, store),
        *_build_job_duties(config, node, store),
        *_build_cache_duties(config, node),
        build_drill_duty(config, node, store),
        _build_readings_duty(config, node, store),
        build_proof_duty(config, node, store),
    )


def _build_origin_duties(config: "Config", node: str) -> tuple[Duty, ...]:
    if config.nodes[node].kind is not NodeKind.DATABASE or not needs_replication_origins(config):
        return ()
    # A witness has little memory, and does not need these modules.
    from flightmode.postgres.replication_origins import ReplicationOrigins
    from flightmode.steward.replication_origins import EVERY_S, OriginsDuty

    keep = OriginsDuty(ReplicationOrigins(postgres_config(config, node)))
    return (Duty(ORIGINS_DUTY, DutyPlacement.LEADER, EVERY_S, keep.work),)


def _build_reindex_duties(config: "Config", node: str) -> tuple[Duty, ...]:
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return ()
    # A witness has little memory, and does not need these modules.
    from flightmode.postgres.health.reindex_advisories import record_outdated_indexes
    from flightmode.postgres.major_upgrade.search_indexes import rebuild_marked_indexes
    from flightmode.steward.reindex_after_upgrade import EVERY_S, NAME, ReindexDuty

    own = postgres_config(config, node)
    rebuild = ReindexDuty(partial(rebuild_marked_indexes, own), partial(record_outdated_indexes, own))
    return (Duty(NAME, DutyPlacement.LEADER, EVERY_S, rebuild.work),)


def _build_drill_table_duties(config: "Config", node: str) -> tuple[Duty, ...]:
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return ()

    async def create() -> None:
        # Imported here, because only a drill needs this module.
        from flightmode.parts.drills.postgres import rows

        server = postgres_config(config, node)
        await rows.create_drill_table(server, APPLICATION, for_replay=needs_replication_origins(config))

    return (Duty(TABLE_DUTY, DutyPlacement.LEADER, 4.0, DrillTableDuty(create).work),)


def _build_entry_duties(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    site = site_of(config)
    if site is None:
        return ()
    # Imported here, because a cluster without an entry does not need these modules.
    from flightmode.daemon.entry_duties import build_entry_duties

    return build_entry_duties(config, site, node, store)


def _build_job_duties(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    # The duty also creates the table of the workers' leases.
    if not (config.jobs or config.app.run_once) or config.nodes[node].kind is not NodeKind.DATABASE:
        return ()
    # Imported here, because a cluster without jobs does not need these modules.
    from flightmode.daemon.job_duty import build_job_duty

    return (build_job_duty(config, node, store),)


def _build_cache_duties(config: "Config", node: str) -> tuple[Duty, ...]:
    if config.cache.memory_mb is None:
        return ()
    # Imported here, because a cluster without a cache does not need these modules.
    from flightmode.daemon.cache_duty import build_cache_duties

    return build_cache_duties(config, node)


def _build_first_aid_duties(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return ()
    # A witness has little memory, and does not need these modules.
    from flightmode.daemon.first_aid_duty import build_first_aid_duty

    return (build_first_aid_duty(config, node, store),)


def _build_page_check_duties(config: "Config", node: str, store: Store, *, has_backups: bool) -> tuple[Duty, ...]:
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return ()
    files_of = None
    if has_backups and config.backup.kind is not None:
        files_of = PgBackRest(archive_config(config, node)).list_damaged_files
    server = PageChecksums(postgres_config(config, node))
    check = damaged_pages.PageCheckDuty(config.cluster.name, store, server, files_of)
    return (Duty(PAGES_DUTY, DutyPlacement.EVERYWHERE, damaged_pages.EVERY_S, check.work),)


def _build_slot_duties(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return ()
    server = LogicalSlots(postgres_config(config, node))
    keep = logical_slots.LogicalSlotsDuty(config.cluster.name, store, server)
    foreign = user_wal_archive.UserArchiveDuty(config.cluster.name, store, UserArchive(postgres_config(config, node)))
    return (
        Duty(logical_slots.NAME, DutyPlacement.EVERYWHERE, logical_slots.EVERY_S, keep.work),
        Duty(user_wal_archive.NAME, DutyPlacement.EVERYWHERE, user_wal_archive.EVERY_S, foreign.work),
    )


def build_staging_keeper(config: "Config", node: str) -> StagingDuty | None:
    """Build the keeper of this node's staging copy.  None on a node without PostgreSQL."""
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return None
    # A witness has little memory, and does not need these modules.
    from flightmode.daemon.staging_copy import StagingCopyRunner

    server, room = postgres_config(config, node), locations_of(config, node).staging_dir
    book = StagingRecordFile(room, (server.uid, server.gid))
    user = config.postgres.staging_user
    needs_systemd = user != server.user and os.geteuid() != 0
    copy = StagingCopyRunner(room, server.bin_dir, Path(SOCKET) if needs_systemd else None)
    return StagingDuty(copy, book, user, SystemClock().wall_s)


def _build_readings_duty(config: "Config", node: str, store: Store) -> Duty:
    places = locations_of(config, node)
    is_witness = config.nodes[node].kind is NodeKind.WITNESS
    machine = DebianMachine(places.state_dir if is_witness else places.data_dir.parent)
    one = MachineReadingsDuty(node, config.cluster.name, store, machine, SystemClock().wall_s)
    return Duty(measuring.NAME, DutyPlacement.EVERYWHERE, measuring.EVERY_S, one.work)


def _build_backup_duties(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return ()
    # A witness has little memory, and does not need these modules.
    from flightmode.daemon.backup_duties import build_backup_duties

    return build_backup_duties(config, node, store)
