"""Builds views for the tests of `decide`: a healthy cluster of ams, fra and wit, with changes."""

from dataclasses import replace

from flightmode.model.cluster.cluster_state import ClusterRequest, ClusterState, CommitMode, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory, WatchedStandby
from flightmode.model.cluster.member import ClusterNode, MemberRecord, NodeKind, ObservedMember
from flightmode.model.cluster.policy import Policy
from flightmode.model.cluster.view import JobResult, LastRenewal, StoreView, View
from flightmode.model.postgres.postgres_state import (
    DataDirectory,
    FenceView,
    PhysicalSlot,
    PostgresRole,
    PostgresRunState,
    PostgresView,
    ReplicationRow,
    WalReceiver,
)
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch

SYSTEM = "7000000000000000001"
NOW_S = 1000.0
WALL_S = 1_800_000_000.0
HERE = Lsn(0x5000000)

AMS = ClusterNode("ams", NodeKind.DATABASE, "10.0.0.1")
FRA = ClusterNode("fra", NodeKind.DATABASE, "10.0.0.2")
WIT = ClusterNode("wit", NodeKind.WITNESS, "10.0.0.3")
POLICY = Policy(nodes=(AMS, FRA, WIT), bootstrap="ams", pg_major=15)

SYNC = ClusterState(SYSTEM, 3, "ams", CommitMode.SYNC, ("fra",), 40, "test", WALL_S - 100, "fra", ttl_s=5.0)
SOLO = replace(SYNC, mode=CommitMode.SOLO, sync=())

ON_3 = TimelineHistory(3, (TimelineSwitch(1, Lsn(0x1000000)), TimelineSwitch(2, Lsn(0x2000000))))
STREAMING = ReplicationRow("fra", True, "quorum", HERE, HERE, HERE, "12:00:00", 70)
SLOT = PhysicalSlot("fra", True, "reserved")

PRIMARY = PostgresView(
    PostgresRunState.PRIMARY,
    data=DataDirectory(SYSTEM, 15, 3, "in production", HERE, False),
    history=ON_3,
    position=HERE,
    replayed=HERE,
    sync_names=("fra",),
    sync_since=Lsn(0x4000000),
    replicas=(STREAMING,),
    slots=(SLOT,),
    prepared=True,
)
RECEIVER = WalReceiver(True, "10.0.0.1", HERE, 3)
STANDBY = PostgresView(
    PostgresRunState.STANDBY,
    data=DataDirectory(SYSTEM, 15, 3, "in archive recovery", HERE, True),
    history=ON_3,
    position=HERE,
    replayed=HERE,
    following="ams",
    receiver=RECEIVER,
)
DETACHED = replace(STANDBY, following=None, receiver=None)
CRASHED = PostgresView(PostgresRunState.STOPPED, data=DataDirectory(SYSTEM, 15, 3, "in production", HERE, False))
STOPPED = PostgresView(PostgresRunState.STOPPED, data=DataDirectory(SYSTEM, 15, 3, "shut down", HERE, False))
STOPPED_STANDBY = PostgresView(
    PostgresRunState.STOPPED, data=DataDirectory(SYSTEM, 15, 3, "shut down in recovery", HERE, True)
)
ABSENT = PostgresView(PostgresRunState.ABSENT)

ARMED = FenceView(True, True, False, PostgresRole.PRIMARY, 3, NOW_S + 4.0)
LIFTED = FenceView(True, True, False, PostgresRole.PRIMARY, 3, None, lifted=True)
IDLE = FenceView(True, term=3)


def member(node: ClusterNode, server: PostgresView, **changes: object) -> MemberRecord:
    """Return the member record that a node with this server publishes."""
    data = server.data
    told = MemberRecord(
        name=node.name,
        kind=node.kind,
        version="0.1.0",
        machine=f"machine of {node.name}",
        term=3,
        run=server.run,
        system_identifier=None if data is None else data.system_identifier,
        history=server.history,
        position=server.position,
        replayed=server.replayed,
        following=server.following,
        streaming=server.receiver is not None,
        slots=server.slots,
        admits_clients=True,
        job=None,
        problem=None,
        disk_free=0.5,
        fence_level="fence",
        pending_restart=(),
    )
    return replace(told, **changes)  # type: ignore[arg-type]


