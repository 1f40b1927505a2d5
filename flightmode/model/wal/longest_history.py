"""Finds the longest acknowledged history in the copies of a cluster, and what only one copy has (I10).

A commit can be on each database node, on the witness and in each storage.  The newest timeline is the
cluster's history, because each number is used once (B3).  An ordinary failover takes the next number, and
nothing after its fork was acknowledged.  After any other fork, the old timeline may have acknowledged commits.

The callers pass only copies with the cluster's system identifier.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise

from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory


@dataclass(frozen=True, slots=True)
class WalRange:
    """WAL without a hole."""

    begin: Lsn
    end: Lsn


@dataclass(frozen=True, slots=True)
class Base:
    """Data on which WAL can be replayed: a data directory, or a base backup."""

    start: Lsn
    """It needs the WAL from here on."""
    stop: Lsn
    """It is consistent from here on, and can't go back."""
    backup: str | None = None
    """The label of the backup.  None: it is a node's data directory."""


@dataclass(frozen=True, slots=True)
class Copy:
    """What a node, the witness or a storage was seen to hold.  All positions lie on `history`."""

    name: str
    history: TimelineHistory
    wal: tuple[WalRange, ...] = ()
    """The WAL that it can give to others."""
    bases: tuple[Base, ...] = ()
    """The preferred one first."""
    is_guessed: bool = False
    """A storage has files of `history`, but no steward has recorded it in the lineage."""

    @property
    def end(self) -> Lsn:
        return max([NOWHERE, *(each.end for each in self.wal), *(each.stop for each in self.bases)])


@dataclass(frozen=True, slots=True)
class SilentCopy:
    """A copy that did not answer.  It may hold anything, and proves nothing."""

    name: str
    why: str


@dataclass(frozen=True, slots=True)
class Piece:
    """A part of the WAL, and the name of a copy that has it."""

    copy: str
    begin: Lsn
    end: Lsn


@dataclass(frozen=True, slots=True)
class LongestHistory:
    """How far the copies lead together, and how to get there."""

    history: TimelineHistory
    end: Lsn
    base_copy: str | None
    """The copy to begin with.  None: no data leads to this history, and `end` is NOWHERE."""
    base: Base | None
    pieces: tuple[Piece, ...]
    """The WAL to replay on the base, in order."""
    left_out: tuple[Piece, ...]
    """What may be acknowledged and is not in the result: WAL behind a hole, or of an abandoned timeline."""
    unknown: tuple[SilentCopy, ...]


def build_node_copy(name: str, history: TimelineHistory, end: Lsn) -> Copy:
    """Describe a data directory whose WAL ends at `end`."""
    return Copy(name, history, bases=(Base(end, end),))


def find_longest_history(copies: Sequence[Copy | SilentCopy], along: TimelineHistory | None = None) -> LongestHistory:
    """Put the longest history together.  Of copies that serve equally well, the earlier one is used.

    `along` is for a caller that knows which history it needs.  The default is the newest.
    """
    seen = [each for each in copies if isinstance(each, Copy)]
    history = along or find_newest_history(seen)
    end, base_copy, best, replayed = NOWHERE, None, None, tuple[Piece, ...]()
    for copy in seen:
        for base in copy.bases:
            pieces = _chain_wal(seen, history, base.start)
            reached = pieces[-1].end if pieces else base.start
            if base.stop <= find_shared_end(copy.history, history, reached) and (best is None or reached > end):
                end, base_copy, best, replayed = reached, copy.name, base, pieces
    unknown = tuple(each for each in copies if isinstance(each, SilentCopy))
    return LongestHistory(history, end, base_copy, best, replayed, list_dropped(seen, history, end), unknown)


def list_dropped(copies: Sequence[Copy | SilentCopy], history: TimelineHistory, end: Lsn) -> tuple[Piece, ...]:
    """Return the WAL that may be acknowledged, and is lost if the cluster goes on from `end` of `history`."""
    seen = [each for each in copies if isinstance(each, Copy)]
    known = [history, *(each.history for each in seen)]
    tails = (Piece(x.name, find_shared_end(x.history, history, end), _find_acknowledged_end(x, known)) for x in seen)
    return tuple(each for each in tails if each.begin < each.end)


def find_only_on(copy: Copy, others: Sequence[Copy | SilentCopy]) -> Piece | None:
    """Return what is lost with `copy`.  None: the others are proven to give each acknowledged commit of it."""
    rest = find_longest_history(others)
    return next(iter(list_dropped([copy], rest.history, rest.end)), None)


def find_unbroken_end(copies: Sequence[Copy | SilentCopy], history: TimelineHistory, since: Lsn) -> Lsn:
    """Return how far the copies have the WAL of `history` from `since` on, without a hole."""
    pieces = _chain_wal([each for each in copies if isinstance(each, Copy)], history, since)
    return pieces[-1].end if pieces else since


def find_newest_history(copies: Iterable[Copy]) -> TimelineHistory:
    """Return the history with the highest timeline."""
    return max((each.history for each in copies), key=lambda each: each.timeline, default=TimelineHistory(1))


def find_shared_end(one: TimelineHistory, other: TimelineHistory, limit: Lsn) -> Lsn:
    """Return up to where two histories have the same WAL, but at most `limit`."""
    if one == other:
        return limit
    shared = one.timelines[0]
    for ours, theirs, next_ours, next_theirs in zip(
        one.ancestors, other.ancestors, one.timelines[1:], other.timelines[1:], strict=False
    ):
        if (ours, next_ours) != (theirs, next_theirs):
            break
        shared = next_ours
    ends = (one.timeline_end_lsn(shared), other.timeline_end_lsn(shared))
    return min([limit, *(each for each in ends if each is not None)])


def _find_acknowledged_end(copy: Copy, known: Iterable[TimelineHistory]) -> Lsn:
    """Cut off the WAL that an old primary wrote after an ordinary failover's fork."""
    own = copy.history
    forks = (
        each.ancestors[len(own.ancestors)].end
        for each in known
        if (own.timeline, own.timeline + 1) in pairwise(each.timelines) and each.truncate_at(own.timeline) == own
    )
    return min(copy.end, max(forks, default=copy.end))


def _chain_wal(copies: Sequence[Copy], history: TimelineHistory, at: Lsn) -> tuple[Piece, ...]:
    held = [Piece(x.name, wal.begin, find_shared_end(x.history, history, wal.end)) for x in copies for wal in x.wal]
    pieces = []
    while (found := next((each for each in held if each.begin <= at < each.end), None)) is not None:
        pieces.append(Piece(found.copy, at, found.end))
        at = found.end
    return tuple(pieces)
