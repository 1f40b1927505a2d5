"""A node's answer to GET /status, as its readers see it.  api/routes/build_status_response.py describes each key.

The node may run an older or a newer version, so unknown keys are ignored.  The alert rules accept any part of
an answer.  A command must not act on a default, so it accepts only an answer with all but the `OPTIONAL_KEYS`.
"""

import math
from dataclasses import dataclass, field
from typing import Any, Final

from flightmode.model.cluster.old_sentences import resolve_term_cause
from flightmode.model.cluster.term_cause import TermCause
from flightmode.model.monitoring.finding import Finding
from flightmode.model.postgres.replaced_dir import ReplacedDir

OPTIONAL_KEYS: Final = frozenset(
    {"green", "headline", "findings", "hurts", "customers", "entry", "app", "major_upgrade", "old_data", "cause"}
    | {"certificate_ends_wall_s", "round_trips_ms", "witness_wal", "only_here", "kept_ahead", "has_room_for_copy"}
    | {"release", "processes", "updates_due", "backups", "backups_unknown", "mute"}
)
"""The keys that an older release lacks, and those of `FullStatus`."""


@dataclass(frozen=True, slots=True)
class StatusNode:
    """One node of the cluster."""

    name: str
    kind: str = "database"
    heard: bool = False
    certificate_ends_wall_s: float | None = None
    host: str = ""
    role: str = "unknown"
    run: str | None = None
    term: int | None = None
    timeline: int | None = None
    position: str | None = None
    lag_bytes: int | None = None
    following: str | None = None
    streaming: bool = False
    sync: bool = False
    admits_clients: bool = False
    fence_level: str | None = None
    disk_free: float | None = None
    job: str | None = None
    problem: str | None = None
    pending_restart: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    silent_s: float | None = None
    version: str | None = None
    round_trips_ms: dict[str, int] = field(default_factory=dict)
    only_here: str | None = None
    kept_ahead: tuple[str, ...] = ()
    old_data: tuple[ReplacedDir, ...] = ()
    has_room_for_copy: bool | None = None


@dataclass(frozen=True, slots=True)
class StatusTerm:
    """The current term, and why it began."""

    term: int = 0
    leader: str = ""
    previous: str | None = None
    reason: str = ""
    mode: str = ""
    sync: tuple[str, ...] = ()
    since_wall_s: float = 0.0
    handover_to: str | None = None
    paused_until_wall_s: float | None = None
    paused_by: str | None = None
    cause: TermCause | None = None

    @property
    def term_cause(self) -> TermCause:
        """Why this term began, also if an older version wrote the record."""
        return resolve_term_cause(self.cause, self.term, self.reason)


@dataclass(frozen=True, slots=True)
class StatusRequest:
    """A request that is not finished yet."""

    id: str
    kind: str
    node: str | None
    asked_by: str
    expires_wall_s: float


@dataclass(frozen=True, slots=True)
class StatusUpgrade:
    """The cluster's PostgreSQL major, and its last upgrade."""

    says: str = ""
    planned_wait: bool = False
    just_failed: bool = False
    major: int = 0
    upgrade: dict[str, Any] | None = None
    """Not decoded, because a newer release may have a phase that this one does not know."""


@dataclass(frozen=True, slots=True)
class StatusWitnessWal:
    """The witness's copy of the WAL."""

    witness: str
    lag_bytes: int | None
    is_awaited: bool | None
    wait_in_solo: bool
    older_logs: int | None


@dataclass(frozen=True, slots=True)
class StatusEntryMachine:
    """One machine with a web entry."""

    name: str
    state: str
    in_dns: bool | None


@dataclass(frozen=True, slots=True)
class StatusEntry:
    """The web entries."""

    domains: tuple[str, ...]
    machines: tuple[StatusEntryMachine, ...]
    maintenance: bool
    certificate_ends_wall_s: float | None


@dataclass(frozen=True, slots=True)
class StatusWorker:
    """One worker on one machine."""

    name: str
    state: str
    runs_once: bool | None


@dataclass(frozen=True, slots=True)
class StatusAppMachine:
    """One machine of the application."""

    name: str
    known: bool
    release: str | None
    workers: tuple[StatusWorker, ...]
    local_files: int | None


@dataclass(frozen=True, slots=True)
class Status:
    """The cluster as one node sees it."""

    node: str = ""
    """The node that answers."""
    age_s: float = math.inf
    store_reachable: bool = False
    store_age_s: float | None = None
    state: StatusTerm | None = None
    writes: str | None = None
    nodes: tuple[StatusNode, ...] = ()
    headline: str = ""
    """Empty if the node's version reports no findings."""
    customers: str | None = None
    """A `CustomerVerdict`.  None if the node's version does not measure what customers get."""
    findings: tuple[Finding, ...] | None = None
    """None if the node's version reports no findings. That does not mean that all is well."""
    major_upgrade: StatusUpgrade | None = None
    version: str = ""
    wall_s: float = 0.0
    system_identifier: str | None = None
    reads: tuple[str, ...] = ()
    route: str = ""
    requests: tuple[StatusRequest, ...] = ()
    rule: str | None = None
    why: str | None = None
    problem: str | None = None
    green: bool = False
    entry: StatusEntry | None = None
    app: tuple[StatusAppMachine, ...] | None = None
    witness_wal: StatusWitnessWal | None = None

    @property
    def has_never_read_etcd(self) -> bool:
        """Whether the node knows nothing of the cluster, because its agent has started without etcd."""
        return bool(self.node) and not self.store_reachable and self.store_age_s is None


@dataclass(frozen=True, slots=True)
class StatusProcess:
    """One process of Flightmode, and its release."""

    machine: str
    name: str
    release: str | None
    state: str


@dataclass(frozen=True, slots=True)
class FullStatus(Status):
    """The status with what `flightmode status` adds from other routes.  `fetch_full_status` describes that."""

    release: str | None = None
    processes: tuple[StatusProcess, ...] = ()
    updates_due: tuple[str, ...] = ()
    backups: dict[str, Any] | None = None
    backups_unknown: str | None = None
    mute: tuple[str, ...] = ()
