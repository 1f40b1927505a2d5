"""Reads and extends the audit log in etcd.  The API and the stewards both write to it."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.errors import StoreUnknown
from flightmode.model.cluster.audit_log import AuditEntry, AuditLogRecord
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Put, Store

_TRIES: Final = 10


@dataclass(frozen=True, slots=True)
class AuditLog:
    """The log at one revision."""

    deeds: AuditLogRecord
    unchanged: Compare
    """Holds while nobody else has written to the log."""

    def build_put(self, entries: AuditLogRecord) -> Put:
        """Return the write that replaces the log.  Commit it together with `unchanged`."""
        return Put(self.unchanged.key, codec.dump(entries))


async def read_audit_log(store: Store, cluster: str) -> AuditLog:
    """Read the log.  Raises StoreError."""
    key = keys.audit_log(cluster)
    taken = await store.read(key)
    revision = taken.entries[key].mod_revision if key in taken.entries else 0
    return AuditLog(codec.load_from_snapshot(AuditLogRecord, taken, key) or AuditLogRecord(), Compare(key, revision))


async def append_audit_entries(store: Store, cluster: str, new: Sequence[AuditEntry]) -> None:
    """Add deeds to the log, unless it has them.  May be repeated.  Raises StoreError."""
    for _ in range(_TRIES):
        log = await read_audit_log(store, cluster)
        after = log.deeds.add_missing_entries(new)
        if after == log.deeds:
            return
        if (await store.commit((log.unchanged,), (log.build_put(after),))).succeeded:
            return
    raise StoreUnknown("others keep writing to the audit log")
