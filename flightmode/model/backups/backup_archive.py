"""The WAL segments and backups in a repository, and the reports and requests about them."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from flightmode.model.backups.deletion_protection_report import StorageProtection
from flightmode.model.backups.stanza import Ancestry
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory

ARCHIVE_DUTY: Final = "archive"
BACKUP_DUTY: Final = "backups"
REHEARSAL_DUTY: Final = "rehearsal"
"""The duties that publish a `WalReport`, a `BackupReport` and a `RehearsalReport`."""

AT_ONCE: Final = 4
"""How many segments are uploaded in parallel, because an upload mostly waits for the storage. The
next batch starts only when the whole batch is stored."""

UNSTORED: Final = ".unstored"
"""The suffix of a segment that a restore has taken from the witness, and that the backups need."""


@dataclass(frozen=True, slots=True, order=True)
class WalSegment:
    """One WAL file. `number` counts segments from the start of WAL, regardless of the timeline."""

    timeline: int
    number: int

    def file_name(self, size: int) -> str:
        """Return the file name, for segments of `size` bytes (manual, 30.6 WAL Internals)."""
        each = (1 << 32) // size
        return f"{self.timeline:08X}{self.number // each:08X}{self.number % each:08X}"

    @classmethod
    def parse(cls, name: str, size: int) -> WalSegment:
        """The reverse of `name`."""
        each = (1 << 32) // size
        return cls(int(name[:8], 16), int(name[8:16], 16) * each + int(name[16:24], 16))

    def start_lsn(self, size: int) -> Lsn:
        """Return the LSN of the segment's first byte."""
        return Lsn(self.number * size)

    def end_lsn(self, size: int) -> Lsn:
        """Return the LSN after the segment's last byte."""
        return Lsn((self.number + 1) * size)


def expected_segments(history: TimelineHistory, since: int, until: int, size: int) -> Iterator[WalSegment]:
    """Yield the segments numbered from `since` up to, but not including, `until`.

    Each is on the newest timeline that begins in or before it. A timeline's first segment starts
    with a copy of its parent's WAL (XLogInitNewTimeline in xlog.c).
    """
    for number in range(since, until):
        yield segment_in_history(history, number, size)


def segment_in_history(history: TimelineHistory, number: int, size: int) -> WalSegment:
    """Return the segment with this number that belongs to `history`."""
    timeline = history.timeline
    # Newest first: an audit asks for each segment of a month, and old clusters have long histories.
    for each in reversed(history.ancestors):
        if each.end // size <= number:
            break
        timeline = each.timeline
    return WalSegment(timeline, number)


@dataclass(frozen=True, slots=True)
class StoredFile:
    """A segment or a .history file in the repository."""

    wall_s: float
    """When it was uploaded."""
    checksum: str | None = None
    """The SHA-1 of a segment's content.  A .history file has none."""


class BackupKind(StrEnum):
    """The type of a backup. The values are pgBackRest's names."""

    FULL = "full"
    INCREMENTAL = "incr"


@dataclass(frozen=True, slots=True)
class BaseBackup:
    """A copy of the whole database, and the WAL that it needs to be consistent."""

    label: str
    kind: BackupKind
    began_wall_s: float
    ended_wall_s: float
    start: Lsn
    """A restore of this backup reads all WAL from this LSN on."""
    stop: Lsn
    """The earliest LSN to which this backup can be restored."""
    database_bytes: int
    stored_bytes: int
    """The bytes that this backup added to the repository."""
    timeline: int = 1
    damaged: bool = False
    """The backup has pages that fail their checksums. An incremental backup inherits the damage
    with each damaged file that it does not copy again."""
    unreadable: bool = False
    """A rehearsal could not read it back.  The repository does not know that."""

    @property
    def full_backup_label(self) -> str:
        """The label of the full backup that this one is, or depends on."""
        return self.label.partition("_")[0]


@dataclass(frozen=True, slots=True)
class StorageTrial:
    """The result of a storage test: what the credentials allow besides writing and reading."""

    deletes: bool
    protection: StorageProtection | None = None
    """What protects a bucket from this key.  None: the storage is not S3."""


@dataclass(frozen=True, slots=True)
class RepositoryContents:
    """The backups of one cluster, the oldest first."""

    system_identifier: str | None
    """The identifier of the cluster that they belong to.  None if nothing was ever stored."""
    complete: tuple[BaseBackup, ...] = ()
    """All finished backups, including damaged ones."""
    segment_bytes: int = 1 << 24
    """The size of a WAL segment.  It means nothing without a backup."""
    ancestry: Ancestry = ()
    """Empty unless the cluster was upgraded, or made from the backups of another."""
    pg_major: int | None = field(default=None, compare=False)
    """The version of PostgreSQL that wrote them, if the repository tells."""

    @property
    def usable_backups(self) -> tuple[BaseBackup, ...]:
        """The backups that a restore may use."""
        return tuple(each for each in self.complete if not (each.damaged or each.unreadable))