def seen(told: MemberRecord, *, ago_s: float = 0.3) -> ObservedMember:
    """Return the record as seen in etcd, last changed `ago_s` ago."""
    return ObservedMember(told, 7, NOW_S - ago_s)


ALL_WELL = (seen(member(AMS, PRIMARY)), seen(member(FRA, STANDBY)), seen(member(WIT, ABSENT)))


def store(state: ClusterState | None = SYNC, **changes: object) -> StoreView:
    """The store, read just now; the state last changed 0.4 s ago."""
    revision = 0 if state is None else 90
    view = StoreView(True, NOW_S - 0.01, state, revision, NOW_S - 0.4, None, ALL_WELL, saw_change=True)
    return replace(view, **changes)  # type: ignore[arg-type]


def watched(name: str = "fra", **changes: object) -> WatchedStandby:
    """Return a standby that has streamed for a minute, and replied a moment ago."""
    base = WatchedStandby(name, NOW_S - 60, NOW_S - 0.2, "12:00:00", HERE, 70)
    return replace(base, **changes)  # type: ignore[arg-type]


def memory(term: int = 3, **changes: object) -> DecisionMemory:
    """Return the memory of an agent that has seen fra stream for a minute and just published."""
    base = DecisionMemory(term=term, watched=(watched(),), published_s=NOW_S - 0.1)
    return replace(base, **changes)  # type: ignore[arg-type]


def view(me: ClusterNode = AMS, **changes: object) -> View:
    """Return the view of node `me`.  The defaults describe a healthy leader."""
    base = View(
        now_s=NOW_S,
        wall_s=WALL_S,
        looked_s=NOW_S,
        me=me,
        machine=f"machine of {me.name}",
        version="0.1.0",
        policy=POLICY,
        store=store(),
        server=PRIMARY,
        fence=ARMED,
        renewed=LastRenewal(3, NOW_S - 0.4, solo=False),
        job=None,
        results=(),
        memory=memory(),
    )
    return replace(base, **changes)  # type: ignore[arg-type]


def leader(**changes: object) -> View:
    """ams leads term 3 in mode sync, and all is well."""
    steady = memory(primary_since_s=NOW_S - 60, admit_from=Lsn(1))
    return view(AMS, **{"memory": steady, **changes})


def solo_leader(**changes: object) -> View:
    """ams leads term 3 alone; fra has streamed for a minute."""
    alone = {
        "store": store(SOLO),
        "fence": LIFTED,
        "renewed": LastRenewal(3, NOW_S - 0.4, solo=True),
        "memory": memory(primary_since_s=NOW_S - 60, admit_from=Lsn(1)),
    }
    return view(AMS, **{**alone, **changes})


def follower(**changes: object) -> View:
    """fra is the promotable standby of ams."""
    base = {"server": STANDBY, "fence": IDLE, "renewed": None, "memory": memory(watched=())}
    return view(FRA, **{**base, **changes})


def silent_leader(**changes: object) -> View:
    """fra has seen the state unchanged for longer than the ttl."""
    quiet = store(state_changed_s=NOW_S - 5.1)
    return follower(**{"store": quiet, **changes})


def request(kind: RequestKind, node: str | None = None, **changes: object) -> ClusterRequest:
    base = ClusterRequest("r1", kind, node, "ada", WALL_S + 60)
    return replace(base, **changes)  # type: ignore[arg-type]


def result(kind: str, *, error: str | None = None, ago_s: float = 0.1, term: int = 3) -> JobResult:
    return JobResult(kind, term, NOW_S - ago_s, error)


def done(decision: Decision, kind: type) -> list[object]:
    """The actions of one kind."""
    return [action for action in decision.actions if isinstance(action, kind)]


def verbs(decision: Decision) -> list[str]:
    """Return the actions' names in order, without Publish.  A swap is named by its purpose."""
    return [
        getattr(action, "purpose", type(action).__name__)
        for action in decision.actions
        if type(action).__name__ != "Publish"
    ]
