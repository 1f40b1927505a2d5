"""How much room etcd has left, as one node found it."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class MemberRoom:
    """The file of one member; etcd never makes it smaller by itself."""

    node: str
    size: int
    """In bytes.  At the quota the whole of etcd refuses writes."""
    gaps: int
    """How many of them hold nothing any more."""
    uncounted: bool = False
    """It was told to forget old revisions, and has not closed its gaps since.

    etcd counts them at its next writes, which a full etcd does not accept.
    """


@dataclass(frozen=True, slots=True)
class StoreRoom:
    """What the members say."""

    quota: int
    leader: str | None
    """Whose member leads etcd; None: they disagree, or it does not answer."""
    members: tuple[MemberRoom, ...] = ()
    """Those that answer."""
    full: bool = False
    """A member was at its quota, and until that alarm is taken back no write is accepted."""


NOT_MEASURED = StoreRoom(1, None)
