"""Every action that the system can take, as a closed union of values.

Most actions carry the term in which they were decided. The executor (`agent/action_executor.py`) checks an
action's precondition again before it runs the action. Every action is safe to repeat. MUST, BEFORE
and AFTER mark an order that callers have to keep. A "job" runs in the background.
"""

from dataclasses import dataclass
from typing import Literal

from flightmode.errors.base import LossPreview
from flightmode.model.cluster.cluster_state import ClusterRequest, ClusterState, LeaderChange, StandbyCompletion
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.postgres.major_upgrade import UpgradeStepKind
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.model.wal.longest_history import Copy, SilentCopy
from flightmode.model.wal.timeline import TimelineHistory

Purpose = Literal[
    "renew",
    "create",
    "claim",
    "degrade",
    "add",
    "hand over",
    "withdraw",
    "hand back",
    "switch over",
    "take up",
    "reserve timeline",
    "pass over",
    "take back",
    "pause",
    "resume",
    "major upgrade",
]
"""The purpose of a swap of the state."""


@dataclass(frozen=True, slots=True)
class SwapState:
    """Compare-and-swap the `state` key: the only action that changes roles (I4)."""

    purpose: Purpose
    expected_revision: int
    state: ClusterState
    history: LeaderChange | None = None


@dataclass(frozen=True, slots=True)
class Publish:
    """Write this node's member record."""

    member: MemberRecord


@dataclass(frozen=True, slots=True)
class Ask:
    """File a request as a person would. Does nothing if a request of that kind is open."""

    request: ClusterRequest


@dataclass(frozen=True, slots=True)
class FinishRequest:
    """Remove a request and record its outcome."""

    request: ClusterRequest
    ok: bool
    why: str
    completion: StandbyCompletion | None = None
    case: str = ""
    """The `ErrorCase` of a failure."""
    preview: LossPreview | None = None


@dataclass(frozen=True, slots=True)
class ExtendRequest:
    """Replace an open request by this copy with a later expiry."""

    request: ClusterRequest


@dataclass(frozen=True, slots=True)
class ExtendFence:
    """Let Postgres run as primary until `deadline_s` (boottime).

    MUST be in force BEFORE a swap that records mode sync (S2).
    """

    term: int
    deadline_s: float


@dataclass(frozen=True, slots=True)
class LiftFence:
    """Remove the deadline, because no other node can be promoted (I6).

    Only AFTER a swap that records mode solo was confirmed (S2).
    """

    term: int


@dataclass(frozen=True, slots=True)
class FencePostgres:
    """Stop PostgreSQL at once (SIGQUIT, then SIGKILL to all its processes): another node leads."""

    term: int
    why: str


@dataclass(frozen=True, slots=True)
class StartPostgres:
    """Start PostgreSQL through the fence; a job.

    A primary starts only if this node holds `term` and the term is fresh. It starts with
    `deadline_s` (None: mode solo, no deadline), and closed to clients (S8).
    """

    role: PostgresRole
    term: int
    deadline_s: float | None
    following: str | None
    """The member that a standby follows; None: it starts without an upstream."""
    skipped: tuple[int, ...] = ()
    begins_timeline: bool = False
    """A primary first begins a new timeline, which gets none of the `skipped` numbers (S15)."""


@dataclass(frozen=True, slots=True)
class Sending:
    """The replication connection that sends the last WAL to the node that takes over."""

    to: str
    pid: int
    """The pid of its walsender."""
    most_s: float
    """The longest time that the connection may stay open, even while it makes progress."""


@dataclass(frozen=True, slots=True)
class StopPostgres:
    """Stop Postgres; a job.  `fast` falls back to an immediate stop after `patience_s` (S5)."""

    term: int
    fast: bool
    patience_s: float
    settle_s: float = 0.0
    """How long open transactions get to finish before the stop. The proxies start no new ones."""
    sending: Sending | None = None
    """This connection outlasts `patience_s`, and ends when its standby stops making progress."""
    on_the_way_s: float = 0.0
    """How long a statement that a busy proxy has sent may take to arrive, if a packet is lost."""
    notes_slots: bool = False
    """For a major upgrade: note the consumers' slots after the last write (S12)."""


@dataclass(frozen=True, slots=True)
class KillRemnants:
    """SIGKILL the processes that a dead postmaster left behind."""

    term: int


@dataclass(frozen=True, slots=True)
class Detach:
    """Clear primary_conninfo and reload, so that this standby confirms no more commits.

    The WAL receiver may outlive the reload: it MUST be seen to be gone BEFORE a claim (S3, I3).
    """

    term: int


@dataclass(frozen=True, slots=True)
class Follow:
    """Point the running standby at `leader`."""

    term: int
    leader: str


