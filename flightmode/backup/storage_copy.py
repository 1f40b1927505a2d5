"""Describes what a storage holds, for the rule of the longest history."""

from collections.abc import Iterable

from flightmode.backup.restorable_periods import backups_on_timeline
from flightmode.backup.restore_plan import list_stored_numbers
from flightmode.model.backups.backup_archive import BackupCatalog
from flightmode.model.wal.longest_history import Base, Copy, WalRange
from flightmode.model.wal.lsn import Lsn


def build_storage_copy(name: str, catalog: BackupCatalog) -> Copy:
    """Return the listed WAL and the usable backups of the live branch, the newest backup first."""
    live = catalog.lineage.live_branch
    backups = backups_on_timeline(live.history, reversed(catalog.contents.usable_backups))
    wal = join_segments(list_stored_numbers(catalog, live), catalog.contents.segment_bytes)
    bases = tuple(Base(each.start, each.stop, each.label) for each in backups)
    is_guessed = catalog.recorded is None or catalog.recorded.live_branch.history != live.history
    return Copy(name, live.history, wal, bases, is_guessed)


def join_segments(numbers: Iterable[int], size: int) -> tuple[WalRange, ...]:
    """Return the ranges of the segments with these numbers."""
    found = list[WalRange]()
    for number in sorted(numbers):
        begin = found.pop().begin if found and found[-1].end == number * size else Lsn(number * size)
        found.append(WalRange(begin, Lsn((number + 1) * size)))
    return tuple(found)
