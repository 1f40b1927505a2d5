"""Everything that a decision may depend on, frozen at one moment."""

from dataclasses import dataclass

from flightmode.errors.base import LossPreview, read_code
from flightmode.model.backups.witness_wal import WalSendReport
from flightmode.model.cluster.cluster_state import ClusterRequest, ClusterState, StandbyCompletion
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.etcd_space import NOT_MEASURED, EtcdSpace
from flightmode.model.cluster.failover_readiness_results import NOT_SURVEYED, ReadinessSurvey
from flightmode.model.cluster.heartbeat import NOT_LISTENING, ReceivedHeartbeats
from flightmode.model.cluster.lease import PeerLease
from flightmode.model.cluster.member import ClusterNode, MemberRecord, ObservedMember
from flightmode.model.cluster.policy import Policy
from flightmode.model.postgres.login_refusal import NO_LOGINS, LoginChecks
from flightmode.model.postgres.postgres_state import NOT_PROBED, FenceView, PostgresView, PrimaryProbe
from flightmode.model.postgres.upgrade_disk_state import UpgradeDiskState
from flightmode.model.wal.longest_history import Copy, SilentCopy
from flightmode.model.wal.restorable_wal import RestorableWal
from flightmode.model.wal.timeline import StoredTimeline


@dataclass(frozen=True, slots=True)
class StoreView:
    """What this node knows of etcd's content, and how reliable that knowledge is."""

    reachable: bool
    """The last linearizable read was answered, and etcd accepts writes. All other fields date from
    the last answer."""
    read_s: float
    """When the last answered read was *sent* (own clock)."""
    state: ClusterState | None
    state_revision: int
    """`mod_revision` of the state key; 0: there is none."""
    state_changed_s: float
    """When this revision was first seen (own clock): S3's slow path counts from here."""
    in_doubt: int | None
    """The revision that a swap of unknown outcome compared with, as long as `state_revision` still
    equals it. The swap may still be applied, so no decision may assume that it failed (S1)."""
    members: tuple[ObservedMember, ...] = ()
    requests: tuple[ClusterRequest, ...] = ()
    first_read_s: float | None = None
    """When this agent's first answered read was sent."""
    unreadable: tuple[str, ...] = ()
    """Keys of members and requests that this version cannot read, without the cluster's prefix.
    They are ignored: a newer version or another program wrote them."""
    saw_change: bool = False
    """The state has changed since this agent's first read, so no swap of an earlier agent process
    can still be applied."""
    saw_term_begin: bool = False
    """This agent has seen an earlier term, so no swap from before its start can have compared with
    a revision of the current term."""
    answers_since_s: float = 0.0
    """When etcd last resumed answering (own clock). No leader could have renewed before that."""
    refuses_since_s: float | None = None
    """Since when (own clock) etcd has answered reads without any change, although every node writes
    each second. It is refusing writes, and counts as unreachable."""
    stored_timeline: StoredTimeline | None = None
    """The highest timeline in the backups. None without backups, or with an older steward."""
    restorable: RestorableWal | None = None
    """How far the backups restore. None: no steward has told."""

    def find_member(self, name: str) -> MemberRecord | None:
        return next((seen.member for seen in self.members if seen.member.name == name), None)


@dataclass(frozen=True, slots=True)
class LastRenewal:
    """This node's last swap that etcd confirmed while the node led `term`."""

    term: int
    sent_s: float
    """When that swap was *sent*: permission counts from here (I8)."""
    solo: bool
    """That swap recorded mode solo."""


class JobKind:
    """Names of the long jobs; at most one runs at a time."""

    INITDB = "initdb"
    CLONE = "clone"
    REFILL = "refill"
    COMPLETE = "complete"
    COPIES = "compare WAL"
    WAL_END = "read WAL"
    REWIND = "rewind"
    START = "start"
    STOP = "stop"
    CHECKPOINT = "checkpoint"
    SYNC_NAMES = "sync names"
    PREPARE = "prepare"
    SETTINGS = "settings"