@dataclass(frozen=True, slots=True)
class Promote:
    """Make the running standby the primary of `term`.

    BEFORE that, this node MUST hold the term in etcd, with the fence armed or lifted for it (I1).
    """

    term: int
    skipped: tuple[int, ...] = ()
    """The timeline numbers that PostgreSQL must not take (B3)."""


@dataclass(frozen=True, slots=True)
class SetSyncNames:
    """Set synchronous_standby_names and prove it effective; a job when not empty (S2)."""

    term: int
    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class WaitForWitness:
    """Set synchronous_standby_names to the witness, in mode solo (S13)."""

    term: int
    witness: str


@dataclass(frozen=True, slots=True)
class StopWaitingForWitness:
    """Clear synchronous_standby_names if it names this witness. It needs no etcd, so no term (S13)."""

    witness: str


@dataclass(frozen=True, slots=True)
class Admit:
    """Accept clients (pg_hba), only once the recorded sync set holds every visible commit (S8)."""

    term: int


@dataclass(frozen=True, slots=True)
class Prepare:
    """Set up our roles, settings and `slots` on a running primary; a job, safe to repeat."""

    term: int
    slots: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """Write a checkpoint, so that the stop that follows is short; a job."""

    term: int


@dataclass(frozen=True, slots=True)
class ApplySettings:
    """Render the settings again and reload; a job, which fails if PostgreSQL rejects them."""

    term: int


@dataclass(frozen=True, slots=True)
class Initdb:
    """Make a new data directory; a job."""


@dataclass(frozen=True, slots=True)
class Clone:
    """Copy `leader`'s data beside the old directory, which is kept if it may be the only copy (I10); a job."""

    term: int
    leader: str
    keeps_old: bool = False
    """The old directory is never deleted, whatever its position."""


@dataclass(frozen=True, slots=True)
class Refill:
    """Fetch from the backups the WAL that `leader` no longer has, and keep the data; a job.

    This is not a clone: a directory that did not fit `leader`'s history still does not fit it.
    """

    term: int
    leader: str


@dataclass(frozen=True, slots=True)
class ListCopies:
    """Read how much WAL this node, the witness and the storages have (S15); a job."""

    term: int
    system_identifier: str
    at_least: Copy
    """What this node is known to have."""
    within_s: float
    """A copy that takes longer counts as silent."""


@dataclass(frozen=True, slots=True)
class ReadWalEnd:
    """Read where this node's WAL ends, for a leader that has booted (S15); a job."""

    term: int


@dataclass(frozen=True, slots=True)
class CompleteStandby:
    """Get the longest history that the witness and the backups give, and prove its replay; a job.

    Only AFTER the detach, and BEFORE the claim of a forced failover, or a leader's promotion (S15).
    """

    term: int
    leader: str
    history: TimelineHistory | None = None
    """The last that the lost `leader` has published, or the newest that a booted one knows as its own."""
    nodes: tuple[Copy, ...] = ()
    """The other database nodes that answer."""
    silent_nodes: tuple[SilentCopy, ...] = ()
    asks_witness: bool = True
    may_rebuild: bool = False
    """The job may replace the data directory by a backup.  It keeps the old one (I10)."""
    drops_commits: bool = False
    stops_at_any_loss: bool = False
    reserved_timeline: int = 0
    """The `leader` may have begun it without publishing it."""
    named_loss: str | None = None
    preview: LossPreview | None = None
    rejected: tuple[str, ...] = ()
    """The storages whose WAL a person has called a clone's."""
    unasked: tuple[str, ...] = ()
    """The witness or the storages that have just been silent, and are not waited for again."""


@dataclass(frozen=True, slots=True)
class Rewind:
    """Rewind this data directory to where it diverged from `leader`'s history (S9); a job."""

    term: int
    leader: str


@dataclass(frozen=True, slots=True)
class UpgradeStep:
    """Take a step of the upgrade to `major` (S12); a job, which runs beside the other jobs."""

    term: int
    step: UpgradeStepKind
    major: int
    source: str
    """The node that runs pg_upgrade."""


Action = (
    SwapState
    | Publish
    | Ask
    | FinishRequest
    | ExtendRequest
    | ExtendFence
    | LiftFence
    | FencePostgres
    | StartPostgres
    | StopPostgres
    | KillRemnants
    | Detach
    | Follow
    | Promote
    | SetSyncNames
    | WaitForWitness
    | StopWaitingForWitness
    | Admit
    | Prepare
    | Checkpoint
    | ApplySettings
    | Initdb
    | Clone
    | Refill
    | ListCopies
    | ReadWalEnd
    | CompleteStandby
    | Rewind
    | UpgradeStep
)
