"""What runs out or expires in a cluster, as the stewards measure it."""

from dataclasses import KW_ONLY, dataclass
from enum import StrEnum
from typing import Final

LIMITS_DUTY: Final = "limits"
"""The leader's duty, which measures PostgreSQL.  Its report has the same name."""
FILES_DUTY: Final = "files"
"""Each node's duty, which measures inodes and temporary files."""

Marks = tuple[tuple[int, int], ...]
"""Earlier measurements, oldest first: the wall-clock time, and how much was used."""


def files_report_name(node: str) -> str:
    """Return the name of a node's report of the duty `files`."""
    return f"{FILES_DUTY}-{node}"


class LimitKind(StrEnum):
    """What is measured.  Each kind has a code and a section in the runbook."""

    XIDS = "xids"
    MULTIXACTS = "multixacts"
    SEQUENCE = "sequence"
    INODES = "inodes"
    SLOT = "slot"
    TEMPORARY = "temporary"
    EXPIRY = "expiry"
    VACUUM_OFF = "vacuum-off"
    VACUUM_HELD = "vacuum-held"
    INVALID_INDEX = "invalid-index"


@dataclass(frozen=True, slots=True)
class LimitGauge:
    """A supply that can be used up."""

    kind: LimitKind
    key: str
    """Identifies it within its kind, also after a failover or a renaming."""
    name: str
    """A noun phrase that fits `… has used 90% of NAME`."""
    used: int
    size: int
    normal: int = 0
    """Use rises to this level and falls again in a healthy cluster.  Below it, no trend counts."""
    database: int = 0
    """The OID of the database in which it was found.  0: the whole server."""
    urgent: bool = True
    """Whether it may become an alarm."""
    minutes: Marks = ()
    hours: Marks = ()
    days: Marks = ()

    @property
    def used_fraction(self) -> float:
        """The fraction that is used up, at most 1."""
        return min(1.0, self.used / self.size) if self.size > 0 else 1.0


@dataclass(frozen=True, slots=True)
class LimitDeadline:
    """Something that ends at a known time."""

    key: str
    name: str
    """A noun phrase in the singular."""
    ends_wall_s: float
    notice_s: float
    """How long before the end people are warned."""
    database: int = 0
    urgent: bool = True
    """Whether it may become an alarm."""


@dataclass(frozen=True, slots=True)
class LimitHazard:
    """A state that leads to an outage if it stays, such as autovacuum being off."""

    kind: LimitKind
    key: str
    text: str
    """One or two sentences."""
    database: int = 0
    after_s: float = 0.0
    """How long it may last before it counts."""
    since_wall_s: float = 0.0
    """When it was first seen."""
    dormant: bool = False
    """It may never do harm, so only `preflight` reports it."""
    urgent: bool = False
    """It already does harm, so it is an alarm."""


@dataclass(frozen=True, slots=True)
class UncheckedKeys:
    """Keys that a look could not compare with their sequences."""

    text: str
    """A clause that names them and their database."""
    database: int
    is_expected: bool = False
    """Nobody can close it, so it is no failed look.  `preflight` names it beside its GO."""


@dataclass(frozen=True, slots=True)
class LimitMeasurements:
    """The result of one look."""

    gauges: tuple[LimitGauge, ...] = ()
    deadlines: tuple[LimitDeadline, ...] = ()
    hazards: tuple[LimitHazard, ...] = ()
    gaps: tuple[UncheckedKeys, ...] = ()
    invalid_indexes: tuple[LimitHazard, ...] = ()
    """They are not among `hazards`, where their kind would make the report unreadable to older releases."""

    def __add__(self, other: LimitMeasurements) -> LimitMeasurements:
        return LimitMeasurements(
            self.gauges + other.gauges,
            self.deadlines + other.deadlines,
            self.hazards + other.hazards,
            self.gaps + other.gaps,
            self.invalid_indexes + other.invalid_indexes,
        )


@dataclass(frozen=True, slots=True)
class GrowingTable:
    """A table, with its indexes, TOAST data and partitions."""

    name: str
    """Its schema, name and database, as words."""
    size_bytes: int
    bytes_per_s: float = 0.0
    """0: no table was seen to grow, and this is the largest."""
    truncate_command: str = ""
    """The shell command that deletes all of its rows.  Empty if that takes more than a TRUNCATE."""


@dataclass(frozen=True, slots=True)
class DiskFilling:
    """A primary's disk that is full, or that a table is filling."""

    free_bytes: int
    """What clients can still use."""
    total_bytes: int
    table: GrowingTable | None = None
    missing_bytes: int = 0
    """How much must be freed before clients can write again.  0 if they can."""
    release_command: str = ""
    """The shell command that releases the rest of the disk's reserve."""


@dataclass(frozen=True, slots=True)
class LimitsReport:
    """The scarcest supplies, with their history: one record in etcd."""

    node: str
    """The node whose files were measured.  Empty for the primary's PostgreSQL."""
    wall_s: float
    found: LimitMeasurements = LimitMeasurements()
    problem: str = ""
    """Why the last look failed.  What it missed keeps its figures.  Empty if it succeeded."""
    problem_wall_s: float = 0.0
    """Since when the looks fail."""
    pending: int = 0
    """How many databases this steward has not examined yet."""
    disk: DiskFilling | None = None
    """Only in the leader's report about its files, and only while its disk is filling."""


@dataclass(frozen=True, slots=True)
class LimitsAnswer:
    """The answer of GET /limits."""

    _: KW_ONLY
    wall_s: float
    """This node's time."""
    running_s: float = 0.0
    """The seconds since this node's API started. An upgrade restarts it."""
    reports: tuple[LimitsReport, ...]
    """The measurements, with their history: one report about PostgreSQL, and one about each node's files.
    `flightmode status --json` has the findings that follow."""
