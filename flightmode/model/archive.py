"""What a repository holds: segments of the write-ahead log (WAL), and backups of the database."""

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from flightmode.model.lsn import Lsn
from flightmode.model.timeline import History

ARCHIVE_DUTY: Final = "archive"
BACKUP_DUTY: Final = "backups"
REHEARSAL_DUTY: Final = "rehearsal"
"""The duties that publish a `WalReport`, a `BackupReport` and a `RehearsalReport`."""

AT_ONCE: Final = 4
"""Segments that are stored side by side: most of the time goes into waiting for the storage.
The next ones begin only when all of these are stored."""


@dataclass(frozen=True, slots=True, order=True)
class Segment:
    """One file of WAL.  `number` counts from the first byte of WAL, whatever the timeline."""

    timeline: int
    number: int

    def name(self, size: int) -> str:
        """As PostgreSQL names it, for segments of `size` bytes (manual, 30.6 WAL Internals)."""
        each = (1 << 32) // size
        return f"{self.timeline:08X}{self.number // each:08X}{self.number % each:08X}"

    def end(self, size: int) -> Lsn:
        """The position after its last byte."""
        return Lsn((self.number + 1) * size)


def expected(history: History, since: int, until: int, size: int) -> Iterator[Segment]:
    """The segments with the numbers from `since` up to `until`, without it.

    Each on the newest timeline that had begun by then: the first segment of a timeline begins with
    a copy of what its ancestor had (XLogInitNewTimeline of xlog.c).
    """
    begins = [(history.timeline, 0)]
    if history.ancestors:
        names = [*(each.timeline for each in history.ancestors), history.timeline]
        places = [0, *(each.end // size for each in history.ancestors)]
        begins = list(zip(names, places, strict=True))
    for number in range(since, until):
        yield Segment(max(name for name, begin in begins if begin <= number), number)


class BackupKind(StrEnum):
    """The words of pgBackRest."""

    FULL = "full"
    INCREMENTAL = "incr"


@dataclass(frozen=True, slots=True)
class Backup:
    """A copy of the whole database, and the WAL that it needs to be consistent."""

    label: str
    kind: BackupKind
    began_wall_s: float
    ended_wall_s: float
    start: Lsn
    """A restore of it reads all WAL from here."""
    stop: Lsn
    """No moment before this one can be restored from it."""
    database_bytes: int
    stored_bytes: int
    """What it added to the repository."""
    timeline: int = 1
    damaged: bool = False
    """Pages in it fail their checksums.  An incremental backup inherits this with each damaged
    file that it does not copy again."""


@dataclass(frozen=True, slots=True)
class Trial:
    """What the key may do in the storage, besides writing and reading."""

    deletes: bool
    keeps_versions: bool | None
    """Whether what is deleted can be brought back; None: this kind of storage can't, or does not
    say."""


@dataclass(frozen=True, slots=True)
class Contents:
    """The backups of one cluster, the oldest first."""

    system_identifier: str | None
    """The identifier of the cluster that they belong to.  None if nothing was ever stored."""
    complete: tuple[Backup, ...] = ()
    """Includes the damaged ones."""

    @property
    def backups(self) -> tuple[Backup, ...]:
        """The backups that a restore may use."""
        return tuple(each for each in self.complete if not each.damaged)


@dataclass(frozen=True, slots=True)
class Gap:
    """WAL that is lost.  No backup that began before it leads to what comes after it."""

    begin: Lsn
    end: Lsn
    from_wall_s: float
    """The last moment before it that can be restored."""


@dataclass(frozen=True, slots=True)
class WalReport:
    """The leader's latest report on how far the cluster's WAL is stored."""

    node: str
    wall_s: float
    system_identifier: str
    until: Lsn
    """Up to here all WAL is stored, but for `gaps`."""
    newest_wall_s: float | None = None
    """The newest moment that can be restored; None: there is no backup yet."""
    gaps: tuple[Gap, ...] = ()
    problem: str | None = None
    """Why it does not go on."""
    term: int = 0
    """In which term `until` was found (0: a version that did not say): a later one may have begun
    with an earlier moment."""
    sought: tuple[Segment, ...] = ()
    """Segments that are neither stored nor on the leader.  Any node that has one stores it."""
    wish: str | None = None
    """The id of the last `EndMarkerRequest` whose commit is stored."""


@dataclass(frozen=True, slots=True)
class EndMarkerRequest:
    """A restore on another node asks the leader to commit something, and to store it at once.

    Recovery to a moment ends at the first commit after it, and a quiet database has none.
    """

    id: str


@dataclass(frozen=True, slots=True)
class UserArchiveReport:
    """How far a user's own archive_command is, at `archived/<node>` of what the stewards write."""

    node: str
    wall_s: float
    term: int
    leads: bool
    """False: it led before, and this is what it left undone."""
    since: Lsn
    """All segments that end before it are in that archive."""
    settled: int = 0
    """The last term in which it has taken on what the leader before had left undone."""


@dataclass(frozen=True, slots=True)
class BackupRequest:
    """A backup that a person asks for."""

    id: str
    kind: BackupKind
    asked_by: str


@dataclass(frozen=True, slots=True)
class BackupReport:
    """The backups, as the node that makes them said last."""

    node: str
    wall_s: float
    backups: tuple[Backup, ...] = ()
    running: BackupKind | None = None
    problem: str | None = None
    """Why the last one failed; None: it did not."""
    wish: str | None = None
    """The id of the last wish that was carried out, or has failed."""
    stored_bytes: int | None = None
    """What all of it took in the storage after the last backup, the WAL included."""
    hindrance: str | None = None
    """Why none can begin now: the storage does not say which backups it has."""
    damaged: str | None = None
    """The label of the newest backup, if it has damaged pages.  `backups` has only good ones."""


@dataclass(frozen=True, slots=True)
class RehearsalReport:
    """The last time that the backups were restored to see whether they can be."""

    node: str
    wall_s: float
    moment_wall_s: float
    """What was restored."""
    database_bytes: int
    took_s: float = 0.0
    problem: str | None = None
    wish: str | None = None
    """The id of the last wish that was carried out, or has failed."""


@dataclass(frozen=True, slots=True)
class RehearsalRequest:
    """A rehearsal that a person asks for."""

    id: str
    asked_by: str


@dataclass(frozen=True, slots=True)
class Moment:
    """How far a restore goes: to a time, to a named restore point, or as far as there is WAL."""

    wall_s: float | None = None
    point: str | None = None


LATEST: Final = Moment()
