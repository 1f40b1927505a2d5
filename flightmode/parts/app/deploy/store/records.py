"""Reads and writes the record of the releases, and an order's progress.

Both can contain the owner's commands and the application's output, which the witness must not read.  So each value
has a redacted copy in plain text, and the full copy in a field that `SignedStore` encrypts.
"""

import asyncio
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from flightmode.errors import RecordUnreadable, StoreError, StoreUnknown
from flightmode.model.app.releases import OrderProgress, ReleasesRecord
from flightmode.model.cluster.audit_log import AuditEntry
from flightmode.parts.app.deploy.rules.orders import hide_output, hide_settings
from flightmode.process.background_tasks import start_reported_task
from flightmode.store import codec, keys
from flightmode.store.audit_log import read_audit_log
from flightmode.store.port import Compare, Put, Store, StoredRecord
from flightmode.store.signatures import PRIVATE_FIELD

_TRIES: Final = 10
_WATCH_AGAIN_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class ReleaseRecords:
    """The releases' keys in etcd.  The methods raise StoreError."""

    store: Store
    cluster: str

    async def read(self) -> StoredRecord[ReleasesRecord]:
        """Read the record.  An unreadable one is an error, so that nobody overwrites it."""
        key = keys.releases_record(self.cluster)
        entry = (await self.store.read(key)).entries.get(key)
        if entry is None:
            return StoredRecord(key, ReleasesRecord(), 0)
        return StoredRecord(key, _load(ReleasesRecord, entry.value), entry.mod_revision)

    async def update(self, change: Callable[[ReleasesRecord], ReleasesRecord]) -> StoredRecord[ReleasesRecord]:
        """Change the record, and retry after a concurrent write.  `change` may raise an error to refuse."""
        for _ in range(_TRIES):
            before = await self.read()
            after = change(before.value)
            if after == before.value:
                return before
            unchanged = Compare(before.key, before.revision)
            result = await self.store.commit((unchanged,), (Put(before.key, _dump_record(after)),))
            if result.succeeded:
                return StoredRecord(before.key, after, result.revision)
        raise StoreUnknown("others keep changing the record of the releases")

    async def replace(
        self,
        before: StoredRecord[ReleasesRecord],
        after: ReleasesRecord,
        audit_entry: AuditEntry | None = None,
        conditions: tuple[Compare, ...] = (),
    ) -> bool:
        """Store the record and the audit entry in one transaction.  Returns False after a concurrent write."""
        compares = [Compare(before.key, before.revision), *conditions]
        puts = [Put(before.key, _dump_record(after))]
        if audit_entry is not None:
            log = await read_audit_log(self.store, self.cluster)
            compares.append(log.unchanged)
            puts.append(log.build_put(log.deeds.add_missing_entries((audit_entry,))))
        return (await self.store.commit(tuple(compares), tuple(puts))).succeeded

    async def read_progress(self) -> OrderProgress:
        """Return the progress of the latest order.  It is empty if it is missing or unreadable."""
        key = keys.releases_progress(self.cluster)
        entry = (await self.store.read(key)).entries.get(key)
        try:
            return OrderProgress() if entry is None else _load(OrderProgress, entry.value)
        except RecordUnreadable:
            return OrderProgress()

    async def write_progress(self, progress: OrderProgress) -> None:
        value = _dump(progress, OrderProgress(progress.order_id))
        await self.store.commit((), (Put(keys.releases_progress(self.cluster), value),))

    @contextmanager
    def watch_changes(self) -> Iterator[asyncio.Event]:
        """Yield an event that is set whenever one of these records may have changed.  It raises nothing."""
        changed = asyncio.Event()
        watcher = start_reported_task(self._set_at_each_change(changed))
        try:
            yield changed
        finally:
            watcher.cancel()

    async def _set_at_each_change(self, changed: asyncio.Event) -> None:
        while True:
            with suppress(StoreError):
                revision = (await self.store.read(keys.releases_heartbeat(self.cluster))).revision
                # The caller may have missed a change before the watch began.
                changed.set()
                async for _ in self.store.watch(keys.releases_prefix(self.cluster), revision + 1):
                    changed.set()
            await asyncio.sleep(_WATCH_AGAIN_S)


def _dump_record(record: ReleasesRecord) -> bytes:
    return _dump(record, hide_output(hide_settings(record)))


def _dump[T](value: T, public: T) -> bytes:
    private = {} if value == public else {PRIVATE_FIELD: codec.to_data(value)}
    return codec.dump_data(codec.to_data(public) | private)


def _load[T](kind: type[T], value: bytes) -> T:
    public = codec.load(kind, value)
    private = json.loads(value).get(PRIVATE_FIELD)
    return public if private is None else codec.from_data(kind, private)
