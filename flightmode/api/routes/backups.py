"""The backups as the stewards report them, and requests for a backup or a rehearsal."""

import uuid

from pydantic import BaseModel, ConfigDict, Field

from flightmode.api.endpoint import ApiAnswer
from flightmode.backups.rules.reports import judge_protection_report, summarize_backups
from flightmode.backups.rules.restorable import RestorableSpan
from flightmode.model.backups.backup_archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    BackupKind,
    BackupReport,
    BackupRequest,
    RehearsalReport,
    RehearsalRequest,
    WalReport,
)
from flightmode.model.backups.deletion_protection_report import PROTECTION_DUTY, ProtectionReport
from flightmode.model.backups.second_storage import SECOND_DUTY, SecondStorageReport
from flightmode.model.postgres.damaged_pages import PAGES_DUTY, PageReport
from flightmode.store import codec, keys
from flightmode.store.port import Put, Store, StoreSnapshot


class BackupBody(BaseModel):
    """Make a backup now, regardless of the schedule."""

    model_config = ConfigDict(extra="forbid", strict=True, frozen=True)

    full: bool = Field(False, description="true: a full backup. false: only the changes.")


class RehearsalBody(BaseModel):
    """Test now that the newest point in time can be restored."""

    model_config = ConfigDict(extra="forbid", strict=True, frozen=True)


class BackupAccepted(ApiAnswer):
    """The request was recorded."""

    id: str


class BackupStatus(ApiAnswer):
    """One backup."""

    label: str
    kind: str = Field(description="`full`, or `incr`: the changes since the previous backup.")
    began_wall_s: float
    ended_wall_s: float
    database_bytes: int
    stored_bytes: int = Field(description="The backup's size in the storage.")


class BirthStatus(ApiAnswer):
    """A cluster that has its own backups in the storage."""

    stanza: str = Field(description="The name of its folders in the storage.")
    wall_s: float | None = Field(
        description="When it was made from the backups of the previous one; null: it is the first."
    )
    upgraded_from: int | None = Field(
        default=None, description="If a major upgrade made it from the previous one: the old version."
    )
    has_new_passphrase: bool = Field(
        default=False, description="Whether it is the previous one, with a new passphrase."
    )


class DutyStatus(ApiAnswer):
    """The steward that makes backups, or the one that rehearses them."""

    sign_of_life: int = Field(
        description="Changes about every 10 s while a steward does this work; 0: no steward ever has."
    )
    asked: str | None = Field(
        description="The id of the newest request. It replaces an earlier request that has not started."
    )


class SecondStorageStatus(ApiAnswer):
    """The second storage, as the leader's steward has last seen it."""

    heard_wall_s: float = Field(description="When the steward last reported.")
    newest_backup: str | None = Field(description="The newest backup that it can restore by itself; null: none yet.")
    backup_wall_s: float | None = Field(description="When that backup ended.")
    newest_wall_s: float | None = Field(
        description="The newest point in time that it can restore by itself; null: none."
    )
    complete_wall_s: float | None = Field(
        description="When it last had all that the first storage had, with the older history; null: never yet."
    )
    problem: str | None = Field(description="Why the last attempt to copy failed.")
    takes_wal: bool | None = Field(default=None, description="Whether new WAL can be stored there; null: unknown.")
    stale: str | None = Field(default=None, description="Says what it lacks (FM920); null: it is up to date.")
    place: str | None = Field(default=None, description="Names this storage.")
    rehearsed_wall_s: float | None = Field(default=None, description="When it was last rehearsed; null: never.")
    rehearsal_took_s: float | None = None
    rehearsal_problem: str | None = Field(default=None, description="Why that rehearsal failed.")


