"""The copy of the WAL on the witness: what the sender is told, and what comes back."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from flightmode.model.backups.backup_archive import WalCommit
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory

PROGRAM: Final = "flightmode-wal"
WAL_PORT: Final = 8010
_FAR_BEHIND_BYTES: Final = 64 << 20


@dataclass(frozen=True, slots=True)
class WalSendOrder:
    """What a leader wants of its sender."""

    term: int
    witness: str
    keep_from: Lsn
    """The oldest WAL that the witness must hold."""
    is_awaited: bool
    """Whether commits wait for the witness.  Otherwise the sender gathers WAL for 20 ms."""


@dataclass(frozen=True, slots=True)
class WalSendReport:
    """What pg_stat_replication does not say about the sender."""

    problem: str | None = None
    """Why no WAL is being sent."""
    begin: Lsn | None = None
    """From where on the witness has the WAL without a hole."""
    older_logs: int = 0
    """How many other logs the witness has.  A forced failover or a restore in place leaves one."""


@dataclass(frozen=True, slots=True)
class WitnessWalProgress:
    """How far the witness is, as the primary's agent sees it."""

    witness: str
    lag_bytes: int | None
    """The WAL that it has not flushed.  None: it is not connected, or has confirmed nothing yet."""
    is_awaited: bool
    """Whether commits are proven to wait for the witness, and can be restored with its WAL."""
    report: WalSendReport | None
    """The sender's last report.  None: it has left none that can be read."""
    why_one_disk: str | None = None
    """Why a witness that gets WAL is no second disk in mode solo."""

    @property
    def is_keeping_up(self) -> bool:
        return self.lag_bytes is not None and self.lag_bytes <= _FAR_BEHIND_BYTES


@dataclass(frozen=True, slots=True)
class FetchedWal:
    """WAL from the witness, without a hole, and proven to be a primary's.

    The witness may have withheld its end, or may have given an older log.
    """

    system_identifier: str
    term: int
    timeline: int
    segment_bytes: int
    begin: Lsn
    """The start of its first segment."""
    end: Lsn
    """The end of its bytes, which may lie inside a record."""
    problem: str | None = None
    """Why it ends before the witness's log does."""


@dataclass(frozen=True, slots=True)
class ListedLog:
    """A log that the witness says it has.  Only a fetch proves it."""

    number: int
    system_identifier: str
    timeline: int
    begin: Lsn
    end: Lsn
    may_differ: bool = False
    """A later primary had other WAL at the same positions, or the witness does not say."""


@dataclass(frozen=True, slots=True)
class LogTail:
    """The part of a log that is not in the cluster's history."""

    log: ListedLog
    fork: Lsn | None
    """Where its first record begins.  None: that is unknown, so it counts as having a whole one."""
    may_be_lost: bool
    """Nobody is known to have given it up.  The witness only gets flushed WAL, so a disk has lost each whole record."""


@dataclass(frozen=True, slots=True)
class WitnessLog:
    """Fetched WAL, as the plan of a restore sees it."""

    system_identifier: str
    history: TimelineHistory
    segment_bytes: int
    checksums: Mapping[str, str]
    """The SHA-1 of each segment, by name."""
    end: Lsn
    """The end of its last complete record."""
    problem: str | None = None
    """Why it ends before the witness's log does."""
    older: tuple[WitnessLog, ...] = ()
    """The logs of this history with WAL that it lacks, each cut at its fork."""
    unread_problem: str | None = None
    """Why a log could not be used."""
    unread_end: Lsn = NOWHERE
    """How far such logs go."""

    @property
    def longest_end(self) -> Lsn:
        """How far the witness has WAL of this history, in any log."""
        return max(self.end, self.unread_end, *(each.end for each in self.older))


@dataclass(frozen=True, slots=True)
class FetchedWalEnd:
    """How far a recovery gets with fetched WAL."""

    position: Lsn
    """The end of the last complete record.  The replay position must reach it.

    After a switch record it is the end of that segment, which may lie beyond `FetchedWal.end`.
    """
    last_commit: WalCommit | None
    """The newest commit in this WAL.  None: it has no commit."""


@dataclass(frozen=True, slots=True)
class StandbyWal:
    """The WAL of a detached standby that has replayed all that it has."""

    system_identifier: str
    history: TimelineHistory
    """That of the timeline on which its WAL ends."""
    end: Lsn
    """Its replay position."""
    newest_history: TimelineHistory
    """That of its newest history file.  Its recovery follows only that timeline, or a descendant."""
    last_commit_wall_s: float | None = None
    """The time of the last replayed commit, or None if there was none since PostgreSQL started."""
