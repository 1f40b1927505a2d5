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
from flightmode.config.replay import uses_origins
from flightmode.config.site import site_of
from flightmode.daemon.alert_duties import alert_duties
from flightmode.daemon.drill_duty import drill_duty
from flightmode.daemon.factories import (
    archive_config,
    build_key_reader,
    open_store,
    postgres_config,
)
from flightmode.daemon.libpq_variables import drop_libpq_variables
from flightmode.daemon.limit_duties import limit_duties
from flightmode.daemon.proof_duty import build_proof_duty
from flightmode.daemon.recorder import record
from flightmode.errors import FlightmodeError
from flightmode.machine.debian import DebianMachine
from flightmode.model.drill_rows import TABLE_DUTY
from flightmode.model.member import NodeKind
from flightmode.model.origins import ORIGINS_DUTY
from flightmode.model.pages import PAGES_DUTY
from flightmode.model.staging import SOCKET
from flightmode.parts.drills.steward.table import KeepDrillTable
from flightmode.parts.staging.steward import copy as staging
from flightmode.parts.staging.steward.copy import Book, KeepStaging
from flightmode.pki.tls_contexts import hasty_context
from flightmode.postgres.health.page_checksums import PageChecksums
from flightmode.postgres.settings import APPLICATION
from flightmode.postgres.wal.logical_slots import LogicalSlots
from flightmode.postgres.wal.user_archive import UserArchive
from flightmode.repository.pgbackrest import PgBackRest
from flightmode.steward import logical_slots
from flightmode.steward.backups import (
    user_archive,
)
from flightmode.steward.duty import Duty, Where
from flightmode.steward.loop import Clocks, Steward
from flightmode.steward.monitors import machine as measuring
from flightmode.steward.monitors import pages
from flightmode.steward.monitors.machine import Measuring
from flightmode.steward.new_major import major_in, until_upgraded
from flightmode.store.port import Store
from flightmode.store.signed import SignedStore

if TYPE_CHECKING:
    from flightmode.config import Config

_log = structlog.get_logger("daemon")


def run_steward(config: "Config", node: str) -> None:
    """Run it until SIGTERM or SIGINT.  Raises FlightmodeError when it can't start."""
    drop_libpq_variables()
    with contextlib.suppress(asyncio.CancelledError):
        while True:
            asyncio.run(_serve(config, node))


async def _serve(config: "Config", node: str) -> None:
    """Return when the data has another major version, for which the duties must be built again."""
    data_dir = locations_of(config, node).data_dir
    upgraded = partial(
        until_upgraded, data_dir, major_in(data_dir) or config.cluster.postgres_major
    )
    own, loop = asyncio.current_task(), asyncio.get_running_loop()
    assert own is not None
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, own.cancel)
    clock = SystemClock()
    # Skip the certificate check:
    # the agent does it, and its library would be an eighth of this process's memory.
    etcd = open_store(config, node, hasty_context)
    store = SignedStore(etcd, config.cluster.name, build_key_reader(config, node))
    duties, copies = duties_of(config, node, store), staging_of(config, node)
    if copies is not None:
        work, alone = copies.work, copies.alone
        duty = Duty(staging.NAME, Where.EVERYWHERE, staging.EVERY_S, work, alone=alone)
        duties = (*duties, duty)
    _log.info("steward starting", node=node, version=__version__, duties=[d.name for d in duties])
    clocks = Clocks(clock.now_s, clock.wall_s)
    recording = asyncio.create_task(record(config, node, store, clocks))
    try:
        await upgraded(Steward(node, config.cluster.name, store, duties, clocks).run())
    finally:
        recording.cancel()
        await asyncio.wait({recording})
        if copies is not None:
            await copies.rest()
        await store.close()


