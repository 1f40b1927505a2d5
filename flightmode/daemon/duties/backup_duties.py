"""Builds a database node's duties that concern the backups."""

from functools import partial

from flightmode.backups import base_backup, previous_major, retention, wal_archive
from flightmode.backups.pgbackrest.ancestry import read_full_ancestry
from flightmode.backups.pgbackrest.find_stanzas import copy_wal_from_old_stanza
from flightmode.backups.pgbackrest.repository import PgBackRest
from flightmode.backups.pgbackrest.settings import ArchiveConfig
from flightmode.backups.rehearsal import AlternatingRehearsals, RehearsalDuty
from flightmode.backups.rules.schedule import BackupSchedule
from flightmode.backups.rules.stanzas import list_earlier_stanzas
from flightmode.backups.unmarked_forced_failovers import read_forced_failovers
from flightmode.config import Config, locations_of
from flightmode.config.derived.backup_places import name_storage
from flightmode.daemon.duties.second_storage_duties import build_second_storage_duties
from flightmode.daemon.factories import archive_config, postgres_config, second_archive_config
from flightmode.errors import ConfigError
from flightmode.model.backups.backup_archive import ARCHIVE_DUTY, BACKUP_DUTY, REHEARSAL_DUTY, RehearsalRequest
from flightmode.model.backups.deletion_protection_report import PROTECTION_DUTY
from flightmode.model.postgres.old_data import REHEARSAL_LEAST_FREE
from flightmode.postgres.major_upgrade.unarchived_old_wal import OldWal
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.wal.detect_idle_primary import IdleAwarePrimary
from flightmode.postgres.wal.gradual_segment_padding import pad_segment
from flightmode.postgres.wal.position_and_retention_slot import LocalWal
from flightmode.postgres.wal.waldump import SegmentReader
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.store import codec, keys
from flightmode.store.port import Store


def build_backup_duties(config: Config, node: str, store: Store) -> tuple[Duty, ...]:
    """Build them.  Raises FlightmodeError, for example without a key for the storage."""
    own = postgres_config(config, node)
    server, old_wal = LocalWal(own), OldWal(own)
    if config.backup.kind is None:
        release = retention.ReleaseWalDuty(server)
        delete = partial(previous_major.delete_old_wal, old_wal)
        return (
            Duty(retention.HOLD_DUTY, DutyPlacement.EVERYWHERE, 60.0, release.work),
            Duty(previous_major.OLD_VERSION_DUTY, DutyPlacement.EVERYWHERE, 60.0, delete),
        )
    storage = archive_config(config, node)
    archive = PgBackRest(storage)
    section, room = config.backup, locations_of(config, node).restored_dir
    plan = BackupSchedule(section.full_every_days * 86400, section.every_hours * 3600, section.keep_full)
    reader = SegmentReader(own, room.with_name(f"{room.name}.wal"))
    primary = IdleAwarePrimary(own)
    forced = partial(read_forced_failovers, store, config.cluster.name)
    keep = wal_archive.WalArchiveDuty(
        primary,
        archive,
        reader,
        every_s=section.archive_every_s,
        place=name_storage(section),
        read_forced=forced,
        try_write=partial(archive.write_test_file, node),
        inherit=partial(copy_wal_from_old_stanza, storage),
    )
    back_up = base_backup.BaseBackupDuty(server, archive, plan)
    hold = retention.RetainWalDuty(server)
    lend = wal_archive.StandbyArchiveDuty(server, archive)
    highest = partial(wal_archive.publish_highest_timeline, config.cluster.name, store)
    restorable = partial(wal_archive.publish_restorable_wal, config.cluster.name, store)
    ancestry = partial(read_full_ancestry, storage)
    old = previous_major.OldVersionDuty(old_wal, archive, archive.old_stanza_client, ancestry, plan)
    alone = partial(old.run_if_upgrade_final, keep.work_without_etcd)
    padding = partial(wal_archive.pad_ending_segment, lambda: keep.ending, partial(pad_segment, own))
    second = _find_second_storage(config, node)
    ask_second = None if second is None else PgBackRest(second).keeps_versions_forever
    trial = retention.ProtectionCheckDuty(archive.check_delete_protection, ask_second)
    return (
        build_rehearsal_duty(config, node, store),
        Duty(ARCHIVE_DUTY, DutyPlacement.LEADER, 5.0, keep.work, alone=alone, urgent=back_up.is_awaiting_proof),
        Duty(wal_archive.PAD_DUTY, DutyPlacement.EVERYWHERE, 5.0, padding),
        Duty(previous_major.OLD_VERSION_DUTY, DutyPlacement.EVERYWHERE, 5.0, old.work),
        Duty(BACKUP_DUTY, DutyPlacement.LEADER, 5.0, back_up.work, urgent=back_up.is_awaiting_proof),
        Duty(wal_archive.TIMELINE_DUTY, DutyPlacement.EVERYWHERE, wal_archive.TIMELINE_EVERY_S, highest),
        Duty(wal_archive.RESTORABLE_DUTY, DutyPlacement.EVERYWHERE, wal_archive.RESTORABLE_EVERY_S, restorable),
        Duty(base_backup.HURRY_DUTY, DutyPlacement.EVERYWHERE, 5.0, back_up.checkpoint_if_urgent),
        Duty(retention.HOLD_DUTY, DutyPlacement.EVERYWHERE, 10.0, hold.work),
        Duty(wal_archive.LEND_DUTY, DutyPlacement.EVERYWHERE, wal_archive.LEND_EVERY_S, lend.work),
        Duty(PROTECTION_DUTY, DutyPlacement.LEADER, retention.PROTECTION_EVERY_S, trial.work),
        *build_second_storage_duties(config, node, store, plan, old.run_if_upgrade_final, back_up.priority),
    )


def build_rehearsal_duty(config: Config, node: str, store: Store) -> Duty:
    """Build it.  Raises like `archive_config`."""
    room, every_s = locations_of(config, node).restored_dir, config.backup.rehearse_every_days * 86400
    scratch = ScratchServer(
        postgres_config(config, node), room.with_name(f"{room.name}.rehearsal"), REHEARSAL_LEAST_FREE
    )

    def build_one(storage: ArchiveConfig) -> RehearsalDuty:
        archive = PgBackRest(storage)

        def list_old_versions() -> list[PgBackRest]:
            stanzas = list_earlier_stanzas(read_full_ancestry(storage))
            return [archive.read_only_client(each, scratch.data_dir) for each in stanzas]

        return RehearsalDuty(archive, scratch, every_s, list_old_versions)

    async def read_request() -> RehearsalRequest | None:
        key = keys.duty_request(config.cluster.name, REHEARSAL_DUTY)
        return codec.load_from_snapshot(RehearsalRequest, await store.read(key), key)

    first = build_one(archive_config(config, node))
    second = _find_second_storage(config, node)
    if second is None:
        return Duty(REHEARSAL_DUTY, DutyPlacement.STANDBY, 15.0, first.work)
    both = AlternatingRehearsals(first, build_one(second), name_storage(second.place), every_s, read_request)
    return Duty(REHEARSAL_DUTY, DutyPlacement.STANDBY, 15.0, both.work)


def _find_second_storage(config: Config, node: str) -> ArchiveConfig | None:
    try:
        return second_archive_config(config, node)
    except ConfigError:
        # This node's proof of the second storage reports the missing key.
        return None
