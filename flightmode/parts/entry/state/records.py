"""Reads and writes the records of the web entry."""

from dataclasses import dataclass, field

from flightmode.errors import RecordUnreadable
from flightmode.model.drills.drill import EntryFault
from flightmode.model.web.entry import DnsDutyState, DnsProviderTrial, EntryProbes, EntryRequests, SiteCertificate
from flightmode.model.web.floating_address import FloatingRecord
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Put, Store, StoredRecord, StoreSnapshot


@dataclass(frozen=True, slots=True)
class EntryState:
    """All records of the entry, from one linearizable read."""

    revision: int
    wishes: StoredRecord[EntryRequests]
    dns: StoredRecord[DnsDutyState]
    certificate: StoredRecord[SiteCertificate]
    probes: tuple[EntryProbes, ...]
    """The probes of any age: `rules/address_health.py` tells which are fresh."""
    trials: tuple[DnsProviderTrial, ...]
    floating: StoredRecord[FloatingRecord]
    fault: EntryFault = field(default_factory=EntryFault)


@dataclass(frozen=True, slots=True)
class EntryRecords:
    """The entry's part of the store.  Every method raises StoreError."""

    store: Store
    cluster: str

    async def read(self) -> EntryState:
        """Read all records.  An unreadable one is an error, so that nobody overwrites it."""
        snapshot = await self.store.read(keys.entry_prefix(self.cluster))
        return EntryState(
            snapshot.revision,
            self._decode_record(snapshot, EntryRequests, "wishes"),
            self._decode_record(snapshot, DnsDutyState, "dns"),
            self._decode_record(snapshot, SiteCertificate, "certificate"),
            self._decode_node_records(snapshot, EntryProbes, "probes"),
            self._decode_node_records(snapshot, DnsProviderTrial, "trials"),
            self._decode_record(snapshot, FloatingRecord, "floating"),
            codec.load_from_snapshot(EntryFault, snapshot, keys.entry_record(self.cluster, "fault")) or EntryFault(),
        )

    async def compare_and_swap[T](self, before: StoredRecord[T], value: T) -> StoredRecord[T] | None:
        """Write the record, unless it has changed since `before`.  Then return None."""
        compare = Compare(before.key, before.revision)
        put = Put(before.key, codec.dump(value))
        commit = await self.store.commit((compare,), (put,))
        return StoredRecord(before.key, value, commit.revision) if commit.succeeded else None

    async def write_node_record(self, value: EntryProbes | DnsProviderTrial) -> None:
        """Write a node's own record."""
        kind = "probes" if isinstance(value, EntryProbes) else "trials"
        key = keys.entry_record(self.cluster, kind, value.node)
        await self.store.commit((), (Put(key, codec.dump(value)),))

    def _decode_record[T](self, snapshot: StoreSnapshot, kind: type[T], name: str) -> StoredRecord[T]:
        key = keys.entry_record(self.cluster, name)
        entry = snapshot.entries.get(key)
        if entry is None:
            return StoredRecord(key, kind(), 0)
        value = codec.load_if_readable(kind, entry.value)
        if value is None:
            # The decoder's own message quotes the record, which may hold a private key.
            raise RecordUnreadable(f"this release can't read {key}")
        return StoredRecord(key, value, entry.mod_revision)

    def _decode_node_records[T](self, snapshot: StoreSnapshot, kind: type[T], name: str) -> tuple[T, ...]:
        prefix = f"{keys.entry_record(self.cluster, name)}/"
        values = (codec.load_from_snapshot(kind, snapshot, key) for key in snapshot.entries if key.startswith(prefix))
        return tuple(value for value in values if value is not None)
