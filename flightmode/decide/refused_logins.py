"""Handles a PostgreSQL that refuses a login which another node accepts (S10).

Only the comparison shows that the fault is this node's.  A cause in the catalog reaches the standby
with the WAL, and a crowd of clients would follow a failover.  Source of the SQLSTATEs: PostgreSQL's
manual, appendix A.
"""

from typing import Final

from flightmode.decide.damaged_data import COPY_AFTER_S, is_login_refused_for_damage, stop_for_new_copy
from flightmode.decide.hung_primary import build_kill_decision, is_starting_or_stopping
from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.decide.successor import find_successor, is_crash_looping
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.view import View
from flightmode.model.postgres.login_refusal import ANY_DATABASE, LoginRefusal
from flightmode.model.postgres.postgres_state import PostgresRunState

_BY_CLIENTS: Final = ("53", "54", "40", "55P03", "57014", "57P01")
"""Connections, memory or locks have run out, or somebody has ended the session."""
_NOT_NOW: Final = "57P03"


def may_be_own_fault(sqlstate: str, run: PostgresRunState) -> bool:
    """Whether such a refusal is worth a comparison.  Without a SQLSTATE, its cause is unknown."""
    if sqlstate == _NOT_NOW:
        # A primary says this in a smart shutdown, which waits for pooled sessions without end.
        return run is PostgresRunState.PRIMARY
    return bool(sqlstate) and not sqlstate.startswith(_BY_CLIENTS)


def list_logins_to_compare(view: View) -> list[LoginRefusal]:
    """Return the other nodes' refusals.  A standby first replays the WAL that may hold their cause."""
    others = (each.member for each in view.store.members if each.member.name != view.me.name)
    refusals = [each.refused_login for each in others if each.refused_login and is_member_fresh(view, each.name)]
    is_primary = view.server.run is PostgresRunState.PRIMARY
    return [each for each in refusals if is_primary or view.server.replayed >= each.position]


def kill_refusing_primary(view: View) -> Decision | None:
    """Kill a primary whose successor accepts the login that it refuses.  The rest is as after a crash."""
    refused, limit_s = view.logins.refused, view.policy.hang_after_s
    if refused is None or limit_s <= 0 or view.server.run is not PostgresRunState.PRIMARY:
        return None
    if cluster_state_of(view).pause is not None or is_starting_or_stopping(view) or is_crash_looping(view):
        return None
    successor = find_successor(view)
    if successor is None or not _is_proven_own_fault(view, view.store.find_member(successor), limit_s):
        return None
    why = f"PostgreSQL refuses a login that {successor} accepts ({refused.why}): killing PostgreSQL"
    return build_kill_decision(view, "leading: refuses logins", why, view.memory)


def stop_damaged_standby(view: View, leader: MemberRecord | None) -> Decision | None:
    """Stop a standby for a new copy, if damaged files make it refuse a login that the primary accepts."""
    refused = view.logins.refused
    if refused is None or not is_login_refused_for_damage(refused):
        return None
    if not _is_proven_own_fault(view, leader, COPY_AFTER_S):
        return None
    return stop_for_new_copy(view, f"PostgreSQL refuses a login that the primary accepts ({refused.why})")


def _is_proven_own_fault(view: View, other: MemberRecord | None, for_s: float) -> bool:
    """Whether the refusal has lasted, and the other node accepts this login."""
    refused = view.logins.refused
    if refused is None or other is None:
        return False
    if other.refused_login is not None and refused.database != ANY_DATABASE:
        # Each may have the only good copy of one database.
        return False
    return refused in other.accepted_logins and view.logins.refused_s - refused.since_s >= for_s