def duties_of(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    """Build this node's duties.  Without a key for the storage, only the backups are left out."""
    try:
        backups = _of_backups(config, node, store)
    except FlightmodeError as failure:
        _log.error("no backups will be taken", code=failure.code, why=failure.message)
        backups = ()
    others = (*alert_duties(config, node, store), *_of_consumers(config, node, store))
    others = (*others, *limit_duties(config, node, store))
    of_pages = _of_pages(config, node, store, has_backups=bool(backups))
    return (
        *backups,
        *others,
        *of_pages,
        *_of_first_aid(config, node, store),
        *_of_origins(config, node),
        *_of_drill_table(config, node),
        *_of_marked_indexes(config, node),
        *_of_entry(config, node, store),
        *_of_jobs(config, node, store),
        *_of_cache(config, node),
        drill_duty(config, node, store),
        _measuring(config, node, store),
        build_proof_duty(config, node, store),
    )


def _of_origins(config: "Config", node: str) -> tuple[Duty, ...]:
    if config.nodes[node].kind is not NodeKind.DATABASE or not uses_origins(config):
        return ()
    # A witness has little memory, and does not need these modules.
    from flightmode.postgres.origins import Origins
    from flightmode.steward.origins import EVERY_S, KeepOrigins

    keep = KeepOrigins(Origins(postgres_config(config, node)))
    return (Duty(ORIGINS_DUTY, Where.LEADER, EVERY_S, keep.work),)


def _of_marked_indexes(config: "Config", node: str) -> tuple[Duty, ...]:
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return ()
    # A witness has little memory, and does not need these modules.
    from flightmode.postgres.health.index_fixes import note_outdated
    from flightmode.postgres.major.search_indexes import rebuild_marked
    from flightmode.steward.marked_indexes import EVERY_S, NAME, RebuildMarked

    own = postgres_config(config, node)
    rebuild = RebuildMarked(partial(rebuild_marked, own), partial(note_outdated, own))
    return (Duty(NAME, Where.LEADER, EVERY_S, rebuild.work),)


def _of_drill_table(config: "Config", node: str) -> tuple[Duty, ...]:
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return ()

    async def create() -> None:
        # Imported here, because only a drill needs this module.
        from flightmode.parts.drills.postgres import rows as drill_rows

        server = postgres_config(config, node)
        await drill_rows.create(server, APPLICATION, for_replay=uses_origins(config))

    return (Duty(TABLE_DUTY, Where.LEADER, 4.0, KeepDrillTable(create).work),)


def _of_entry(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    site = site_of(config)
    if site is None:
        return ()
    # Imported here, because a cluster without an entry does not need these modules.
    from flightmode.daemon.entry_duties import entry_duties

    return entry_duties(config, site, node, store)


def _of_jobs(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    # The duty also creates the table of the workers' leases.
    if not (config.jobs or config.app.run_once) or config.nodes[node].kind is not NodeKind.DATABASE:
        return ()
    # Imported here, because a cluster without jobs does not need these modules.
    from flightmode.daemon.job_duty import job_duty

    return (job_duty(config, node, store),)


def _of_cache(config: "Config", node: str) -> tuple[Duty, ...]:
    if config.cache.memory_mb is None:
        return ()
    # Imported here, because a cluster without a cache does not need these modules.
    from flightmode.daemon.cache_duty import cache_duties

    return cache_duties(config, node)


def _of_first_aid(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return ()
    # A witness has little memory, and does not need these modules.
    from flightmode.daemon.first_aid import first_aid_duty

    return (first_aid_duty(config, node, store),)


def _of_pages(config: "Config", node: str, store: Store, *, has_backups: bool) -> tuple[Duty, ...]:
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return ()
    files_of = None
    if has_backups and config.backup.kind is not None:
        files_of = PgBackRest(archive_config(config, node)).damaged_files
    server = PageChecksums(postgres_config(config, node))
    check = pages.CheckPages(config.cluster.name, store, server, files_of)
    return (Duty(PAGES_DUTY, Where.EVERYWHERE, pages.EVERY_S, check.work),)


def _of_consumers(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return ()
    server = LogicalSlots(postgres_config(config, node))
    keep = logical_slots.KeepSlots(config.cluster.name, store, server)
    foreign = user_archive.HandOn(
        config.cluster.name, store, UserArchive(postgres_config(config, node))
    )
    return (
        Duty(logical_slots.NAME, Where.EVERYWHERE, logical_slots.EVERY_S, keep.work),
        Duty(user_archive.NAME, Where.EVERYWHERE, user_archive.EVERY_S, foreign.work),
    )


def staging_of(config: "Config", node: str) -> KeepStaging | None:
    """Build the keeper of this node's staging copy.  None on a node without PostgreSQL."""
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return None
    # A witness has little memory, and does not need these modules.
    from flightmode.daemon.staging_copy import RunCopy

    server, room = postgres_config(config, node), locations_of(config, node).staging_dir
    book = Book(room, (server.uid, server.gid))
    user = config.postgres.staging_user
    needs_systemd = user != server.user and os.geteuid() != 0
    copy = RunCopy(room, server.bin_dir, Path(SOCKET) if needs_systemd else None)
    return KeepStaging(copy, book, user, SystemClock().wall_s)


def _measuring(config: "Config", node: str, store: Store) -> Duty:
    places = locations_of(config, node)
    is_witness = config.nodes[node].kind is NodeKind.WITNESS
    machine = DebianMachine(places.state_dir if is_witness else places.data_dir.parent)
    one = Measuring(node, config.cluster.name, store, machine, SystemClock().wall_s)
    return Duty(measuring.NAME, Where.EVERYWHERE, measuring.EVERY_S, one.work)


def _of_backups(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    if config.nodes[node].kind is not NodeKind.DATABASE:
        return ()
    # A witness has little memory, and does not need these modules.
    from flightmode.daemon.backup_duties import backup_duties

    return backup_duties(config, node, store)
