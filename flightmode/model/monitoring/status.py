"""A node's answer to GET /status, for the node and its readers.  The docstrings appear in the API's reference.

The node may run an older or a newer version, so unknown keys are ignored.  The alert rules accept any part of
an answer.  A command must not act on a default, so it accepts only an answer with all but the `OPTIONAL_KEYS`.
"""

import math
from dataclasses import KW_ONLY, dataclass, field
from typing import Any, Final

from flightmode.model.app.task_counts import TaskReport
from flightmode.model.cluster.old_sentences import resolve_term_cause
from flightmode.model.cluster.term_cause import TermCause
from flightmode.model.monitoring.finding import Finding
from flightmode.model.postgres.replaced_dir import ReplacedDir
from flightmode.model.traffic.customer_verdict import CustomerVerdict

OPTIONAL_KEYS: Final = frozenset(
    {"release", "processes", "updates_due", "backups", "backups_unknown", "mute"}
    | {"tasks", "counted_s", "succeeded", "failed", "failed_slices", "fails_remotely"}
    | {"earlier_failed", "worked_earlier", "has_worked", "unwatched"}
)
"""The keys of `FullStatus`, and those that 0.3.0 does not send."""


@dataclass(frozen=True, slots=True)
class StatusNode:
    """A node's latest report about itself."""

    name: str
    kind: str = "database"
    _: KW_ONLY
    host: str = ""
    role: str = "unknown"
    """leader | primary (of an older term!) | standby | witness | stopped | … | silent: the node has stopped reporting,
    and `run` is from its last report"""
    run: str | None = None
    """The state of its PostgreSQL; null: the node has never reported."""
    term: int | None = None
    timeline: int | None = None
    position: str | None = None
    """Its WAL position, as PostgreSQL prints it."""
    lag_bytes: int | None = None
    """How far the node is behind the leader, according to the latest reports."""
    following: str | None = None
    streaming: bool = False
    sync: bool = False
    """Whether the node has every acknowledged commit."""
    admits_clients: bool = False
    fence_level: str | None = None
    disk_free: float | None = None
    """The free fraction of its disk, from 0 to 1."""
    job: str | None = None
    problem: str | None = None
    pending_restart: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    only_here: str | None = None
    """The WAL of its data directory that the primary lacks. Empty: none; null: unknown."""
    kept_ahead: tuple[str, ...] = ()
    """Its old directories with such WAL (FM633)."""
    old_data: tuple[ReplacedDir, ...] = ()
    """Its ten oldest replaced data directories, while its PostgreSQL runs. Only with credentials."""
    has_room_for_copy: bool | None = None
    """Whether its disk can hold the data twice."""
    heard: bool = False
    """Whether the node reported within `member_fresh_s`."""
    silent_s: float | None = None
    """Seconds since the node last reported; null: unknown."""
    version: str | None = None
    certificate_ends_wall_s: float | None = None
    """When the node's certificate expires. After that it can't open new connections."""
    round_trips_ms: dict[str, int] = field(default_factory=dict)
    """The shortest round trip to each other node in the last five minutes. Only database nodes measure it."""


@dataclass(frozen=True, slots=True)
class StatusTerm:
    """What the cluster has agreed on."""

    term: int = 0
    """Increases by one with each leader change."""
    leader: str = ""
    previous: str | None = None
    """The previous leader."""
    _: KW_ONLY
    mode: str = ""
    """`sync`: commits wait for a standby in the sync set. `solo`: commits wait for no standby, so none takes over by
    itself. They may wait for the witness: see `witness_wal`."""
    sync: tuple[str, ...] = ()
    """The standbys that hold every acknowledged commit."""
    since_wall_s: float = 0.0
    """When this term began, in Unix time."""
    reason: str = ""
    """Why this term began: the last leader change and its cause."""
    cause: TermCause | None = None
    """The same as `reason`, for programs."""
    handover_to: str | None = None
    paused_until_wall_s: float | None = None
    paused_by: str | None = None

    @property
    def term_cause(self) -> TermCause:
        """Why this term began, also if etcd's record has only the sentence."""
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

    _: KW_ONLY
    major: int = 0
    """The cluster's major. flightmode.toml may be behind."""
    # Not decoded, because a newer release may have a phase that this one does not know.
    upgrade: dict[str, Any] | None = None
    """The record of the last upgrade: its `id`, `phase`, `why`, majors and times. It has ended when `phase` is `done`
    or `failed`."""
    says: str = ""
    """One sentence about the major or the upgrade."""
    planned_wait: bool = False
    """Whether clients wait for it as planned, or just did."""
    just_failed: bool = False
    """Whether it failed lately, after clients had to wait."""


