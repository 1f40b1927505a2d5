"""What a store promises: a small, linearizable key-value store with watches.

Two implementations, one contract suite (tests/contract/test_store.py):
`store/etcd.py` (the real one) and `simulator/memory/store.py`.

Errors are sorted into two kinds, and only two (S1):
- *lost*: a transaction's comparison failed.  That is a result, not an
  exception: `Txn.succeeded` is False, and nothing was written.
- *unknown*: everything else (`StoreUnknown`): the write may have happened, may
  still happen later, or never.  Only a comparison that has since failed, or a
  linearizable read at a newer revision, ends the doubt.
"""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Protocol

from flightmode.model.cluster.etcd_leader_location import EtcdLeaderLocation
from flightmode.model.cluster.etcd_space import EtcdSpace


@dataclass(frozen=True, slots=True)
class StoredRecord[T]:
    """A record as it was read.  One that does not exist has its defaults, and revision 0."""

    key: str
    value: T
    revision: int


@dataclass(frozen=True, slots=True)
class StoreEntry:
    """One key as read: its bytes and the revision of its last change (`mod_revision`)."""

    key: str
    value: bytes
    mod_revision: int


@dataclass(frozen=True, slots=True)
class StoreSnapshot:
    """All entries under a prefix as of one store revision (one linearizable read)."""

    revision: int
    entries: dict[str, StoreEntry]


@dataclass(frozen=True, slots=True)
class Put:
    """Write `value` at `key`."""

    key: str
    value: bytes


@dataclass(frozen=True, slots=True)
class Delete:
    """Remove `key`; removing a key that is not there is fine."""

    key: str


Op = Put | Delete


@dataclass(frozen=True, slots=True)
class Compare:
    """`key` was last changed at `mod_revision`; 0 means: it does not exist."""

    key: str
    mod_revision: int


@dataclass(frozen=True, slots=True)
class Txn:
    """The outcome of a compare-and-swap that is known: done, or *lost*."""

    succeeded: bool
    revision: int
    """The store's revision when the transaction was answered; if it succeeded, the new
    `mod_revision` of every key it wrote."""


@dataclass(frozen=True, slots=True)
class StoreChange:
    """Something under a watched prefix changed (value None: the key was deleted)."""

    key: str
    value: bytes | None
    mod_revision: int


class Store(Protocol):
    """A linearizable key-value store."""

    async def read(self, prefix: str) -> StoreSnapshot:
        """Everything under `prefix`, linearizably.  Raises StoreUnknown within the deadline."""

    async def commit(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        """Carry out `ops` in one transaction if all `compares` hold.

        Never repeats a request whose outcome is unknown: raises StoreUnknown instead.
        """

    def watch(self, prefix: str, from_revision: int) -> AsyncIterator[tuple[StoreChange, ...]]:
        """Changes under `prefix` from `from_revision` on, without end.

        Survives reconnects by resuming at the last revision + 1.  After a compaction
        that passed it by, yields an empty tuple: "something changed, read again".
        A watch is a wake-up, never evidence: decisions use `read`.
        """

    async def close(self) -> None:
        """Release sockets and tasks.  May be repeated."""


MAX_OPS = 128
"""etcd's default `--max-txn-ops`: more comparisons or operations than this are refused."""


def check_txn(compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> None:
    """Raise ValueError for a transaction that every store would refuse: a bug of the caller.

    etcd refuses to write one key twice in a transaction ("duplicate key given").
    """
    if len(compares) > MAX_OPS or len(ops) > MAX_OPS:
        raise ValueError(f"a transaction holds at most {MAX_OPS} comparisons and operations")
    if len({op.key for op in ops}) != len(ops):
        raise ValueError("a transaction writes each key at most once")
    if not all(item.key for item in (*compares, *ops)):
        raise ValueError("a key must not be empty")


class VoterHealth(Protocol):
    """The health of etcd's voting members."""

    async def well(self) -> tuple[str, ...]:
        """Return the nodes whose member answers and has a leader, within one deadline.

        Never raises.

        During an election the result is empty.
        """


class StoreMaintenance(Protocol):
    """Makes room in the store.  Each call may be repeated.  Raises StoreError."""

    async def measure_sizes(self) -> EtcdSpace:
        """Return the members' current sizes.  A member that doesn't answer causes no error."""

    async def compact(self) -> None:
        """Drop every revision but the current one.  A watch that is further back gets a gap."""

    async def defragment(self, node: str) -> None:
        """Defragment that node's member, which answers no requests meanwhile."""

    async def clear_quota_alarms(self) -> None:
        """Accept writes again, after a member was full."""


class StoreLeaderPlacement(Protocol):
    """Finds and moves the store's own leader.  Raises StoreError if no member answers."""

    async def find_leader(self) -> EtcdLeaderLocation:
        """Return which member leads now.  A member that doesn't answer causes no error."""

    async def move_leader(self, node: str) -> None:
        """Make that node's member lead.  Safe to repeat; an unknown outcome is harmless."""
