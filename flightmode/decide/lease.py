"""The peer lease (S6): a total etcd outage costs nothing while the database nodes can talk.

Without etcd no node can claim, so the leader need not stop. But the leader can't know that etcd is
down for the other nodes too. A promotable standby can tell it: "I will not claim before T on my
clock". In mode sync, no other node could claim.

Why this is safe: the standby's T counts from when it was asked, or later. The leader's permission
counts from when it asked, less the margin. An earlier claim can't be applied after the promise,
because a node never promises while one of its own swaps may still arrive.
"""

from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.cluster.lease import PeerLease
from flightmode.model.cluster.policy import Policy
from flightmode.model.cluster.view import StoreView


def may_give_promise(store: StoreView, me: str, asker: str, term: int) -> bool:
    """Whether this node may promise `asker` not to claim for a while.

    `store` dates from the last iteration. A swap of this node with an unknown outcome may be a
    claim, so it forbids a promise. An earlier agent process may have sent a claim too. That claim
    can no longer be applied once this agent has seen the state change.
    """
    state = store.state
    return (
        state is not None
        and not store.reachable
        and store.in_doubt is None
        and store.saw_change
        and (state.term, state.leader) == (term, asker)
        and state.mode is CommitMode.SYNC
        and me in state.sync
    )


def promise_duration_s(state: ClusterState | None, policy: Policy) -> float:
    """Return how long a promise lasts.

    A restarted agent forgets its promise, so it must not outlast that agent's wait before a claim.
    """
    recorded_s = 0.0 if state is None else state.ttl_s
    return min(policy.ttl_s, recorded_s or policy.ttl_s)


def nodes_to_ask_for_promise(state: ClusterState | None, me: str) -> tuple[str, ...]:
    """Return the nodes whose promise the leader needs: all promotable standbys."""
    if state is None or state.leader != me or state.mode is not CommitMode.SYNC:
        return ()
    return state.sync


def promise_deadline_s(state: ClusterState, leased: PeerLease | None, policy: Policy) -> float | None:
    """Return until when the promise lets the primary run, or None if it does not apply.

    The state may have changed without this leader's knowledge, in only two ways. Either the standby
    left the sync set, and can't claim. Or the standby claimed, and then it gives no promise.
    """
    if leased is None or leased.term != state.term or state.mode is not CommitMode.SYNC:
        return None
    if state.sync != (leased.by,):
        return None
    return leased.sent_s + leased.for_s * (1 - policy.margin)
