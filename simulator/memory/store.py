"""An in-memory implementation of the store, for the simulator and for tests in one process.

One `MemoryCluster` is the store, and each client is a `MemoryStore`.  It has no clock and no
randomness: the same calls in the same order give the same revisions and events.  Revisions count as
in etcd: an empty store is at 1, each transaction that changes something adds one, and all of its
keys get that revision.
"""

import asyncio
from collections.abc import AsyncIterator, Callable

from flightmode.errors import StoreUnknown
from flightmode.store.port import Compare, Delete, Op, Put, StoreChange, StoreEntry, StoreSnapshot, Txn, check_txn


class MemoryCluster:
    """The shared keys and their history."""

    def __init__(self) -> None:
        self.revision = 1
        self.compacted = 0
        self._entries: dict[str, StoreEntry] = {}
        self._order: list[str] | None = None
        """The sorted keys.  None if they must be sorted again."""
        self._taken: dict[str, StoreSnapshot] = {}
        """The cached snapshots of the current revision, by prefix.
        Readers share and never modify them."""
        self._changes: list[tuple[StoreChange, ...]] = []
        """The changes of each revision."""
        self._listeners: dict[asyncio.Event, None] = {}  # a dict: woken in a fixed order

    def snapshot(self, prefix: str) -> StoreSnapshot:
        """Everything under `prefix` now, in the order of keys (by their bytes, as etcd does)."""
        taken = self._taken.get(prefix)
        if taken is None:
            if self._order is None:
                self._order = sorted(self._entries, key=str.encode)
            entries = {key: self._entries[key] for key in self._order if key.startswith(prefix)}
            taken = self._taken[prefix] = StoreSnapshot(self.revision, entries)
        return taken

    def commit(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        """Apply all operations atomically if all comparisons hold."""
        check_txn(compares, ops)
        if not all(self._holds(compare) for compare in compares):
            return Txn(False, self.revision)
        changes = tuple(change for op in ops if (change := self._apply(op)) is not None)
        if changes:
            self.revision += 1
            self._taken.clear()
            self._changes.append(changes)
            self._wake()
        return Txn(True, self.revision)

    def _holds(self, compare: Compare) -> bool:
        entry = self._entries.get(compare.key)
        return compare.mod_revision == (0 if entry is None else entry.mod_revision)

    def _apply(self, op: Op) -> StoreChange | None:
        """Carry out `op` as part of the next revision; None if it changes nothing."""
        revision = self.revision + 1
        match op:
            case Put(key, value):
                if key not in self._entries:
                    self._order = None
                self._entries[key] = StoreEntry(key, value, revision)
                return StoreChange(key, value, revision)
            case Delete(key):
                gone = self._entries.pop(key, None)
                self._order = None
                return None if gone is None else StoreChange(key, None, revision)

    def compact(self, revision: int) -> None:
        """Forget the changes before `revision`; watches that still need them get an empty tuple."""
        if not self.compacted < revision <= self.revision:
            raise ValueError(f"can't compact at {revision}: at {self.compacted}..{self.revision}")
        self.compacted = revision
        self._changes = self._changes[self._first(revision) :]
        self._wake()

    def changes(self, prefix: str, from_revision: int) -> tuple[tuple[StoreChange, ...], ...]:
        """The known changes from `from_revision` on, one tuple per revision."""
        if from_revision > self.revision:
            return ()
        since = self._changes[self._first(from_revision) :]
        wanted = (tuple(one for one in each if one.key.startswith(prefix)) for each in since)
        return tuple(each for each in wanted if each)

    def _first(self, revision: int) -> int:
        """Return the index of that revision's changes, or of the oldest that are kept."""
        return max(0, revision - 1 - self.revision + len(self._changes))

    def listen(self, event: asyncio.Event) -> None:
        """Set `event` at each change until `forget`."""
        self._listeners[event] = None

    def forget(self, event: asyncio.Event) -> None:
        """The opposite of `listen`.  May be repeated."""
        self._listeners.pop(event, None)

    def _wake(self) -> None:
        for event in self._listeners:
            event.set()


class MemoryStore:
    """One client of a `MemoryCluster`; a `Store`."""

    def __init__(self, cluster: MemoryCluster, news: Callable[[], asyncio.Event] = asyncio.Event) -> None:
        """`news` creates the event that a watch waits for.

        An event that fires late simulates latency.
        """
        self._cluster = cluster
        self._news = news
        self._closed = False
        self._watches: dict[asyncio.Event, None] = {}

    async def read(self, prefix: str) -> StoreSnapshot:
        self._check_open()
        return self._cluster.snapshot(prefix)

    async def commit(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        self._check_open()
        return self._cluster.commit(compares, ops)

    async def watch(self, prefix: str, from_revision: int) -> AsyncIterator[tuple[StoreChange, ...]]:
        if from_revision < 1:
            raise ValueError("a watch starts at revision 1 or later")
        news = self._news()
        self._watches[news] = None
        self._cluster.listen(news)
        try:
            while not self._closed:
                news.clear()
                if from_revision < self._cluster.compacted:
                    from_revision = self._cluster.compacted
                    yield ()
                    continue
                changes = self._cluster.changes(prefix, from_revision)
                if not changes:
                    await news.wait()
                    continue
                # Yield one revision at a time: a compaction may overtake a busy consumer.
                from_revision = changes[0][0].mod_revision + 1
                yield changes[0]
        finally:
            self._cluster.forget(news)
            self._watches.pop(news, None)

    async def close(self) -> None:
        self._closed = True
        for news in self._watches:
            news.set()

    def _check_open(self) -> None:
        if self._closed:
            raise StoreUnknown("the client of the store is closed")
