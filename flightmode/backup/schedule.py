"""Decides whether a backup is due, and of which kind."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.model.backups.backup_archive import ArchiveGap, ArchiveGapCause, BackupKind, BaseBackup

_FUTILE: Final = 3
"""After this many full backups within `every_s`, damage in the storage causes no further one."""


@dataclass(frozen=True, slots=True)
class BackupSchedule:
    """How often backups are made and how many are kept, from flightmode.toml."""

    full_every_s: float
    every_s: float
    keep_full: int

    @property
    def retention_period_s(self) -> float:
        """How far back the backups reach at least: from the first kept full one to the last."""
        return (self.keep_full - 1) * self.full_every_s


def due_backup_kind(
    plan: BackupSchedule, backups: Sequence[BaseBackup], gaps: Sequence[ArchiveGap], now_s: float
) -> BackupKind | None:
    """Return the kind of backup that is due, or None.

    After a gap a full backup is due at once, because no older backup leads past the gap.  But
    whatever damages the storage may do so after each backup.  An endless run of backups would then
    make all the old ones expire.
    """
    full = [each for each in backups if each.kind is BackupKind.FULL]
    lately = sum(now_s - each.began_wall_s < plan.every_s for each in full)
    if lately >= _FUTILE:
        gaps = [each for each in gaps if each.cause is ArchiveGapCause.LOST]
    if not full or not has_backup_after_gaps(gaps, backups):
        return BackupKind.FULL
    if now_s - full[-1].began_wall_s >= plan.full_every_s:
        return BackupKind.FULL
    # A backup with a time in the future must not hold back all others until then.
    if abs(now_s - backups[-1].began_wall_s) >= plan.every_s:
        return BackupKind.INCREMENTAL
    return None


def spread_checkpoint_wait_s(
    plan: BackupSchedule, backups: Sequence[BaseBackup], gaps: Sequence[ArchiveGap], checkpoint_s: float | None
) -> float | None:
    """How long a planned backup may wait for a spread checkpoint; None: it takes a fast one.

    Without a backup, or behind a gap, the present can't be restored, so that one is urgent.  A
    checkpoint that is under way ends first, so it waits for two.  That must fit into the plan.
    """
    if checkpoint_s is None or not backups or not has_backup_after_gaps(gaps, backups):
        return None
    longest_s = 2 * checkpoint_s
    return longest_s if longest_s <= plan.every_s / 2 else None


def has_backup_after_gaps(gaps: Sequence[ArchiveGap], backups: Sequence[BaseBackup]) -> bool:
    """Whether a backup was begun after the last gap."""
    if not gaps:
        return True
    return any(each.start >= gaps[-1].end for each in backups)
