"""The backups as the stewards report them, and requests for a backup or a rehearsal."""

import uuid
from dataclasses import asdict

from pydantic import BaseModel, ConfigDict, Field

from flightmode.api.routes.status import Answer
from flightmode.backup.gaps import reported_damage
from flightmode.backup.page_damage import current, damage_text
from flightmode.backup.protection import judge_report
from flightmode.backup.read_back import describe_unreadable
from flightmode.backup.restorable import branches_of, last_rehearsal, proven, spans
from flightmode.model.archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    Backup,
    BackupKind,
    BackupReport,
    BackupRequest,
    RehearsalReport,
    RehearsalRequest,
    WalReport,
)
from flightmode.model.pages import PAGES_DUTY, PageReport
from flightmode.model.protection import PROTECTION_DUTY, ProtectionReport
from flightmode.store import codec, keys
from flightmode.store.port import Put, Snapshot, Store


class BackupWish(BaseModel):
    """Make a backup now, regardless of the schedule."""

    model_config = ConfigDict(extra="forbid", strict=True, frozen=True)

    full: bool = Field(False, description="true: a full backup. false: only the changes.")


class RehearsalBody(BaseModel):
    """Test now that the newest point in time can be restored."""

    model_config = ConfigDict(extra="forbid", strict=True, frozen=True)


class BackupAccepted(Answer):
    """The request was recorded."""

    id: str


class BackupStatus(Answer):
    """One backup."""

    label: str
    kind: str = Field(description="`full`, or `incr`: the changes since the previous backup.")
    began_wall_s: float
    ended_wall_s: float
    database_bytes: int
    stored_bytes: int = Field(description="The backup's size in the storage.")


class SpanStatus(Answer):
    """A period in which every point in time can be restored."""

    from_wall_s: float
    to_wall_s: float
    abandoned: bool = Field(
        description="true: the cluster has left this history since, by a forced failover or a "
        "restore in place."
    )


class BirthStatus(Answer):
    """A cluster that has its own backups in the storage."""

    stanza: str = Field(description="The name of its folders in the storage.")
    wall_s: float | None = Field(
        description="When it was made from the backups of the previous one; null: it is the first."
    )
    upgraded_from: int | None = Field(
        default=None,
        description="If a major upgrade made it from the previous one: the old version.",
    )
    has_new_passphrase: bool = Field(
        default=False, description="Whether it is the previous one, with a new passphrase."
    )


class DutyStatus(Answer):
    """The steward that makes backups, or the one that rehearses them."""

    sign_of_life: int = Field(
        description="Changes about every 10 s while a steward does this work; 0: no steward ever "
        "has."
    )
    asked: str | None = Field(
        description="The id of the newest request. It replaces an earlier request that has not "
        "started."
    )


