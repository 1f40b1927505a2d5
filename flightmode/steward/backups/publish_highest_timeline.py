"""The leader's duty `timeline`: tells the agents the highest timeline in the repository (B3).

The duty `archive` finds that number.  Agents don't read its report, which is large, and lies
outside the keys that they read before each decision.
"""

from typing import Final

from flightmode.model.backups.backup_archive import ARCHIVE_DUTY, WalReport
from flightmode.model.wal.timeline import StoredTimeline
from flightmode.steward.duty import DutyContext
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Put, Store

NAME: Final = "timeline"
EVERY_S: Final = 5.0


async def publish_highest_timeline(cluster: str, store: Store, context: DutyContext) -> None:
    """Raise the number in etcd to the reported one.  It never falls.  Raises StoreError."""
    report = await context.reports.read_report(WalReport, ARCHIVE_DUTY) if context.is_leader else None
    if report is None or report.lineage is None:
        return
    key = keys.archived_timeline(cluster)
    now = StoredTimeline(report.system_identifier, report.lineage.highest)
    taken = await store.read(key)
    before = codec.load_from_snapshot(StoredTimeline, taken, key)
    is_ours = before is not None and before.system_identifier == now.system_identifier
    if before is not None and is_ours and before.highest >= now.highest:
        return
    entry = taken.entries.get(key)
    unchanged = Compare(key, 0 if entry is None else entry.mod_revision)
    await store.commit((unchanged,), (Put(key, codec.dump(now)),))
