"""The cluster's agreed state (the single `state` key), and the requests that people make.

Invariants I1, I4: leader, term, mode and sync set change only together, by one compare-and-swap on
this one value.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from flightmode.errors.base import LossPreview
from flightmode.model.cluster.old_sentences import resolve_term_cause
from flightmode.model.cluster.term_cause import TermCause
from flightmode.model.postgres.major_upgrade import MajorUpgradeRecord, UpgradePhase
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory


class CommitMode(StrEnum):
    """How a commit of the leader gets acknowledged."""

    SYNC = "sync"
    """Only when a node of `ClusterState.sync` has flushed it."""
    SOLO = "solo"
    """By the leader alone; no other node is promotable."""


@dataclass(frozen=True, slots=True)
class Handover:
    """Invites `to` to claim. The leader's PostgreSQL stays stopped until this is withdrawn."""

    to: str
    why: str


@dataclass(frozen=True, slots=True)
class LeaderStopReason:
    """Why a leader had no PostgreSQL when it handed over.  No decision reads it."""

    wall_s: float
    """Its entry in `ClusterState.crashes_wall_s`."""
    what: str
    load: str = ""
    """The overload that its machine has measured just before."""


@dataclass(frozen=True, slots=True)
class ClusterPause:
    """No role changes and no fencing until `until_wall_s` (I7). A pause ends by itself."""

    until_wall_s: float
    asked_by: str


