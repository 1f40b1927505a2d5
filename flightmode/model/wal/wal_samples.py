"""Judges by a standby's last WAL bytes whether its primary has lost WAL that it has replayed (S15, FM633).

PostgreSQL compares only timelines and positions, and a primary that was reset to a snapshot uses both again.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory

_OLDEST_KEPT: Final = 3


@dataclass(frozen=True, slots=True)
class WalSample:
    """The digest of the WAL just before `end`, as a standby has replayed it."""

    system_identifier: str
    timeline: int
    end: Lsn
    digest: str


@dataclass(frozen=True, slots=True)
class PrimaryWal:
    """A primary's WAL.  It must be read after the samples were taken, and before the primary's own digests."""

    system_identifier: str
    history: TimelineHistory
    flushed: Lsn


@dataclass(frozen=True, slots=True)
class WalMatch:
    """Whether a longer standby has the bytes with which a starting leader's WAL ends."""

    standby: str
    is_equal: bool


class SampleVerdict(Enum):
    """What a primary's answer says about a sample."""

    SETTLED = auto()
    """The primary has these bytes, or will never be able to tell."""
    UNFLUSHED = auto()
    """It has them, but may still write over them.  pg_rewind copies such WAL."""
    LOST = auto()


def judge_sample(sample: WalSample, primary: PrimaryWal, digest: str | None) -> SampleVerdict:
    """`digest` is of the primary's bytes in that place.  None: it has no such file."""
    is_same_system = sample.system_identifier == primary.system_identifier
    if not is_same_system or not primary.history.contains_position(sample.timeline, sample.end):
        # PostgreSQL refuses to stream then, and the rules about forks decide.
        return SampleVerdict.SETTLED
    if primary.flushed < sample.end:
        return SampleVerdict.UNFLUSHED if digest == sample.digest else SampleVerdict.LOST
    return SampleVerdict.SETTLED if digest in (None, sample.digest) else SampleVerdict.LOST


def find_overwritten_end(
    samples: tuple[WalSample, ...], newest: WalSample, read_digest: Callable[[WalSample], str | None]
) -> Lsn | None:
    """Find a sample whose bytes have changed on the standby's own disk.  This needs no primary.

    A new WAL receiver writes its first segment from the start, and so does a refill.
    """
    for each in reversed(samples):
        is_same_line = (each.system_identifier, each.timeline) == (newest.system_identifier, newest.timeline)
        if is_same_line and each.end <= newest.end and read_digest(each) not in (None, each.digest):
            return each.end
    return None


def add_sample(samples: tuple[WalSample, ...], newest: WalSample, *, is_compared: bool) -> tuple[WalSample, ...]:
    """Only a connection that was compared replaces the older samples: any other may bring another history."""
    if is_compared:
        return (newest,)
    return samples if newest in samples else (*samples[:_OLDEST_KEPT], newest)
