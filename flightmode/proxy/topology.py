"""The topology for the data path: the primary, the standbys and their lag.  Pure."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field

from flightmode.decide.client_routing import obstacle_to_writes
from flightmode.decide.member_record import differs_materially
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.policy import Policy
from flightmode.model.cluster.view import StoreView
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.wal.lsn import NOWHERE, Lsn


@dataclass(frozen=True, slots=True)
class ProxyOutlook:
    """The store as seen from outside the cluster.  See `decide.route.Outlook`."""

    now_s: float
    policy: Policy
    store: StoreView


@dataclass(frozen=True, slots=True)
class ReadableStandby:
    """A standby that clients may read from."""

    node: str
    lag_bytes: int
    lag_s: float
    """How long ago it had everything that the primary had: an upper bound of its data's age."""
    replayed: str


@dataclass(frozen=True, slots=True)
class TopologyUpdate:
    """One topology update, in the form that `rust/proxy/src/config.rs` reads."""

    term: int
    revision: int
    """The store's revision, which orders the updates within a term."""
    primary: str | None
    standbys: tuple[ReadableStandby, ...]
    reason: str = field(compare=False)
    """For the log: why this node is the primary, or why there is none."""
    parting: bool = False
    """Whether the primary is about to be stopped on purpose, so no transaction may start there."""
    life: int = 0
    """How often this proxy has seen the cluster recreated.
    Terms and revisions restart each time."""

    @property
    def writable_node(self) -> str | None:
        """The node that writing clients go to now, if any."""
        return None if self.parting else self.primary

    def as_json(self) -> dict[str, object]:
        """Return the fields for the data path, without `reason`."""
        told = asdict(self)
        del told["reason"]
        return told


def build_topology_update(
    outlook: ProxyOutlook, revision: int, caught_up_s: Mapping[str, float]
) -> TopologyUpdate | None:
    """Build the topology, or return None if the state is not known yet.

    `revision` is that of the read in `outlook.store`.  `caught_up_s` comes from `update_caught_up_times`.
    """
    state = outlook.store.state
    if state is None:
        return None
    obstacle = obstacle_to_writes(outlook)
    leader = outlook.store.find_member(state.leader)
    end = NOWHERE if leader is None else leader.position
    standbys = tuple(
        ReadableStandby(
            name, max(0, end - member.replayed), max(0.0, outlook.now_s - caught_up_s[name]), str(Lsn(member.replayed))
        )
        for name, member in _readable_standbys(outlook).items()
        if name in caught_up_s
    )
    parting = obstacle is None and _is_leader_stopping(outlook, state.leader)
    about_to = f"{state.leader} is about to be stopped" if parting else None
    return TopologyUpdate(
        state.term,
        revision,
        state.leader if obstacle is None else None,
        standbys,
        obstacle or about_to or state.reason,
        parting,
    )


def can_change_topology(before: MemberRecord | None, now: MemberRecord | None) -> bool:
    """Whether a write is worth a read.  None: the value is unknown, or no member's record.

    Every record of a standby counts, and every new position, because they bound the lag.  So does
    every announcement of a stop, which holds only while it is fresh.
    """
    if before is None or now is None:
        return True
    bounds_lag = now.run is PostgresRunState.STANDBY or now.position != before.position
    return bounds_lag or now.parting or differs_materially(before, now)


def _is_leader_stopping(outlook: ProxyOutlook, leader: str) -> bool:
    """Whether the leader is about to be stopped.

    A stale announcement doesn't count:
    the agent has died since, and its PostgreSQL may keep running.
    """
    since_s = outlook.now_s - outlook.policy.member_fresh_s
    return any(
        seen.member.name == leader and seen.member.parting and seen.changed_s >= since_s
        for seen in outlook.store.members
    )


def update_caught_up_times(before: Mapping[str, float], outlook: ProxyOutlook) -> dict[str, float]:
    """Return when each standby last had all of its primary's WAL, on this process's clock.

    A standby that doesn't stream keeps its last time.  Its data counts as ageing from then on,
    because nobody can tell whether anything was written since.
    """
    state = outlook.store.state
    if state is None:
        return dict(before)
    leader = outlook.store.find_member(state.leader)
    moments = dict(before)
    for name, member in _readable_standbys(outlook).items():
        follows = member.streaming and member.following == state.leader
        if follows and leader is not None and member.replayed >= leader.position:
            moments[name] = outlook.store.read_s
    return moments


def _readable_standbys(outlook: ProxyOutlook) -> dict[str, MemberRecord]:
    state, policy = outlook.store.state, outlook.policy
    found: dict[str, MemberRecord] = {}
    for seen in outlook.store.members:
        member = seen.member
        # Judge freshness at the last read: without etcd no node can publish, but all keep serving.
        fresh = outlook.store.read_s - seen.changed_s <= policy.member_fresh_s
        if (
            member.name in policy.database_nodes
            and member.run is PostgresRunState.STANDBY
            and member.admits_clients
            and fresh
            and state is not None
            and member.name != state.leader
        ):
            found[member.name] = member
    return found
