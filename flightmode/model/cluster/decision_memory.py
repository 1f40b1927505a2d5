"""What a node remembers between decisions: one frozen value, passed in and out."""

from dataclasses import dataclass

from flightmode.model.cluster.cluster_state import ClusterRequest
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.wal.longest_history import Copy
from flightmode.model.wal.lsn import NOWHERE, Lsn


@dataclass(frozen=True, slots=True)
class WatchedStandby:
    """A streaming standby: since when it has streamed without a break, and its last reply."""

    name: str
    since_s: float
    spoke_s: float
    marker: str
    """The `reply_marker` of its last reply."""
    flushed: Lsn
    """The highest flush position that it has reported."""
    pid: int
    """The pid of its walsender. A different pid means a new connection."""
    gone_s: float | None = None
    """The start of the iteration that first saw it no longer streaming."""


@dataclass(frozen=True, slots=True)
class WatchedWitness:
    """The streaming witness: its last sign of life, and the WAL that it must flush next."""

    pid: int
    marker: str
    flushed: Lsn
    spoke_s: float
    due: Lsn
    """The primary's position at `due_since_s`."""
    due_since_s: float
    since_s: float | None = None
    """Since when it has kept up without a break; None: it does not, or has not answered yet."""


@dataclass(frozen=True, slots=True)
class WitnessPace:
    """How the witness has kept its time budget.  It outlasts a connection."""

    late_flushes: int = 0
    """Each late flush adds one, and each prompt one takes one off."""
    late_s: float = -1e9
    """When a flush was last seen to be late."""
    is_slow: bool = False
    times_slow: int = 0
    slow_s: float = -1e9
    """When the count was last at its limit."""


_NEVER_LATE = WitnessPace()


@dataclass(frozen=True, slots=True)
class CatchUpSpeed:
    """A switchover target's progress: its positions at `since_s`, and its speed until then."""

    since_s: float
    flushed: Lsn
    replayed: Lsn
    flushes: float | None = None
    """The flush speed, in bytes a second like `replays`; None: not measured yet."""
    replays: float | None = None


@dataclass(frozen=True, slots=True)
class DecisionMemory:
    """The state that a node keeps between decisions. Losing it in an agent restart is safe."""

    term: int = 0
    """The term of the other fields. A new term clears all but those that `refresh_memory` copies."""
    primary_since_s: float | None = None
    """Since when Postgres has been seen running here as this term's primary."""
    crashed: bool = False
    """PostgreSQL ran as this term's primary and died: a standby is asked to take over."""
    fenced: bool = False
    """The fence's permission had expired when PostgreSQL stopped, so it was not a real crash."""
    promoting_since_s: float | None = None
    promote_asked: bool = False
    """This agent may have asked Postgres to promote in this term: it may yet become a primary."""
    standing_at: Lsn | None = None
    standing_since_s: float | None = None
    """Since when replay has stayed at `standing_at`, after a promotion was requested."""
    unguarded_since_s: float | None = None
    """Since when the fence has not answered, while the local standby waits to be promoted."""
    starting_since_s: float | None = None
    dying_since_s: float | None = None
    """Since when PostgreSQL has been dead or killed, while some of its processes remain."""
    found_damaged_s: float | None = None
    """When this node last set out for a new copy, because its data was damaged."""
    failing_since_s: float | None = None
    """Since when this node's attempts to run as a standby have failed."""
    started_anew_s: float | None = None
    """When a hung PostgreSQL was last stopped for a restart in place."""
    offered_since_s: float | None = None
    watched: tuple[WatchedStandby, ...] = ()
    removed: tuple[tuple[str, float], ...] = ()
    """Nodes for which commits stopped waiting, and when. A flapping one must wait longer (S2, S13).

    A standby that flaps has two entries, the later one last.
    """
    removed_at: Lsn = NOWHERE
    """The primary's position at the last removal of a standby."""
    named: str | None = None
    """The standby that was put into synchronous_standby_names since the last removal."""
    unfit_since_s: float | None = None
    """Since when the sync standby has been unable to take over."""
    overruled: bool = False
    """A synchronous_standby_names set outside Flightmode overrides ours."""
    admit_from: Lsn | None = None
    """A primary admits clients once the sync standby has flushed this LSN (S8)."""
    moved_out_s: float | None = None
    """When this node last asked for a switchover because its disk is full."""
    task: str | None = None
    """The id of the request that this node is carrying out."""
    task_since_s: float = 0.0
    task_stage: str = ""
    """The stage of that work: "checkpoint", "catch up", "stop", "clone" or "settings"."""
    completing: tuple[str, int] | None = None
    """The request's id and the state's revision for which the last job of the kind COMPLETE began."""
    pace: CatchUpSpeed | None = None
    """Set while a switchover waits for its target."""
    namesake: str | None = None
    """The id of the other machine that was last seen publishing under this node's name."""
    namesake_s: float | None = None
    """When `namesake` was last seen. Time during which etcd is unreachable does not count."""
    published: MemberRecord | None = None
    published_s: float = -1e9
    wal_heard_s: float | None = None
    """When the primary last sent anything here. A recent message blocks the fast path (S3.1)."""
    wal_seen: Lsn = NOWHERE
    """This standby's WAL position at the last observation."""
    astray_since_s: float | None = None
    """Since when this standby has not been streaming although it should."""
    is_wal_unproven: bool = False
    """This agent has seen neither a primary nor a caught-up standby here, so the disk may have lost WAL (S15)."""
    reported_wal: tuple[Copy, ...] = ()
    """What this node had according to its last record from before this agent, if there is one."""
    comparing_since_s: float | None = None
    """When this leader first asked how much WAL the other copies have."""
    survey_id: int = 0
    """Tells the answers to that question from older ones.  0: this node asks nothing."""
    sign_of_life_s: float = 0.0
    """When a machine that this leader awaits last showed a sign of life."""
    answering: tuple[int, float] | None = None
    """The `survey_id` of the leader for which this node has read its WAL, and when it began."""
    timeline_reserved_at_survey: int = 0
    """The timeline that was reserved when this leader first asked."""
    new_timeline: int | None = None
    """The number that it has reserved, because a copy was silent or had more."""
    was_promotable: tuple[str, ...] = ()
    """The sync set until then."""
    storage_answer: ClusterRequest | None = None
    """What a person has said about a timeline that only the storages know."""
    starved_at: Lsn | None = None
    """Where this standby's replay has last found no more WAL."""
    renewal_seen: int | None = None
    """The highest counter that this leader has seen.  A restore of etcd may lower the state's."""
    has_forgotten_renewals: bool = False
    """The counter has jumped, so this machine was resumed from a snapshot with its memory."""
    witness: WatchedWitness | None = None
    witness_pace: WitnessPace = _NEVER_LATE
    is_without_witness: bool = False
    """Whether the last commits of this primary may have done without the witness."""
    witness_asked_s: float = -1e9
    """When empty names were last set to the witness."""
    unseen_since_s: float | None = None
    """Since when PostgreSQL has not answered, so that the witness could not be watched."""
