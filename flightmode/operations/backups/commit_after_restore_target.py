"""Asks the primary for a commit after a restore's target time, from a node that can't write.

Point-in-time recovery ends at the first commit after the target.  That commit proves that no
earlier one is missing.  Without it, only the leader's report can say which WAL covers the target.
"""

import uuid
from typing import Final

from flightmode.errors import ArchiveTaken, MomentUnreachable, StoreError
from flightmode.errors.base import read_code
from flightmode.model.backups.backup_archive import ARCHIVE_DUTY, EndMarkerRequest, Lineage, WalReport
from flightmode.polling import Poll
from flightmode.store import codec, keys
from flightmode.store.port import Put, Store

_POLL_S: Final = 0.5


async def read_reported_lineage(store: Store, cluster: str) -> Lineage | None:
    """Return the lineage in the leader's last report.  None if there is none, or etcd is silent."""
    stored = await _read_wal_report(store, cluster)
    return None if stored is None else stored.lineage


async def is_storage_taken(store: Store, cluster: str) -> bool:
    """Whether the leader reports that another cluster has written to its backups."""
    stored = await _read_wal_report(store, cluster)
    return stored is not None and read_code(stored.problem) == ArchiveTaken.code


async def _read_wal_report(store: Store, cluster: str) -> WalReport | None:
    key = keys.duty_report(cluster, ARCHIVE_DUTY)
    try:
        return codec.load_from_snapshot(WalReport, await store.read(key), key)
    except StoreError:
        return None


async def request_marker_commit(store: Store, cluster: str, within_s: float) -> None:
    """Have the leader's steward commit something, and wait until all WAL up to there is stored.

    Raises MomentUnreachable, which says why that has not happened.
    """
    key, asked = keys.duty_request(cluster, ARCHIVE_DUTY), False
    async for _ in Poll(within_s, _POLL_S):
        try:
            if not asked:
                await store.commit((), (Put(key, codec.dump(EndMarkerRequest(uuid.uuid4().hex))),))
                asked = True
            taken = await store.read(keys.steward_prefix(cluster))
        except StoreError as silence:
            why = f"etcd does not answer: {silence.message}"
        else:
            # Another restore may have replaced the request.
            # Its commit is later, so it serves as well.
            request = codec.load_from_snapshot(EndMarkerRequest, taken, key)
            stored = codec.load_from_snapshot(WalReport, taken, keys.duty_report(cluster, ARCHIVE_DUTY))
            if request is not None and stored is not None and stored.wish == request.id:
                return
            why = (stored and stored.problem) or "its steward has not answered"
    text = f"The primary did not archive its latest changes within {within_s:g} s: {why}"
    raise MomentUnreachable(text, hint="flightmode status")
