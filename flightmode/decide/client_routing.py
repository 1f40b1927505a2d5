"""Which nodes serve writes and reads: the single answer for health checks, proxies and DNS.

Rule: writes go to the node that holds the term and whose PostgreSQL accepts writes. A node answers
for itself from its own permission, and for other nodes from their last report in the same term. A
wrong guess about another node costs a refused connection, never a lost commit: safety rests on the
fence and the sync set, not on routing.
"""

from dataclasses import dataclass
from typing import Protocol

from flightmode.decide.primary_permission import is_solo_confirmed, permission_deadline_s
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.cluster.member import NodeKind, ObservedMember
from flightmode.model.cluster.policy import Policy
from flightmode.model.cluster.view import StoreView, View
from flightmode.model.postgres.postgres_state import PostgresRunState


class RoutingView(Protocol):
    """The part of a `View` that routing needs. A proxy, which is not a node, has one too."""

    @property
    def now_s(self) -> float: ...
    @property
    def policy(self) -> Policy: ...
    @property
    def store(self) -> StoreView: ...


@dataclass(frozen=True, slots=True)
class ClientRoute:
    """Where clients should go."""

    writes: str | None
    """The member that accepts writes; None: nobody does now."""
    reads: tuple[str, ...]
    """The streaming standbys, in the order of flightmode.toml; if there are none, the primary."""
    reason: str


def compute_route(view: View) -> ClientRoute:
    """Return where writes and reads should go, as this node sees the cluster."""
    state = view.store.state
    if state is None:
        return ClientRoute(None, (), "there is no cluster yet")
    obstacle = _local_write_obstacle(view) if state.leader == view.me.name else _leader_write_obstacle(view, state)
    writes = state.leader if obstacle is None else None
    standbys = tuple(name for name in view.policy.database_nodes if is_streaming_standby(view, name))
    reads = standbys or (() if writes is None else (writes,))
    return ClientRoute(writes, reads, obstacle or f"{state.leader} leads term {state.term}")


def obstacle_to_writes(outlook: RoutingView) -> str | None:
    """Return why the leader accepts no writes according to etcd, or None if it accepts them."""
    state = outlook.store.state
    return "there is no cluster yet" if state is None else _leader_write_obstacle(outlook, state)


def is_writable_primary(view: View) -> bool:
    """Whether this node holds the term, and its Postgres accepts writes now."""
    state = view.store.state
    return state is not None and state.leader == view.me.name and _local_write_obstacle(view) is None


def is_streaming_standby(view: View, name: str) -> bool:
    """Whether that node is a standby that streams from the leader."""
    state = view.store.state
    if state is None or name == state.leader:
        return False
    if name == view.me.name:
        receiver, server = view.server.receiver, view.server
        streaming = receiver is not None and receiver.streaming
        return server.run is PostgresRunState.STANDBY and streaming and server.following == state.leader
    seen = _find_member(view, name)
    if seen is None or view.now_s - seen.changed_s > view.policy.member_fresh_s:
        return False
    member = seen.member
    return member.run is PostgresRunState.STANDBY and member.streaming and member.following == state.leader


def unhealthy_reason(view: View) -> str | None:
    """Return why this node does not fulfil its role, or None if it is healthy."""
    state = view.store.state
    if view.me.kind is NodeKind.WITNESS:
        return None if view.store.reachable else "etcd does not answer"
    if state is None:
        return "there is no cluster yet"
    if state.leader == view.me.name:
        return _local_write_obstacle(view)
    if not is_streaming_standby(view, view.me.name):
        return f"PostgreSQL is {view.server.run} and is not streaming from {state.leader}"
    return None


def _local_write_obstacle(view: View) -> str | None:
    """Return why this node, the leader, accepts no writes, or None if it accepts them."""
    me = view.me.name
    if view.server.run is PostgresRunState.STOPPED and view.memory.survey_id:
        return f"{me} leads, and starts PostgreSQL once it has compared its WAL with the other copies"
    if view.server.run is not PostgresRunState.PRIMARY:
        return f"{me} leads, but its PostgreSQL is {view.server.run}"
    if not view.server.admits_clients:
        return f"{me} leads, but does not accept clients yet"
    if not _has_permission(view):
        return f"{me}'s permission to lead has expired"
    return None


def _has_permission(view: View) -> bool:
    """Whether this node's permission is in force.

    The fence's report decides, because the fence is what stops PostgreSQL. If the fence is
    unreachable, the agent computes the permission itself.
    """
    fence, state = view.fence, view.store.state
    assert state is not None
    if fence.reachable:
        in_time = fence.deadline_s is not None and fence.deadline_s > view.now_s
        return fence.term == state.term and not fence.expired and (fence.lifted or in_time)
    end_s = permission_deadline_s(view)
    return is_solo_confirmed(view) or (end_s is not None and end_s > view.now_s)


def _leader_write_obstacle(view: RoutingView, state: ClusterState) -> str | None:
    """Return why the leader accepts no writes, judging by the state and its record, or None."""
    if state.handover is not None:
        return f"{state.leader} is handing over to {state.handover.to}"
    seen = _find_member(view, state.leader)
    if seen is None or seen.member.term != state.term:
        return f"{state.leader} has not reported in term {state.term} yet"
    if seen.member.run is not PostgresRunState.PRIMARY:
        return f"{state.leader} leads, but its PostgreSQL is {seen.member.run}"
    if not seen.member.admits_clients:
        return f"{state.leader} leads, but does not accept clients yet"
    if _is_leader_silent(view, state):
        return f"{state.leader} leads, but has been silent for longer than its ttl"
    return None


def _is_leader_silent(view: RoutingView, state: ClusterState) -> bool:
    """Whether the leader has been silent for so long that its permission must have ended.

    Silence ends no permission in mode solo or in a pause (I6, I7). Silence during an etcd outage
    does not count either. The leader may have kept serving on its standby's promise (S6), and it
    need not be the first node to write afterwards.
    """
    if state.mode is CommitMode.SOLO or state.pause is not None or not view.store.reachable:
        return False
    heard_s = max(view.store.state_changed_s, view.store.answers_since_s)
    return view.now_s - heard_s > max(view.policy.ttl_s, state.ttl_s)


def _find_member(view: RoutingView, name: str) -> ObservedMember | None:
    return next((seen for seen in view.store.members if seen.member.name == name), None)
