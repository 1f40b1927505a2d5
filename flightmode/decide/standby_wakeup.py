"""Decides when a standby that follows its leader looks again."""

from flightmode.decide.builders import IDLE_S, SOON_S
from flightmode.decide.detect_leader_host_loss import delay_until_suspicion_s
from flightmode.decide.election import is_paused
from flightmode.decide.primary_permission import cluster_state_of, leader_ttl_s, state_unchanged_s
from flightmode.model.cluster.cluster_state import CommitMode, RequestKind
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import PostgresRunState

# Poll interval for the last WAL of a switchover: no client can write until this node sees it.
_LAST_WAL_S = 0.005
# After the last WAL, a watch announces the term. A look that is under way would delay it.
_TERM_GIVEN_S = 0.1


def delay_until_claim_s(view: View) -> float:
    """The delay until the next iteration, timed for when the leader's silence allows a claim."""
    state = cluster_state_of(view)
    leader = view.store.find_member(state.leader)
    stops = leader is not None and leader.job == JobKind.STOP and leader.run is not PostgresRunState.PRIMARY
    starts = leader is not None and leader.run is PostgresRunState.STARTING and not stops
    asked = any(request.kind is RequestKind.SWITCHOVER for request in view.store.requests)
    if asked and not starts:
        # In a switchover, the leader waits until this standby reports all of its WAL (S7).
        if view.server.receiver is None:
            return _TERM_GIVEN_S
        return _LAST_WAL_S if stops else SOON_S
    if state.mode is not CommitMode.SYNC or view.me.name not in state.sync or is_paused(view):
        return IDLE_S
    ttl_ends_s = leader_ttl_s(view) - state_unchanged_s(view)
    return min(IDLE_S, max(SOON_S, min(ttl_ends_s, delay_until_suspicion_s(view))))