@dataclass(frozen=True, slots=True)
class StatusWitnessWal:
    """The witness's copy of the WAL, as the leader reports it."""

    witness: str
    lag_bytes: int | None
    """The primary's WAL that the witness has not flushed yet; null: unknown, because the witness is not connected, or
    the primary is silent or down."""
    is_awaited: bool | None
    """Whether commits are proven to wait for the witness, and it keeps them; null: the primary or etcd is silent or
    down."""
    wait_in_solo: bool
    """The setting of `[witness]`, as this node has it."""
    older_logs: int | None
    """How many logs the witness keeps beside the newest; null: unknown."""


@dataclass(frozen=True, slots=True)
class StatusEntryMachine:
    """One machine with a web entry."""

    name: str
    state: str
    """`serving`; `drained`; `down`: two nodes can't get through; `no application`: its own fails the health check;
    `unknown`: a report or a probe is missing."""
    in_dns: bool | None
    """Whether DNS has one of its addresses; null: unknown, or not managed."""


@dataclass(frozen=True, slots=True)
class StatusEntry:
    """The web entries at a glance.  `GET /entry` has the details."""

    domains: tuple[str, ...]
    machines: tuple[StatusEntryMachine, ...]
    maintenance: bool
    certificate_ends_wall_s: float | None
    """When the first of the certificates that the entries serve expires."""
    overload: str = ""
    """Describes the overload that the entries absorb.  Empty: there is none."""


@dataclass(frozen=True, slots=True)
class StatusWorker:
    """One worker on one machine."""

    name: str
    state: str
    """`running`; `starting`; `waiting`: it runs once, and not here; `crashing`; `stopped`; `missing`: the machine has
    no such unit; `unknown`."""
    runs_once: bool | None
    """null: unknown."""
    unwatched: bool = False
    """Whether it runs, but its queues are unknown, so that a stall or a backlog would go unnoticed."""


@dataclass(frozen=True, slots=True)
class StatusAppMachine:
    """One machine of the application."""

    name: str
    known: bool
    """Whether the machine has just reported its application."""
    release: str | None
    """The current release; null: none, or unknown."""
    workers: tuple[StatusWorker, ...]
    """Empty before the first deploy."""
    local_files: int | None
    """How many files in the application's home look like data; null: unknown."""
    tasks: TaskReport | None = None
    """The tasks that its workers have logged; null: they are counted only for ten minutes after a switch."""


@dataclass(frozen=True, slots=True)
class Status:
    """The answer of /status."""

    node: str = ""
    """The node that answers."""
    _: KW_ONLY
    version: str = ""
    wall_s: float = 0.0
    age_s: float = math.inf
    """The age of this information, in seconds."""
    store_reachable: bool = False
    """Whether etcd answered. If not, the other fields may be stale."""
    store_age_s: float | None = None
    system_identifier: str | None = None
    state: StatusTerm | None = None
    writes: str | None = None
    """The node that accepts writes, if any. This can be a silent node (`heard` is false) while no other node may
    replace it: in mode solo, or during a pause."""
    reads: tuple[str, ...] = ()
    route: str = ""
    """The reason for `writes` and `reads`."""
    nodes: tuple[StatusNode, ...] = ()
    requests: tuple[StatusRequest, ...] = ()
    rule: str | None = None
    """The rule of this node's latest decision."""
    why: str | None = None
    """The reason for that decision."""
    problem: str | None = None
    green: bool = False
    """Whether customers are served, and everything that a failover needs was confirmed within the last minute. If so,
    the cluster can survive any single failure."""
    # Not a `CustomerVerdict`, because a newer release may have others.
    customers: str = CustomerVerdict.UNKNOWN
    """What customers get now: `served`; `hurt`: some requests fail or hang; `stopped`: nobody can save anything;
    `maintenance`: they get the maintenance page on purpose; `unknown`: a measurement is missing."""
    headline: str = ""
    """The effect on customers, in one sentence."""
    findings: tuple[Finding, ...] = ()
    """The problems found, alarms first."""
    entry: StatusEntry | None = None
    """The web entries; null without `[entry]`, or for a caller without credentials."""
    app: tuple[StatusAppMachine, ...] | None = None
    """The release and the workers of each machine; null without `[app]`, or for a caller without credentials."""
    major_upgrade: StatusUpgrade | None = None
    """As `GET /major-upgrade`; null for a caller without credentials."""
    witness_wal: StatusWitnessWal | None = None
    """null without a witness, or while the leader has not reported on it in this term."""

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
