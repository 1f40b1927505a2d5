"""The space that etcd has left, as one node measured it."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class EtcdMemberSpace:
    """The size of one etcd member's database file. etcd never shrinks the file by itself."""

    node: str
    size: int
    """In bytes. If one member reaches the quota, the whole etcd cluster refuses writes."""
    gaps: int
    """The unused bytes in the file, which a defragmentation would free."""
    uncounted: bool = False
    """The member was compacted and not defragmented since, so `gaps` may be too low.

    etcd updates that figure at its next writes, and a full etcd accepts none.
    """


@dataclass(frozen=True, slots=True)
class EtcdSpace:
    """The quota of the etcd cluster, and the space that its members use."""

    quota: int
    leader: str | None
    """The node whose member leads etcd; None: the members disagree, or the leader is silent."""
    members: tuple[EtcdMemberSpace, ...] = ()
    """The members that answer and have a leader."""
    full: bool = False
    """A member reached its quota. etcd accepts no writes until that alarm is disarmed."""


NOT_MEASURED = EtcdSpace(1, None)
