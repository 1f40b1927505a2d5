"""The leader's duty `restorable`: tells the agents how far the backups restore (S13).

The witness keeps all later WAL.  The slot `archive_hold` can't tell that: after it has overflowed,
a new one begins behind WAL that nobody has stored.
"""

from typing import Final

from flightmode.backup.restorable_periods import list_restorable_copies
from flightmode.backup.second_storage_plan import is_first_storage_failing
from flightmode.model.backups.backup_archive import ARCHIVE_DUTY, BACKUP_DUTY, BackupReport, WalReport
from flightmode.model.backups.second_storage import SECOND_DUTY, SecondStorageReport
from flightmode.model.wal.longest_history import Copy
from flightmode.model.wal.restorable_wal import RestorableWal
from flightmode.steward.duty import DutyContext
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Put, Store

NAME: Final = "restorable"
EVERY_S: Final = 5.0


def summarize_storages(
    system: str, stored: WalReport | None, kept: BackupReport | None, second: RestorableWal | None
) -> RestorableWal:
    """Leave out a storage that fails: it may have lost what it had."""
    copies: tuple[Copy, ...] = ()
    works = not is_first_storage_failing(stored, kept)
    if works and stored and kept and stored.lineage and stored.system_identifier == system:
        copies += list_restorable_copies("the first storage", stored.lineage.live_branch, kept.backups)
    if second is not None and second.system_identifier == system:
        copies += second.copies
    return RestorableWal(system, copies)


async def publish_restorable_wal(cluster: str, store: Store, context: DutyContext) -> None:
    """Write the record if it has changed.  Raises StoreError."""
    system, reports = context.state.system_identifier, context.reports
    if not context.is_leader or system is None:
        return
    stored = await reports.read_report(WalReport, ARCHIVE_DUTY)
    kept = await reports.read_report(BackupReport, BACKUP_DUTY)
    second = await reports.read_report(SecondStorageReport, SECOND_DUTY)
    record = codec.dump(summarize_storages(system, stored, kept, None if second is None else second.restorable))
    key = keys.restorable_wal(cluster)
    entry = (await store.read(key)).entries.get(key)
    if entry is None or entry.value != record:
        await store.commit((Compare(key, 0 if entry is None else entry.mod_revision),), (Put(key, record),))