@dataclass(frozen=True, slots=True)
class RunningAgentJob:
    """The long job that runs now."""

    kind: str
    term: int
    started_s: float
    source: str = ""
    """The leader whose data the job copies; empty if the job copies nothing."""


@dataclass(frozen=True, slots=True)
class JobResult:
    """How the last job of a kind ended."""

    kind: str
    term: int
    ended_s: float
    error: str | None
    """`CODE: text`; None: it succeeded."""
    completion: StandbyCompletion | None = None
    """What a job of the kind COMPLETE has proven."""
    copies: tuple[Copy | SilentCopy, ...] = ()
    """What a job of the kind COPIES or WAL_END has found."""
    error_case: str = ""
    error_preview: LossPreview | None = None
    live_machines: tuple[str, ...] = ()
    """The nodes whose etcd member has answered a job of the kind COPIES."""

    @property
    def error_code(self) -> str | None:
        """The code of the error's class."""
        return None if self.error is None else read_code(self.error)


@dataclass(frozen=True, slots=True)
class MajorView:
    """This node's part of the major upgrade that the state records."""

    progress: UpgradeDiskState | None = None
    """What the disk shows; None: there is no upgrade, or the disk can't be read."""
    job: RunningAgentJob | None = None
    """The step that runs now. Its kind is a `major_upgrade.Step`."""
    results: tuple[JobResult, ...] = ()
    since_s: float = 0.0
    """When this agent first saw this upgrade."""

    def step_result(self, step: str) -> JobResult | None:
        return next((result for result in self.results if result.kind == step), None)


NO_UPGRADE = MajorView()


@dataclass(frozen=True, slots=True)
class View:
    """One moment, as one node sees it.  `decide` reads this and nothing else."""

    now_s: float
    """CLOCK_BOOTTIME."""
    wall_s: float
    """Unix time, for display and for the expiry of requests and pauses."""
    looked_s: float
    """When the local observation began (own clock). `now_s` is taken after etcd's answer."""
    me: ClusterNode
    machine: str
    version: str
    policy: Policy
    store: StoreView
    server: PostgresView
    fence: FenceView
    renewed: LastRenewal | None
    job: RunningAgentJob | None
    results: tuple[JobResult, ...]
    """The last result of each kind of job."""
    memory: DecisionMemory
    listening: ReceivedHeartbeats = NOT_LISTENING
    """Heartbeats of the other nodes. They are only hints: safety never rests on them (S3)."""
    probe: PrimaryProbe = NOT_PROBED
    logins: LoginChecks = NO_LOGINS
    leased: PeerLease | None = None
    """The promotable standby's promise to this leader (S6)."""
    granted_until_s: float = -1e9
    """This node has promised the leader not to claim before this time (S6)."""
    ending: bool = False
    """This agent is about to exit, as in an upgrade. The next agent relies on its last renewal."""
    certificate_ends_s: float | None = None
    """When this node's certificate expires (wall clock); None: it has no certificate."""
    authority_ends_s: float | None = None
    """When the CA certificate that signed it expires."""
    boot_id: str = ""
    """It changes with each boot of this machine."""
    survey: ReadinessSurvey = NOT_SURVEYED
    store_room: EtcdSpace = NOT_MEASURED
    """How full etcd is."""
    major: MajorView = NO_UPGRADE
    wal_report: WalSendReport | None = None
    """The last report of the sender of WAL, while it has an order. No decision depends on it."""

    @property
    def deadline_base_s(self) -> float:
        """The time from which deadlines count: when the renewal or the promise request was sent.

        An expired promise allows no deadline, so it is left out. It may predate a clock jump that
        only the fence has seen, and the fence would then refuse every later deadline.
        """
        sent = [] if self.renewed is None else [self.renewed.sent_s]
        if self.leased is not None and self.now_s < self.leased.sent_s + self.leased.for_s:
            sent.append(self.leased.sent_s)
        return min(sent, default=self.now_s)

    def job_result(self, kind: str) -> JobResult | None:
        return next((result for result in self.results if result.kind == kind), None)