@dataclass(frozen=True, slots=True)
class TimelineSkip:
    """Why a timeline did not take the next number.  Its history does not say that."""

    timeline: int
    wall_s: float
    is_start: bool
    """A leader has begun it after a boot, and meant to keep every commit (S15).  False: a failover or a restore has."""


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The value of the `state` key."""

    system_identifier: str
    term: int
    leader: str
    mode: CommitMode
    sync: tuple[str, ...]
    """The standbys that hold every acknowledged commit, and are therefore promotable; sorted."""
    renewal: int
    """Incremented by the leader every `renew_every_s`. Other nodes time it on their own clocks."""
    reason: str
    """Why this term began."""
    since_wall_s: float
    previous: str | None = None
    """The leader of the previous term."""
    handover: Handover | None = None
    pause: ClusterPause | None = None
    crashes_wall_s: tuple[float, ...] = ()
    """The last few times that a leader handed over without PostgreSQL (S10's crash-loop guard)."""
    ttl_s: float = 0.0
    """How long the leader must be silent before a takeover, if longer than the standby's own ttl.
    No permission of the leader lasts longer (0: written by a version without this field)."""
    passed_over: tuple[str, ...] = ()
    """The nodes that a forced failover did not choose, above all the old leader; sorted. They may
    hold the only copy of some acknowledged commits. So they rejoin by a clone beside the old
    directory, never by a rewind (I10)."""
    given: bool = False
    """A switchover gave this term to the leader, which has not accepted it yet. The leader must
    clear this flag by its own swap before it promotes. Until then, `previous` may take the term
    back (S7). A version without this field clears it with any swap."""
    timeline: int = 0
    """The timeline number that the last claim has reserved for its promotion (B3). No later
    promotion takes a lower one. A version without this field resets it to 0 with any swap."""
    upgrade: MajorUpgradeRecord | None = None
    """The last major upgrade. A version without this field drops it with any swap."""
    stops: tuple[LeaderStopReason, ...] = ()
    """What each of `crashes_wall_s` was.  A version without this field drops it with any swap."""
    skips: tuple[TimelineSkip, ...] = ()
    """The last few, oldest first.  A version without this field drops it with any swap."""
    cause: TermCause | None = None
    """Read it by `term_cause`.  A version without this field drops it with any swap."""

    @property
    def term_cause(self) -> TermCause:
        """Why this term began, also if an older version wrote the record."""
        return resolve_term_cause(self.cause, self.term, self.reason)

    @property
    def pg_upgrade_may_have_run(self) -> bool:
        """Whether this term ended an upgrade that may have used up the previous leader's data (S12)."""
        if self.upgrade is None or self.upgrade.phase is not UpgradePhase.FAILED:
            return False
        return bool(self.upgrade.stopped_at) and self.term == self.upgrade.term + 1

    def build_leader_change(self, lsn: Lsn | None) -> LeaderChange:
        """Return the history's entry for this term."""
        return LeaderChange(self.term, self.leader, self.previous, self.reason, self.since_wall_s, lsn, self.cause)

    def find_skip(self, timeline: int | None) -> TimelineSkip | None:
        """Return the last record of that number: a restore that failed has left it unused."""
        return next((each for each in reversed(self.skips) if each.timeline == timeline), None)

    def is_tail_given_up(self, history: TimelineHistory, left: int) -> bool:
        """Whether a failover or a restore has left the rest of that timeline behind.  A lost record proves nothing."""
        skip = self.find_skip(history.find_skip_after(left))
        return skip is not None and not skip.is_start

    def postgres_major(self, configured: int) -> int:
        """Return the cluster's PostgreSQL major. After an upgrade, `configured` may be outdated."""
        known = None if self.upgrade is None else self.upgrade.major_for_system_id(self.system_identifier)
        return known or configured


@dataclass(frozen=True, slots=True)
class LeaderChange:
    """One change of leader, kept at `history/<term>`."""

    term: int
    leader: str
    previous: str | None
    reason: str
    wall_s: float
    lsn: Lsn | None
    """The new leader's WAL position when it took over."""
    cause: TermCause | None = None

    @property
    def term_cause(self) -> TermCause:
        """Why this term began, also if an older version wrote the record."""
        return resolve_term_cause(self.cause, self.term, self.reason)


def read_term_cause(change: Mapping[str, Any]) -> TermCause:
    """Return the cause of a `LeaderChange` as /history gives it."""
    found = change.get("cause")
    recorded = TermCause(found["term"], found["kind"], found["silent_s"]) if found else None
    return resolve_term_cause(recorded, change["term"], change["reason"])


FULL_DISK_ID: Final = "full-disk-"
"""Begins the ID of the switchover that a leader with a full disk requests."""


class RequestKind(StrEnum):
    """The kinds of request that a person can make."""

    SWITCHOVER = "switchover"
    FAILOVER = "failover"
    """Promote a node although it may lack acknowledged commits. Only a person can ask for this."""
    PAUSE = "pause"
    RESUME = "resume"
    RESTART = "restart"
    RELOAD = "reload"
    REINIT = "reinit"
    MAJOR_UPGRADE = "major-upgrade"


@dataclass(frozen=True, slots=True)
class ClusterRequest:
    """A request with an expiry, kept at `requests/<kind>` or `requests/<kind>/<node>`."""

    id: str
    kind: RequestKind
    node: str | None
    """The node it concerns: the target of a switchover, the node to restart."""
    asked_by: str
    expires_wall_s: float
    until_wall_s: float | None = None
    """For a pause: when it ends."""
    standby_only: bool = False
    """Refuse the request if the node has become the leader before the work starts."""
    major: int = 0
    """For a major upgrade: the new major."""
    within_s: float = 0.0
    """For a major upgrade: how long clients may be held."""
    without_witness: bool = False
    """For a forced failover: don't ask the witness for WAL."""
    drop_commits: bool = False
    """Go on although that drops commits which a reachable copy has."""
    stop_at_any_loss: bool = False
    """For a forced failover: fail if a copy is silent or would lose commits, so that a person sees that first."""
    named_loss: str | None = None
    """The text of that failure.  It counts only without `preview`, which an older version lacks."""
    preview: LossPreview | None = None
    """What that failure has shown.  A standby fails again if it finds another loss."""
    trust_backups: bool = False
    """For a leader that asks (FM634): this cluster wrote the timeline that only the storages know."""


@dataclass(frozen=True, slots=True)
class StandbyCompletion:
    """What a standby has when a forced failover promotes it."""

    position: Lsn
    """It has every commit up to here."""
    last_commit_wall_s: float | None = None
    """When the last transaction that it has replayed ended, by the old primary's clock.  None: unknown."""
    added_bytes: int = 0
    """How much WAL it got from the witness and the backups."""
    witness_unused: str | None = None
    """Why it did not use the witness.  None: it has replayed all WAL that the witness gave."""
    sources: tuple[str, ...] = ()
    """The copies that gave WAL."""
    old_data: str | None = None
    """Where its old data directory is kept, if it was rebuilt from a backup."""
    dropped: tuple[str, ...] = ()
    """What reachable copies have beyond `position`, or in place of its WAL."""
    unknown: tuple[str, ...] = ()
    """A sentence for each copy that did not answer."""
    silent: tuple[str, ...] = ()
    """The names of those copies."""


@dataclass(frozen=True, slots=True)
class RequestOutcome:
    """How the last request of a kind ended, kept at `events/<kind>` or `events/<kind>/<node>`."""

    request_id: str
    kind: RequestKind
    node: str | None
    ok: bool
    why: str
    wall_s: float
    completion: StandbyCompletion | None = None
    case: str | None = None
    """The `ErrorCase` of a failure, or empty.  None: an older version wrote this."""
    preview: LossPreview | None = None