class ArchiveGapCause(StrEnum):
    """Why WAL can't be restored."""

    LOST = "lost"
    """It was never stored, and no node has it."""
    MISSING = "missing"
    """It was stored, and is gone."""
    DAMAGED = "damaged"
    """It is stored, but can't be read back."""
    FOREIGN = "foreign"
    """The stored file has the right name, and the WAL of another history."""


@dataclass(frozen=True, slots=True)
class ArchiveGap:
    """A range of lost WAL. A backup from before the gap can't be restored to a time after it."""

    begin: Lsn
    end: Lsn
    from_wall_s: float
    """The last restorable time before the gap: all commits until then are before `begin`."""
    cause: ArchiveGapCause = ArchiveGapCause.LOST
    found_wall_s: float = 0.0


@dataclass(frozen=True, slots=True)
class LineageBranch:
    """A period in which the cluster kept every acknowledged commit, also across failovers.

    A forced failover or a restore in place drops commits.  It ends one branch and begins the next.
    """

    history: TimelineHistory
    """The last timeline of the period, with its ancestors."""
    began_wall_s: float = 0.0
    """From this moment on the branch was certainly live.  It may have begun a little earlier."""
    since: Lsn = NOWHERE
    until: Lsn = NOWHERE
    """All WAL from `since` to `until` is stored, except for `gaps`."""
    newest_wall_s: float | None = None
    """All commits that were acknowledged until this moment are before `until`."""
    gaps: tuple[ArchiveGap, ...] = ()
    closed: bool = False
    """A major upgrade has ended it.  No WAL follows `until`, which may lie inside a segment."""


@dataclass(frozen=True, slots=True)
class LostCommits:
    """A leader has started without WAL that another machine turned out to have (FM633)."""

    timeline: int
    """The one that this start began, or continued."""
    until_wall_s: float
    """The time of that start.  The data of a later moment never had these commits."""
    found_in: str
    has_fork: bool = True
    """False: nothing marks that start, so `until_wall_s` is the time of the alarm."""
    is_dated: bool = True
    """False: etcd has lost its record of the fork, so `until_wall_s` is the time of the alarm too."""
    copy_id: str = ""
    """Tells apart the losses without a fork.  Empty: it has a fork, or an older version wrote this."""


@dataclass(frozen=True, slots=True)
class Lineage:
    """Which history was live at which time (B2).  The repository stores it beside the WAL."""

    branches: tuple[LineageBranch, ...]
    """Oldest first.  The last one is live."""
    highest: int = 1
    """The highest timeline that the repository knows, also if it is not ours."""
    losses: tuple[LostCommits, ...] = ()

    @property
    def live_branch(self) -> LineageBranch:
        return self.branches[-1]


@dataclass(frozen=True, slots=True)
class BackupCatalog:
    """Everything that one look at the repository has found."""

    contents: RepositoryContents
    files: Mapping[str, StoredFile]
    """The segments and .history files, by name."""
    lineage: Lineage
    """The best known lineage."""
    recorded: Lineage | None = None
    """The lineage as the repository has it.  None: an older release wrote the repository."""


@dataclass(frozen=True, slots=True)
class WalReport:
    """The leader's latest report on how far the cluster's WAL is stored."""

    node: str
    wall_s: float
    system_identifier: str
    until: Lsn
    """All WAL before this LSN is stored, except for `gaps`."""
    newest_wall_s: float | None = None
    """The newest moment that can be restored; None: there is no backup yet."""
    gaps: tuple[ArchiveGap, ...] = ()
    problem: str | None = None
    """The error that stops WAL archiving, if any."""
    term: int = 0
    """The term in which `until` was determined (0: written by a version without this field). A
    later term may have begun from an earlier point in time."""
    sought: tuple[WalSegment, ...] = ()
    """Segments that are neither stored nor on the leader.  Any node that has one stores it."""
    wish: str | None = None
    """The id of the last `EndMarkerRequest` whose commit is stored."""
    lineage: Lineage | None = None
    """Which history was live when, since the oldest backup.  `until` and `gaps` repeat the live
    branch's values.  An older release writes no lineage."""
    place: str | None = None
    """Names the storage that this report is about."""
    emptied_wall_s: float | None = None
    """When that storage was found to have lost all backups."""