class Backups(ApiAnswer):
    """The answer of GET /backups."""

    wall_s: float = Field(description="The time of this answer.")
    newest_wall_s: float | None = Field(description="The newest point in time that can be restored; null: none.")
    spans: tuple[RestorableSpan, ...] = Field(description="Oldest first. There is a gap between any two spans.")
    backups: tuple[BackupStatus, ...] = Field(
        description="Those that lead to the present and whose WAL is stored, oldest first."
    )
    stored_bytes: int | None = Field(
        description="The total size in the storage after the last backup, including WAL; null: not known yet."
    )
    running: str | None = Field(description="The kind of the backup in progress.")
    problem: str | None = Field(description="Why backups or WAL do not reach the storage.")
    wish: str | None = Field(description="The id of the last finished backup request.")
    rehearsed_wall_s: float | None = Field(description="When the backups were last rehearsed; null: never.")
    rehearsal_took_s: float | None
    rehearsal_problem: str | None = Field(description="Why the rehearsal could not restore the backups.")
    rehearsal_wish: str | None = Field(description="The id of the last finished rehearsal request.")
    heard_wall_s: float | None = Field(
        description="When the leader's steward last reported; null: never, or [backup] is not configured."
    )
    hindrance: str | None = Field(description="Why no backup can start now.")
    damage: str | None = Field(
        description="Says which table has damaged pages, on which node, and whether the other "
        "copy is intact (FM977); null: no damage is known."
    )
    damaged_backup: str | None = Field(
        description="The label of the newest backup, if it has damaged pages. `backups` does not list damaged backups."
    )
    wal_damage: str | None = Field(
        description="Says which stored WAL or backup was found missing or damaged within the last "
        "day (FM978); null: none was."
    )
    pinned: str | None = Field(
        description="The label of an old backup that stays until a newer one passes a rehearsal."
    )
    ancestry: tuple[BirthStatus, ...] = Field(
        description="If this cluster was upgraded, or made from backups: its ancestors, oldest "
        "first, and then itself. The other fields only describe its own backups."
    )
    destroyable: str = Field(description="Whether a node's key could destroy the backups: `yes`, `no` or `unknown`.")
    destroyable_reason: str = Field(description="The result of the daily test of that key.")
    backup_duty: DutyStatus
    rehearsal_duty: DutyStatus
    place: str | None = Field(default=None, description="Names the first storage. The fields above describe only it.")
    keeps_versions_forever: bool | None = Field(
        default=None,
        description="Whether the bucket has versioning, and no lifecycle rule that deletes old versions. "
        "null: it has no versioning, or the daily test could not tell.",
    )
    second_keeps_versions_forever: bool | None = Field(default=None, description="The same for [backup.second].")
    second: SecondStorageStatus | None = Field(
        default=None, description="null: [backup.second] is not configured, or no steward has reported on it yet."
    )


async def build_backups_answer(store: Store, cluster: str, wall_s: float) -> Backups:
    """Build the answer of GET /backups from the stewards' reports.  Raises StoreUnknown."""
    taken = await store.read(keys.steward_prefix(cluster))
    stored = codec.load_from_snapshot(WalReport, taken, keys.duty_report(cluster, ARCHIVE_DUTY))
    report = codec.load_from_snapshot(BackupReport, taken, keys.duty_report(cluster, BACKUP_DUTY))
    tried = codec.load_from_snapshot(RehearsalReport, taken, keys.duty_report(cluster, REHEARSAL_DUTY))
    second = codec.load_from_snapshot(SecondStorageReport, taken, keys.duty_report(cluster, SECOND_DUTY))
    names = sorted(key for key in taken.entries if key.startswith(keys.duty_report(cluster, PAGES_DUTY)))
    pages = [codec.load_from_snapshot(PageReport, taken, key) for key in names]
    trial = codec.load_from_snapshot(ProtectionReport, taken, keys.duty_report(cluster, PROTECTION_DUTY))
    destroyable, reason = judge_protection_report(trial, wall_s)
    return Backups(
        **summarize_backups(stored, report, tried, second, pages, wall_s),
        ancestry=tuple(
            BirthStatus(
                stanza=each.stanza,
                wall_s=each.wall_s or None,
                upgraded_from=None if each.upgrade is None else each.upgrade.old_major,
                has_new_passphrase=each.sealed_passphrase is not None,
            )
            for each in (() if report is None else report.ancestry)
        ),
        destroyable=destroyable.value,
        destroyable_reason=reason,
        keeps_versions_forever=None if trial is None else trial.found.keeps_versions_forever,
        second_keeps_versions_forever=None if trial is None else trial.second_keeps_versions_forever,
        backup_duty=_build_duty_status(BackupRequest, taken, cluster, BACKUP_DUTY),
        rehearsal_duty=_build_duty_status(RehearsalRequest, taken, cluster, REHEARSAL_DUTY),
    )


def _build_duty_status(
    kind: type[BackupRequest | RehearsalRequest], taken: StoreSnapshot, cluster: str, name: str
) -> DutyStatus:
    held = taken.entries.get(keys.duty_holder(cluster, name))
    request = codec.load_from_snapshot(kind, taken, keys.duty_request(cluster, name))
    return DutyStatus(
        sign_of_life=0 if held is None else held.mod_revision, asked=None if request is None else request.id
    )


async def request_backup(store: Store, cluster: str, request: BackupBody, caller: str) -> BackupAccepted:
    """Request a backup, replacing any earlier request.  Raises StoreUnknown."""
    kind = BackupKind.FULL if request.full else BackupKind.INCREMENTAL
    asked = BackupRequest(uuid.uuid4().hex, kind, caller)
    await store.commit((), (Put(keys.duty_request(cluster, BACKUP_DUTY), codec.dump(asked)),))
    return BackupAccepted(id=asked.id)


async def request_rehearsal(store: Store, cluster: str, caller: str) -> BackupAccepted:
    """Request a rehearsal, replacing any earlier request.  Raises StoreUnknown."""
    asked = RehearsalRequest(uuid.uuid4().hex, caller)
    await store.commit((), (Put(keys.duty_request(cluster, REHEARSAL_DUTY), codec.dump(asked)),))
    return BackupAccepted(id=asked.id)
