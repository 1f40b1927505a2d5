"""Computes until when this node may run PostgreSQL as primary (I8, S2, S6).

The permission counts from when the last confirmed renewal was *sent*. The other nodes start
counting when they see that renewal, which is never earlier.
"""

from dataclasses import replace

from flightmode.decide.lease import promise_deadline_s
from flightmode.model.cluster.action import Action, ExtendFence, LiftFence, Purpose, SwapState
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import PostgresRole

# The fence is not sent a new deadline that differs from its current one by less than this.
_WORTH_A_DATAGRAM_S = 0.05
# An exiting agent renews if its last renewal is this old, so the next agent has a fresh permission.
_LEFT_S = 0.2


def cluster_state_of(view: View) -> ClusterState:
    """The cluster state. Call this only in situations that have one."""
    assert view.store.state is not None
    return view.store.state


def is_state_confirmed(view: View) -> bool:
    """Whether it is certain that no earlier swap of this node can still change this state.

    No swap may be in doubt. In addition, either etcd has confirmed a swap of ours in this term, or
    this agent saw the term begin. In the second case, no swap by an earlier agent process can match
    this state's revision.
    """
    if view.store.in_doubt is not None:
        return False
    return _is_renewed_this_term(view) or view.store.saw_term_begin


def _is_renewed_this_term(view: View) -> bool:
    return view.renewed is not None and view.renewed.term == cluster_state_of(view).term


def is_solo_confirmed(view: View) -> bool:
    """Whether mode solo is recorded, and no swap of ours that says otherwise can still arrive.

    Having read the mode is enough, even if the reply to the swap that recorded it was lost. This
    agent's earlier swaps compare with an older revision. The swaps of an earlier agent process
    compare with a still older one, or `is_state_confirmed` would be false.
    """
    return cluster_state_of(view).mode is CommitMode.SOLO and is_state_confirmed(view)


def permission_deadline_s(view: View) -> float | None:
    """Until when (boottime) PostgreSQL may run as primary in mode sync; None: no permission yet."""
    renewed = view.renewed
    state = cluster_state_of(view)
    if renewed is None or renewed.term != state.term:
        return None
    end_s = renewed.sent_s + view.policy.ttl_s * (1 - view.policy.margin)
    leased_s = promise_deadline_s(state, view.leased, view.policy)
    if leased_s is not None:
        end_s = max(end_s, leased_s)
    if state.pause is not None:
        # A pause is a long permission (I7): no node claims until it and its grace period end.
        end_s = max(end_s, view.now_s + state.pause.until_wall_s - view.wall_s)
    return end_s


def fence_actions(view: View, *, adding: bool = False) -> tuple[Action, ...]:
    """The actions that set the fence to the permission that this term allows.

    `adding`: a swap to mode sync follows, so set a deadline although mode solo is recorded.
    """
    term = cluster_state_of(view).term
    fence = view.fence
    if not fence.reachable or _is_fence_stopping(view):
        return ()
    if is_solo_confirmed(view) and not adding:
        return () if fence.lifted and fence.term == term else (LiftFence(term),)
    end_s = permission_deadline_s(view)
    if end_s is None or end_s <= view.now_s:
        return ()
    if (
        fence.term == term
        and not fence.lifted
        and fence.deadline_s is not None
        and abs(end_s - fence.deadline_s) < _WORTH_A_DATAGRAM_S
    ):
        return ()
    return (ExtendFence(term, end_s),)


def _is_fence_stopping(view: View) -> bool:
    """Whether the fence is stopping the primary.

    A new permission would make the fence forget why, and the leader must know that PostgreSQL did
    not exit by itself.
    """
    fence = view.fence
    return fence.expired and fence.term == cluster_state_of(view).term and fence.role is PostgresRole.PRIMARY


def is_renewal_due(view: View) -> bool:
    """Whether it is time to bump `state.renewal`."""
    if view.renewed is None or not _is_renewed_this_term(view):
        return True
    every_s = _LEFT_S if view.ending else view.policy.renew_every_s - 0.02
    return view.now_s - view.renewed.sent_s >= every_s


def build_renewal(view: View) -> SwapState:
    """The renewal: a swap that only increments the counter (S1)."""
    return build_swap(view, "renew", cluster_state_of(view))


def build_swap(view: View, purpose: Purpose, state: ClusterState) -> SwapState:
    """A swap that replaces the observed state with `state`. Every swap is also a renewal."""
    ttl_s = _ttl_to_record_s(view) if state.leader == view.me.name else state.ttl_s
    if state.upgrade is not None and state.leader != cluster_state_of(view).leader:
        forced = state.leader not in cluster_state_of(view).sync
        ended = state.upgrade.after_leader_change(state.reason, view.wall_s, forced=forced)
        state = replace(state, upgrade=ended)
    after = replace(state, renewal=cluster_state_of(view).renewal + 1, ttl_s=ttl_s)
    return SwapState(purpose, view.store.state_revision, after)


def _ttl_to_record_s(view: View) -> float:
    """This node's ttl, or the rest of a longer permission that an earlier agent process obtained.

    The fence gets the shorter permission only after this swap. A pause has its own rule.
    """
    state, fence = cluster_state_of(view), view.fence
    if not fence.reachable:
        return max(view.policy.ttl_s, state.ttl_s)
    if fence.lifted or fence.deadline_s is None or state.pause is not None:
        return view.policy.ttl_s
    # A new term has a new leader, whose fence holds no earlier permission of its own.
    return max(view.policy.ttl_s, fence.deadline_s - view.now_s)


def leader_ttl_s(view: View) -> float:
    """How long the leader must be silent. Nodes may briefly disagree on `timing.ttl_s`."""
    return max(view.policy.ttl_s, cluster_state_of(view).ttl_s)


def state_unchanged_s(view: View) -> float:
    """How long the state has not changed, by our own clock."""
    return view.now_s - view.store.state_changed_s
