"""Reads and writes the records of the web entry."""

from dataclasses import dataclass, field
from typing import Generic, TypeVar

from flightmode.errors import RecordUnreadable
from flightmode.model.drill import EntryFault
from flightmode.model.entry import Certificate, DnsLedger, Probes, Trial, Wishes
from flightmode.model.floating import FloatingRecord
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Put, Snapshot, Store

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Stored(Generic[T]):
    """A record as it was read.  One that does not exist has its defaults, and revision 0."""

    key: str
    value: T
    revision: int


@dataclass(frozen=True, slots=True)
class EntryState:
    """All records of the entry, from one linearizable read."""

    revision: int
    wishes: Stored[Wishes]
    dns: Stored[DnsLedger]
    certificate: Stored[Certificate]
    probes: tuple[Probes, ...]
    """The probes of any age: `parts/entry/rules/health.py` tells which are fresh."""
    trials: tuple[Trial, ...]
    floating: Stored[FloatingRecord]
    fault: EntryFault = field(default_factory=EntryFault)


@dataclass(frozen=True, slots=True)
class EntryRecords:
    """The entry's part of the store.  Every method raises StoreError."""

    store: Store
    cluster: str

    async def read(self) -> EntryState:
        """Read all records.  An unreadable one is an error, so that nobody overwrites it."""
        taken = await self.store.read(keys.entry(self.cluster))
        return EntryState(
            taken.revision,
            self._one(taken, Wishes, "wishes"),
            self._one(taken, DnsLedger, "dns"),
            self._one(taken, Certificate, "certificate"),
            self._each(taken, Probes, "probes"),
            self._each(taken, Trial, "trials"),
            self._one(taken, FloatingRecord, "floating"),
            codec.load_at(EntryFault, taken, keys.entry_record(self.cluster, "fault"))
            or EntryFault(),
        )

    async def replace(self, before: Stored[T], value: T) -> Stored[T] | None:
        """Write the record, unless it has changed since `before`.  Then return None."""
        compare, put = Compare(before.key, before.revision), Put(before.key, codec.dump(value))
        done = await self.store.commit((compare,), (put,))
        return Stored(before.key, value, done.revision) if done.succeeded else None

    async def publish(self, value: Probes | Trial) -> None:
        """Write a node's own record."""
        kind = "probes" if isinstance(value, Probes) else "trials"
        key = keys.entry_record(self.cluster, kind, value.node)
        await self.store.commit((), (Put(key, codec.dump(value)),))

    def _one(self, taken: Snapshot, kind: type[T], name: str) -> Stored[T]:
        key = keys.entry_record(self.cluster, name)
        entry = taken.entries.get(key)
        if entry is None:
            return Stored(key, kind(), 0)
        value = codec.load_known(kind, entry.value)
        if value is None:
            # The decoder's own message quotes the record, which may hold a private key.
            raise RecordUnreadable(f"this release can't read {key}")
        return Stored(key, value, entry.mod_revision)

    def _each(self, taken: Snapshot, kind: type[T], name: str) -> tuple[T, ...]:
        below = f"{keys.entry_record(self.cluster, name)}/"
        found = (codec.load_at(kind, taken, key) for key in taken.entries if key.startswith(below))
        return tuple(each for each in found if each is not None)
