"""Builds views of a healthy three-node cluster.  Keyword arguments replace single fields."""

from dataclasses import replace

from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.failover_readiness_results import EtcdMemberHealth, NodeReadiness, ReadinessSurvey
from flightmode.model.cluster.member import ClusterNode, MemberRecord, NodeKind, ObservedMember
from flightmode.model.cluster.policy import Policy
from flightmode.model.cluster.view import LastRenewal, StoreView, View
from flightmode.model.postgres.postgres_state import (
    FenceView,
    PhysicalSlot,
    PostgresRole,
    PostgresRunState,
    PostgresView,
    ReplicationRow,
    WalReceiver,
)
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory

NOW_S = 1000.0
WALL_S = 1_800_000_000.0
POSITION = Lsn.parse("0/5000000")

NODES = (
    ClusterNode("ams", NodeKind.DATABASE, "10.0.0.1"),
    ClusterNode("fra", NodeKind.DATABASE, "10.0.0.2"),
    ClusterNode("wit", NodeKind.WITNESS, "10.0.0.3"),
)
POLICY = Policy(NODES, bootstrap="ams", pg_major=15)
READY = NodeReadiness(room=0.5, settings=("work_mem=5b1c",), connections=8, connections_max=97, clients=("10.0.0.9",))
STATE = ClusterState("7001", 4, "ams", CommitMode.SYNC, ("fra",), 17, "bootstrap", WALL_S - 60)


def member(name: str, **changes: object) -> MemberRecord:
    """Return the record that this node publishes when healthy: ams leads, and fra follows."""
    kind = next(node.kind for node in NODES if node.name == name)
    run = {
        "ams": PostgresRunState.PRIMARY,
        "fra": PostgresRunState.STANDBY,
        "wit": PostgresRunState.ABSENT,
    }[name]
    healthy = MemberRecord(
        name=name,
        kind=kind,
        version="1.0",
        machine=f"machine-{name}",
        term=4,
        run=run,
        system_identifier="7001",
        history=TimelineHistory(2),
        position=POSITION,
        replayed=POSITION,
        following="ams" if name == "fra" else None,
        streaming=name == "fra",
        slots=(),
        admits_clients=True,
        job=None,
        problem=None,
        disk_free=0.5,
        fence_level="cgroup",
        pending_restart=(),
        takes_up=True,
        readiness=READY if run is not PostgresRunState.ABSENT else NodeReadiness(room=0.5),
        certificate_ends_wall_s=WALL_S + 900 * 86400,
        wall_s=WALL_S,
    )
    return replace(healthy, **changes)  # type: ignore[arg-type]


def seen(about: MemberRecord, ago_s: float = 0.5) -> ObservedMember:
    """Return the member's record as seen in etcd, last changed `ago_s` seconds ago."""
    return ObservedMember(about, 10, NOW_S - ago_s)


def store(*members: ObservedMember, state: ClusterState | None = STATE, **changes: object) -> StoreView:
    """Return the view of a reachable etcd.  Without `members`, all three have just published."""
    about = members or tuple(seen(member(node.name)) for node in NODES)
    healthy = StoreView(True, NOW_S, state, 50, NOW_S - 0.3, None, about)
    return replace(healthy, **changes)  # type: ignore[arg-type]


_SERVERS = {
    "ams": PostgresView(
        PostgresRunState.PRIMARY,
        history=TimelineHistory(2),
        position=POSITION,
        sync_names=("fra",),
        replicas=(ReplicationRow("fra", True, "quorum", POSITION, Lsn(POSITION - 100), POSITION, "t", 70),),
        slots=(PhysicalSlot("fra", True, "reserved"),),
    ),
    "fra": PostgresView(
        PostgresRunState.STANDBY,
        history=TimelineHistory(2),
        position=POSITION,
        replayed=Lsn(POSITION - 1000),
        following="ams",
        receiver=WalReceiver(True, "10.0.0.1", POSITION, 2),
    ),
    "wit": PostgresView(PostgresRunState.ABSENT),
}
_FENCES = {
    "ams": FenceView(True, True, False, PostgresRole.PRIMARY, 4, NOW_S + 4),
    "fra": FenceView(True, True, False, PostgresRole.STANDBY, 4),
    "wit": FenceView(False),
}


def view(me: str = "ams", **changes: object) -> View:
    """Return the view that the node `me` has of a healthy cluster."""
    node = next(node for node in NODES if node.name == me)
    healthy = View(
        now_s=NOW_S,
        wall_s=WALL_S,
        looked_s=NOW_S,
        me=node,
        machine=f"machine-{me}",
        version="1.0",
        policy=POLICY,
        store=store(),
        server=_SERVERS[me],
        fence=_FENCES[me],
        renewed=LastRenewal(4, NOW_S - 0.3, False) if me == "ams" else None,
        job=None,
        results=(),
        memory=DecisionMemory(term=4),
        survey=ReadinessSurvey(READY, NOW_S - 5, EtcdMemberHealth(NOW_S - 2, ("ams", "fra", "wit"))),
    )
    return replace(healthy, **changes)  # type: ignore[arg-type]