class Backups(Answer):
    """The answer of GET /backups."""

    wall_s: float = Field(description="The time of this answer.")
    newest_wall_s: float | None = Field(
        description="The newest point in time that can be restored; null: none."
    )
    spans: tuple[SpanStatus, ...] = Field(
        description="Oldest first. There is a gap between any two spans."
    )
    backups: tuple[BackupStatus, ...] = Field(
        description="Those that lead to the present and whose WAL is stored, oldest first."
    )
    stored_bytes: int | None = Field(
        description="The total size in the storage after the last backup, including WAL; null: not "
        "known yet."
    )
    running: str | None = Field(description="The kind of the backup in progress.")
    problem: str | None = Field(description="Why backups or WAL do not reach the storage.")
    wish: str | None = Field(description="The id of the last finished backup request.")
    rehearsed_wall_s: float | None = Field(
        description="When the backups were last rehearsed; null: never."
    )
    rehearsal_took_s: float | None
    rehearsal_problem: str | None = Field(
        description="Why the rehearsal could not restore the backups."
    )
    rehearsal_wish: str | None = Field(description="The id of the last finished rehearsal request.")
    heard_wall_s: float | None = Field(
        description="When the leader's steward last reported; null: never, or [backup] is not "
        "configured."
    )
    hindrance: str | None = Field(description="Why no backup can start now.")
    damage: str | None = Field(
        description="Says which table has damaged pages, on which node, and whether the other "
        "copy is sound (FM977); null: no damage is known."
    )
    damaged_backup: str | None = Field(
        description="The label of the newest backup, if it has damaged pages. `backups` does not "
        "list damaged backups."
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
    destroyable: str = Field(
        description="Whether a node's key could destroy the backups: `yes`, `no` or `unknown`."
    )
    destroyable_reason: str = Field(description="What the daily trial of that key has seen.")
    backup_duty: DutyStatus
    rehearsal_duty: DutyStatus


async def backups_of(store: Store, cluster: str, wall_s: float) -> Backups:
    """Build the answer of GET /backups from the stewards' reports.  Raises StoreUnknown."""
    taken = await store.read(keys.steward(cluster))
    stored = codec.load_at(WalReport, taken, keys.report(cluster, ARCHIVE_DUTY))
    kept = codec.load_at(BackupReport, taken, keys.report(cluster, BACKUP_DUTY))
    tried = codec.load_at(RehearsalReport, taken, keys.report(cluster, REHEARSAL_DUTY))
    ours, others = ((), ()) if kept is None else (kept.backups, kept.abandoned)
    branches = () if stored is None else branches_of(stored, ours)
    offered = spans((*others, *ours), branches)
    # An older release finishes a request before the backup's WAL is stored.  The command that
    # waits for it must still see the new backup.
    lineage = None if stored is None else stored.lineage
    backups = ours if lineage is None else proven(lineage.live, ours)
    present = [each.to_wall_s for each in offered if not each.abandoned]
    hindrance = (stored.problem if stored else None) or (kept.hindrance if kept else None)
    last = last_rehearsal(tried, kept)
    trial = codec.load_at(ProtectionReport, taken, keys.report(cluster, PROTECTION_DUTY))
    destroyable, reason = judge_report(trial, wall_s)
    return Backups(
        wall_s=wall_s,
        newest_wall_s=present[-1] if present else None,
        spans=tuple(SpanStatus(**asdict(each)) for each in offered),
        backups=tuple(map(_status, backups)),
        stored_bytes=None if kept is None else kept.stored_bytes,
        running=None if kept is None or kept.running is None else kept.running.value,
        problem=hindrance or (kept.problem if kept else None),
        wish=None if kept is None else kept.wish,
        rehearsed_wall_s=None if last is None else last.wall_s,
        rehearsal_took_s=None if last is None else last.took_s,
        rehearsal_problem=None if tried is None else tried.problem,
        rehearsal_wish=None if tried is None else tried.wish,
        heard_wall_s=None if stored is None else stored.wall_s,
        hindrance=hindrance,
        damage=damage_text(kept, _pages(taken, cluster, wall_s), wall_s),
        damaged_backup=None if kept is None else kept.damaged,
        wal_damage=reported_damage(stored, wall_s) or describe_unreadable(tried, wall_s),
        pinned=None if kept is None else kept.pinned,
        ancestry=tuple(
            BirthStatus(
                stanza=each.stanza,
                wall_s=each.wall_s or None,
                upgraded_from=None if each.upgrade is None else each.upgrade.old_major,
                has_new_passphrase=each.sealed_passphrase is not None,
            )
            for each in (() if kept is None else kept.ancestry)
        ),
        destroyable=destroyable.value,
        destroyable_reason=reason,
        backup_duty=_duty(BackupRequest, taken, cluster, BACKUP_DUTY),
        rehearsal_duty=_duty(RehearsalRequest, taken, cluster, REHEARSAL_DUTY),
    )


def _pages(taken: Snapshot, cluster: str, wall_s: float) -> tuple[PageReport, ...]:
    below = keys.report(cluster, PAGES_DUTY)
    names = sorted(key for key in taken.entries if key.startswith(below))
    return current((codec.load_at(PageReport, taken, key) for key in names), wall_s)


def _duty(
    kind: type[BackupRequest | RehearsalRequest], taken: Snapshot, cluster: str, name: str
) -> DutyStatus:
    held = taken.entries.get(keys.duty(cluster, name))
    wish = codec.load_at(kind, taken, keys.wish(cluster, name))
    return DutyStatus(
        sign_of_life=0 if held is None else held.mod_revision,
        asked=None if wish is None else wish.id,
    )


def _status(backup: Backup) -> BackupStatus:
    return BackupStatus(
        label=backup.label,
        kind=backup.kind.value,
        began_wall_s=backup.began_wall_s,
        ended_wall_s=backup.ended_wall_s,
        database_bytes=backup.database_bytes,
        stored_bytes=backup.stored_bytes,
    )


async def ask_for_backup(
    store: Store, cluster: str, wish: BackupWish, caller: str
) -> BackupAccepted:
    """Request a backup, replacing any earlier request.  Raises StoreUnknown."""
    kind = BackupKind.FULL if wish.full else BackupKind.INCREMENTAL
    asked = BackupRequest(uuid.uuid4().hex, kind, caller)
    await store.commit((), (Put(keys.wish(cluster, BACKUP_DUTY), codec.dump(asked)),))
    return BackupAccepted(id=asked.id)


async def ask_for_rehearsal(store: Store, cluster: str, caller: str) -> BackupAccepted:
    """Request a rehearsal, replacing any earlier request.  Raises StoreUnknown."""
    asked = RehearsalRequest(uuid.uuid4().hex, caller)
    await store.commit((), (Put(keys.wish(cluster, REHEARSAL_DUTY), codec.dump(asked)),))
    return BackupAccepted(id=asked.id)
