"""Builds a database node's duties that concern the backups."""

from functools import partial
from typing import TYPE_CHECKING

from flightmode.backup.due import Plan
from flightmode.backup.stanzas import list_ended
from flightmode.config import locations_of
from flightmode.daemon.factories import archive_config, postgres_config
from flightmode.model.archive import ARCHIVE_DUTY, BACKUP_DUTY, REHEARSAL_DUTY
from flightmode.model.protection import PROTECTION_DUTY
from flightmode.postgres.major.old_wal import OldWal
from flightmode.postgres.restore.server import Scratch
from flightmode.postgres.wal.idle import ProbedPrimary
from flightmode.postgres.wal.padding import pad
from flightmode.postgres.wal.retention import Archiving
from flightmode.postgres.wal.waldump import SegmentReader
from flightmode.repository import ancestry_file
from flightmode.repository.inherited_wal import inherit_wal
from flightmode.repository.pgbackrest import PgBackRest
from flightmode.steward.backups import (
    archive_from_standby,
    archive_wal,
    base_backup,
    highest_timeline,
    old_version,
    pad_wal,
    protection,
    rehearsal,
    retain_wal,
)
from flightmode.steward.backups.forced_failovers import read_forced_failovers
from flightmode.steward.duty import Duty, Where
from flightmode.store.port import Store

if TYPE_CHECKING:
    from flightmode.config import Config


def backup_duties(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    """Build them.  Raises FlightmodeError, for example without a key for the storage."""
    own = postgres_config(config, node)
    server, old_wal = Archiving(own), OldWal(own)
    if config.backup.kind is None:
        release = retain_wal.ReleaseWal(server)
        return (
            Duty(retain_wal.NAME, Where.EVERYWHERE, 60.0, release.work),
            Duty(old_version.NAME, Where.EVERYWHERE, 60.0, partial(old_version.discard, old_wal)),
        )
    storage = archive_config(config, node)
    archive = PgBackRest(storage)
    section, room = config.backup, locations_of(config, node).restored_dir
    plan = Plan(section.full_every_days * 86400, section.every_hours * 3600, section.keep_full)
    reader = SegmentReader(own, room.with_name(f"{room.name}.wal"))
    primary = ProbedPrimary(own)
    place = f"{section.kind}:{section.endpoint}{section.host}/{section.bucket}{section.path}"
    forced = partial(read_forced_failovers, store, config.cluster.name)
    keep = archive_wal.KeepArchive(
        primary,
        archive,
        reader,
        every_s=section.archive_every_s,
        place=place,
        read_forced=forced,
        try_write=partial(archive.try_write, node),
        inherit=partial(inherit_wal, storage),
    )
    back_up = base_backup.BackUp(server, archive, plan)
    hold = retain_wal.HoldWal(server)
    lend = archive_from_standby.LendWal(server, archive)
    every_s = config.backup.rehearse_every_days * 86400
    scratch = Scratch(own, room.with_name(f"{room.name}.rehearsal"))
    highest = partial(highest_timeline.publish, config.cluster.name, store)
    ancestry = partial(ancestry_file.read_own, storage)

    def list_old_versions() -> list[PgBackRest]:
        return [archive.reading(each, scratch.data_dir) for each in list_ended(ancestry())]

    rehearse = rehearsal.Rehearse(archive, scratch, every_s, list_old_versions)
    old = old_version.OldVersion(old_wal, archive, archive.ended, ancestry, plan)
    alone = partial(old.unless_undecided, keep.alone)
    padding = partial(pad_wal.work, lambda: keep.ending, partial(pad, own))
    trial = protection.TryProtection(archive.try_protection)
    return (
        Duty(REHEARSAL_DUTY, Where.STANDBY, 15.0, rehearse.work),
        Duty(ARCHIVE_DUTY, Where.LEADER, 5.0, keep.work, alone=alone, urgent=back_up.is_proving),
        Duty(pad_wal.NAME, Where.EVERYWHERE, 5.0, padding),
        Duty(old_version.NAME, Where.EVERYWHERE, 5.0, old.work),
        Duty(BACKUP_DUTY, Where.LEADER, 5.0, back_up.work, urgent=back_up.is_proving),
        Duty(highest_timeline.NAME, Where.EVERYWHERE, highest_timeline.EVERY_S, highest),
        Duty(base_backup.HURRY, Where.EVERYWHERE, 5.0, back_up.hurry),
        Duty(retain_wal.NAME, Where.EVERYWHERE, 10.0, hold.work),
        Duty(archive_from_standby.NAME, Where.EVERYWHERE, archive_from_standby.EVERY_S, lend.work),
        Duty(PROTECTION_DUTY, Where.LEADER, protection.EVERY_S, trial.work),
    )
