"""Handles a PostgreSQL that refuses a login which another node accepts (S10).

Only the comparison shows that the fault is this node's.  A cause in the catalog reaches the standby
with the WAL, and a crowd of clients would follow a failover.  Source of the SQLSTATEs: PostgreSQL's
manual, appendix A.
"""

import re
from dataclasses import replace
from typing import Final

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.hung_primary import build_kill_decision, is_starting_or_stopping
from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.operator_requests import build_planned_stop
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
_DAMAGE: Final = ("XX", "58")
"""A file is corrupt, missing or unreadable."""
_NO_FILE: Final = "58P01"
_QUOTE: Final = re.compile('["«»]')
_DATA_PATH: Final = re.compile(r"(?<![\w/])(base|global|pg_[a-z_]+)/", re.ASCII)
_LIBRARY: Final = re.compile(r"\.so\b")
_COPY_AFTER_S: Final = 15.0
_COPY_AGAIN_S: Final = 6 * 3600.0
"""Damage that returns this soon is the disk's, and each copy leaves an old directory on it."""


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
    """Stop a standby with damaged files, for a new copy.  A rewind replaces only the pages that changed."""
    refused, before_s = view.logins.refused, view.memory.found_damaged_s
    if refused is None or not refused.sqlstate.startswith(_DAMAGE) or _is_about_library(refused):
        return None
    if view.job is not None or cluster_state_of(view).pause is not None:
        return None
    if before_s is not None and view.now_s - before_s < _COPY_AGAIN_S:
        return None
    if not _is_proven_own_fault(view, leader, _COPY_AFTER_S):
        return None
    why = f"PostgreSQL refuses a login that the primary accepts ({refused.why}): it needs a new copy of the data"
    memory = replace(view.memory, task=None, task_stage="clone", task_since_s=view.now_s, found_damaged_s=view.now_s)
    return make_decision(view, "following: damaged", why, build_planned_stop(view), memory=memory, wake_s=SOON_S)


def _is_about_library(refused: LoginRefusal) -> bool:
    """No copy of the data brings a library.  The file's name tells, because the words may be in any language."""
    if refused.sqlstate == _NO_FILE and _QUOTE.search(refused.why):
        return not _DATA_PATH.search(refused.why)
    return bool(_LIBRARY.search(refused.why))


def _is_proven_own_fault(view: View, other: MemberRecord | None, for_s: float) -> bool:
    """Whether the refusal has lasted, and the other node accepts this login."""
    refused = view.logins.refused
    if refused is None or other is None:
        return False
    if other.refused_login is not None and refused.database != ANY_DATABASE:
        # Each may have the only good copy of one database.
        return False
    return refused in other.accepted_logins and view.logins.refused_s - refused.since_s >= for_s
