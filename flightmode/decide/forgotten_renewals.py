"""Stops a primary whose machine was resumed from a snapshot with its memory.

That fault is outside the fault model, and this is the only guard against it.  Only the leader renews within
a term, and each of its iterations adds at most one renewal (S1).  So a higher counter in etcd shows that this
agent has lost a part of its own past.  PostgreSQL is then killed, and starts again as after a boot (S15).
"""

from dataclasses import replace

from flightmode.decide.hung_primary import build_kill_decision
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import PostgresRunState


def track_renewals(view: View, state: ClusterState, memory: DecisionMemory) -> DecisionMemory:
    """Remember the leader's counter of renewals, and whether it has jumped."""
    has_renewed = view.renewed is not None and view.renewed.term == state.term
    if memory.renewal_seen is None:
        # Until this agent has renewed, an earlier agent process may still do so.
        return replace(memory, renewal_seen=state.renewal) if has_renewed else memory
    has_jumped = state.renewal > memory.renewal_seen + 1 and not _has_namesake(view, memory)
    return replace(
        memory,
        renewal_seen=max(state.renewal, memory.renewal_seen),
        has_forgotten_renewals=memory.has_forgotten_renewals or has_jumped,
    )


def _has_namesake(view: View, memory: DecisionMemory) -> bool:
    """Whether another machine with this node's name may have made the renewals."""
    record = view.store.find_member(view.me.name)
    was_seen = memory.namesake_s is not None and view.now_s - memory.namesake_s <= view.policy.member_fresh_s
    return was_seen or record is None or record.machine != view.machine


def kill_resumed_primary(view: View) -> Decision | None:
    """Kill PostgreSQL if this leader has forgotten some of its renewals."""
    if not view.memory.has_forgotten_renewals or view.server.run is not PostgresRunState.PRIMARY:
        return None
    why = "etcd has renewals that this agent has forgotten, so its machine was reset to a snapshot: killing PostgreSQL"
    return build_kill_decision(view, "leading: reset to a snapshot", why, view.memory)