@dataclass(frozen=True, slots=True)
class EndMarkerRequest:
    """Asks the leader to commit a transaction and archive it at once, for a restore elsewhere.

    Recovery to a given time ends at the first commit after that time, and an idle database has
    none.
    """

    id: str


@dataclass(frozen=True, slots=True)
class UserArchiveReport:
    """The progress of a user's own archive_command. The stewards keep it at `archived/<node>`."""

    node: str
    wall_s: float
    term: int
    leads: bool
    """Whether the node leads. If False, it led before, and its unarchived WAL begins at `since`."""
    since: Lsn
    """All segments that end before this LSN are in the user's archive."""
    settled: int = 0
    """The last term in which this node took over the previous leader's unarchived WAL."""


@dataclass(frozen=True, slots=True)
class BackupRequest:
    """A backup that a person asks for."""

    id: str
    kind: BackupKind
    asked_by: str


@dataclass(frozen=True, slots=True)
class BackupReport:
    """The latest report of the node that makes the backups."""

    node: str
    wall_s: float
    backups: tuple[BaseBackup, ...] = ()
    running: BackupKind | None = None
    problem: str | None = None
    """Why the last backup failed; None: it did not."""
    wish: str | None = None
    """The id of the last `BackupRequest` that was carried out or failed."""
    stored_bytes: int | None = None
    """The size of the repository after the last backup, including WAL."""
    hindrance: str | None = None
    """Why no backup can start now: the error from listing the stored backups."""
    damaged: str | None = None
    """The label of the newest backup, if it has damaged pages.  `backups` has only good ones."""
    abandoned: tuple[BaseBackup, ...] = ()
    """The good backups of earlier branches that do not lead to the present."""
    pinned: str | None = None
    """The label of a backup that only stays because it is the last that passed a rehearsal."""
    ancestry: Ancestry = ()
    """Empty unless the cluster was upgraded, or made from the backups of another."""


@dataclass(frozen=True, slots=True)
class BackupReadBack:
    """The last reading of a full backup and its incremental ones."""

    full: str
    wall_s: float
    unreadable: str | None = None
    """The label of the first of them that can't be read."""
    found_wall_s: float = 0.0
    """When a reading first had this result."""


@dataclass(frozen=True, slots=True)
class SecondRehearsal:
    """The result of the second storage's last rehearsal.  `RehearsalReport` explains the fields."""

    place: str
    wall_s: float
    took_s: float = 0.0
    problem: str | None = None
    wish: str | None = None
    read: tuple[BackupReadBack, ...] = ()
    passed: str | None = None


@dataclass(frozen=True, slots=True)
class RehearsalReport:
    """The result of the last rehearsal, which is a test restore from the first storage."""

    node: str
    wall_s: float
    moment_wall_s: float
    """The point in time that was restored."""
    database_bytes: int
    took_s: float = 0.0
    problem: str | None = None
    wish: str | None = None
    """The id of the last `RehearsalRequest` that was carried out or failed."""
    passed: str | None = None
    """The label of the newest full backup that has passed a rehearsal, now or earlier."""
    read: tuple[BackupReadBack, ...] = ()
    """What this rehearsal and earlier ones have read back of the kept backups."""
    place: str | None = None
    """Names the storage that was restored.  An older release names none."""
    second: SecondRehearsal | None = None


@dataclass(frozen=True, slots=True)
class RehearsalRequest:
    """A rehearsal that a person asks for."""

    id: str
    asked_by: str


@dataclass(frozen=True, slots=True)
class RecoveryTarget:
    """Where recovery stops.  With neither a time nor an LSN, it replays all the WAL it gets."""

    timeline: int
    wall_s: float | None = None
    """Stop before the first commit after this time."""
    before: Lsn | None = None
    """Stop before the first record that begins at or after this LSN."""
    promotes: bool = True
    """False: the server shuts down at the target, and a later recovery can go on from there."""


@dataclass(frozen=True, slots=True)
class RecoveryOutcome:
    """How a recovery ended."""

    reached: Lsn | None
    """All complete records before this LSN were replayed, and the server runs.  None: the WAL ended
    before the target or the target does not promote, and the server has stopped."""
    last_commit_wall_s: float | None = None
    """The time of the last replayed commit or rollback.  None: there was none."""
    half_dropped: tuple[str, ...] = ()
    """The databases whose DROP DATABASE has begun, and is not committed."""


@dataclass(frozen=True, slots=True)
class WalCommit:
    """A commit or rollback record in the WAL."""

    lsn: Lsn
    wall_s: float
