"""Detects that every sign of life of the leader's host is missing (S3.1, the fast path).

Nothing in this file makes a claim safe: the detach and the swap do that. This file prevents false
alarms, so every doubt counts as a sign of life:

- a heartbeat from either process (agent, fence) over either channel (UDP, TCP). Each source must
  have been heard before: a source that was never heard has not fallen silent;
- a renewal of the state, which only a leader that reaches etcd can make;
- anything that the leader's PostgreSQL sent to this standby, so that a dead agent, an agent upgrade
  or a firewall is not mistaken for a dead host;
- a gap in this node's own listening: a node that was not listening can't say that others were
  silent.

While it lasts, a stall of a host looks like a power loss. So a node that has recently seen a stall
waits longer. A stall of any database node counts: they usually have one provider, and swap roles.
"""

from flightmode.decide.builders import IDLE_S, SOON_S
from flightmode.model.cluster.heartbeat import HostStall
from flightmode.model.cluster.member import MemberRecord, NodeKind
from flightmode.model.cluster.policy import Policy
from flightmode.model.cluster.view import View

_UNHEARD_S = 10.0
_STALL_COUNTS_FOR_S = 3600.0
_STALL_FACTOR = 2.0
"""The next stall may be this much longer than the longest one so far."""


def leader_silence_s(view: View) -> float | None:
    """How long the leader's host has been silent; None: this node can't tell."""
    state, listening = view.store.state, view.listening
    if view.policy.suspect_after_s <= 0 or state is None or not view.store.reachable:
        return None
    if state.leader == view.me.name or listening.since_s is None:
        return None
    database = view.me.kind is NodeKind.DATABASE
    if database and view.now_s - listening.since_s < max(view.policy.ttl_s, state.ttl_s):
        # Wait one ttl, as on the slow path, so that an earlier agent process's promise has expired.
        return None
    heard = listening.times_for_node(state.leader)
    beats = None if heard is None else heard.times_if_all_known
    if beats is None:
        return None
    last_s = max(*beats, view.store.state_changed_s, listening.attentive_since_s)
    if database:
        if view.memory.wal_heard_s is None:
            return None
        last_s = max(last_s, view.memory.wal_heard_s)
    return view.now_s - last_s


def host_silence_s(view: View, node: str) -> float:
    """How long ago that host's last heartbeat arrived; 0: just now, or this node can't tell."""
    heard = view.listening.times_for_node(node)
    beats = None if heard is None else heard.times_if_all_known
    if beats is None or view.listening.since_s is None:
        return 0.0
    return view.now_s - max(*beats, view.listening.attentive_since_s)


def survivable_stall_s(policy: Policy) -> float:
    """The longest stall after which a primary surely still has its permission (I8)."""
    return policy.ttl_s * (1 - policy.margin) - policy.renew_every_s


def required_silence_s(view: View) -> float:
    """How long the leader's host must be silent before this node considers it lost."""
    stall = _longest_recent_stall(view)
    learned_s = 0.0 if stall is None else min(_STALL_FACTOR * stall.lasted_s, survivable_stall_s(view.policy))
    return max(view.policy.suspect_after_s, learned_s)


def longer_wait_reason(view: View) -> str | None:
    """Why this node has waited longer than `suspect_after_s`; None: it has not, or suspects nobody."""
    stall = _longest_recent_stall(view)
    if stall is None or term_if_leader_lost(view) is None or required_silence_s(view) <= view.policy.suspect_after_s:
        return None
    return f"{stall.node} stood still for {stall.lasted_s:.1f} s within the last hour"


def _longest_recent_stall(view: View) -> HostStall | None:
    """A stall beyond the ttl does not count: no wait would have prevented its failover."""
    since_s, ttl_s = view.now_s - _STALL_COUNTS_FOR_S, view.policy.ttl_s
    recent = (each for each in view.listening.stalls if each.ended_s > since_s and each.lasted_s <= ttl_s)
    return max(recent, key=lambda each: each.lasted_s, default=None)


def term_if_leader_lost(view: View) -> int | None:
    """The current term, if this node considers the leader's host lost."""
    silent_s, state = leader_silence_s(view), view.store.state
    if state is None or silent_s is None or silent_s < required_silence_s(view):
        return None
    return state.term


def missing_heartbeat_warning(view: View) -> str | None:
    """A message on why this node could not detect the loss of the leader's host before the ttl."""
    state, listening = view.store.state, view.listening
    if view.policy.suspect_after_s <= 0 or state is None or state.leader == view.me.name:
        return None
    if listening.deaf is not None or listening.since_s is None:
        return listening.deaf
    heard = listening.times_for_node(state.leader)
    if view.now_s - listening.since_s < view.policy.ttl_s or heard is None:
        return None
    never = [
        what
        for what, last_s in (
            ("its agent over UDP", heard.agent_udp_s),
            ("its agent over TCP", heard.agent_tcp_s),
            ("its fence", heard.fence_s),
        )
        if last_s is None
    ]
    return f"{state.leader}: never heard from {', '.join(never)}" if never else None


def missing_promise_warning(view: View) -> str | None:
    """A warning that an etcd outage would stop writes, because no promise reaches the leader (S6).

    The leader renews, so its host is up, but none of its heartbeats has arrived for a long time.
    """
    state = view.store.state
    if state is None or view.me.name not in state.sync:
        return None
    renews = view.now_s - view.store.state_changed_s < view.policy.ttl_s
    if not renews or host_silence_s(view, state.leader) < _UNHEARD_S:
        return None
    return f"heartbeats from {state.leader} no longer arrive; a firewall may block them"


def find_second_observer(view: View) -> MemberRecord | None:
    """Another node that also suspects the leader of this term, and has just reported so."""
    state = view.store.state
    fresh_s = min(view.policy.member_fresh_s, 2 * view.policy.renew_every_s)
    for seen in view.store.members:
        if state is None or seen.member.name in (view.me.name, state.leader):
            continue
        known = view.policy.find_node(seen.member.name) is not None
        said_now = view.now_s - seen.changed_s <= fresh_s
        if known and said_now and seen.member.suspects == state.term:
            return seen.member
    return None


def delay_until_suspicion_s(view: View) -> float:
    """The delay until the next iteration, timed to notice as soon as a silence is long enough."""
    silent_s = leader_silence_s(view)
    if silent_s is None:
        return IDLE_S
    left_s = required_silence_s(view) - silent_s
    return IDLE_S if left_s <= 0 else min(IDLE_S, max(SOON_S, left_s))
