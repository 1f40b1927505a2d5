"""What a run records for the checkers.  The world observes it; no duty's report is trusted."""

from bisect import bisect_right
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Moment:
    """What a cluster held from `wall_s` on.  Each set of commits is the bits of an integer."""

    wall_s: float
    acknowledged: int
    unknown: int
    """The commits whose outcome no client has learned."""
    era: int
    """The first timeline after the last event that dropped commits."""

    def matches(self, commits: int) -> bool:
        return commits & ~self.unknown == self.acknowledged


@dataclass(slots=True)
class Ledger:
    """Every state of one cluster, as its clients saw it."""

    moments: list[Moment] = field(default_factory=list)
    eras: dict[int, int] = field(default_factory=dict)
    """The era of each timeline."""

    def index(self, wall_s: float) -> int:
        return max(0, bisect_right(self.moments, wall_s, key=lambda each: each.wall_s) - 1)

    def commit(self, wall_s: float, number: int, *, acknowledged: bool) -> None:
        last, bit = self.moments[-1], 1 << number
        sure, unknown = (bit, 0) if acknowledged else (0, bit)
        self.moments.append(Moment(wall_s, last.acknowledged | sure, last.unknown | unknown, last.era))


@dataclass(frozen=True, slots=True)
class Fact:
    """Something that happened at `at_s` of the run."""

    at_s: float


@dataclass(frozen=True, slots=True)
class Restore(Fact):
    """A restore has ended."""

    what: str
    wanted: Moment
    commits: int | None
    """The restored data.  None: the restore has failed with `error`."""
    error: str = ""
    offered: bool = False
    """`backup list` offered the moment."""
    excused: bool = False
    """The storage was failing, or had damage that no audit could have seen yet."""
    era: int | None = None
    """The era of the timeline that the restore followed."""
    strangers: int = 0
    """The restored commits that another cluster has made."""
    half_dropped: bool = False
    damaged: bool = False

    @property
    def is_exact(self) -> bool:
        return self.commits is not None and self.wanted.matches(self.commits)

    @property
    def is_wrong(self) -> bool:
        spoiled = self.half_dropped or self.damaged
        return self.commits is not None and (spoiled or not self.is_exact)


@dataclass(frozen=True, slots=True)
class Promoted(Fact):
    """A cluster has begun a timeline."""

    stanza: str
    timeline: int


@dataclass(frozen=True, slots=True)
class FirstWrite(Fact):
    """A cluster has tried to write to a stanza for the first time."""

    stanza: str
    cluster: int


@dataclass(frozen=True, slots=True)
class Expired(Fact):
    """Full backups were removed."""

    labels: tuple[str, ...]
    proven_left: int
    """How many full backups remain that are undamaged, on our history, and have had their WAL."""
    keep_full: int
    rehearsed: str | None
    """The backup that has been the newest to pass a rehearsal for a while."""
    span_s: float = 0.0
    """The time from the first of the proven backups that remain to the last."""
    period_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Awaited(Fact):
    """A primary, its steward and the storage have been well for a minute since a segment ended."""

    name: str
    stored: bool
    etcd_works: bool


@dataclass(frozen=True, slots=True)
class Audited(Fact):
    """All faults have ended, and the stewards have had the time to read everything back."""

    damage: tuple[str, ...]
    """The damage that exists: `page`, `wal`, `backup`."""
    alarms: tuple[str, ...]
    """The damage that `backup list` shows, in the same words."""


@dataclass(frozen=True, slots=True)
class Settled(Fact):
    """The cluster has been healthy for minutes."""

    age_s: float | None
    """The age of the newest offered moment.  None: nothing is offered."""


@dataclass(frozen=True, slots=True)
class Raised(Fact):
    """Shipped code has raised an error that is not one of ours."""

    what: str
