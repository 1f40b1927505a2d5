"""Lets a leader that cannot serve give way to a forced failover to another node.

A forced claim needs the leader to be silent for its whole lease (I8). So a leader whose agent is
alive must stop renewing, or it would block the failover. A leader that can still start has every
commit that it acknowledged: it starts, and the request is refused.
"""

from flightmode.decide.builders import make_decision
from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.operator_requests import find_request
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.model.cluster.action import KillRemnants
from flightmode.model.cluster.cluster_state import ClusterRequest, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import PostgresRunState

# A process that survives SIGKILL for this long is blocked on its disk.
_DYING_S = 1.0


def yield_to_forced_failover(view: View, wrong: str | None) -> Decision | None:
    """Stop renewing and start nothing while a forced failover is pending; None: carry on.

    `wrong` says why the data directory is unusable, if it is. If the request ends without a claim,
    this node continues as leader. It then starts nothing until a renewal is confirmed again.
    """
    request = find_request(view, RequestKind.FAILOVER)
    if request is None or not _targets_another_node(view, request) or not _is_postgres_down_for_good(view, wrong):
        return None
    if not _can_target_claim(view, request.node):
        return None
    why = f"{request.asked_by} forced a failover to {request.node}, accepting data loss: not renewing"
    dying = view.memory.dying_since_s is not None and view.fence.reachable
    kill = (KillRemnants(cluster_state_of(view).term),) if dying else ()
    return make_decision(view, "leading: give way", why, *kill, wake_s=0.1)


def _targets_another_node(view: View, request: ClusterRequest) -> bool:
    other = request.node in view.policy.database_nodes and request.node != view.me.name
    return other and not request.trust_backups and request.expires_wall_s >= view.wall_s


def _can_target_claim(view: View, name: str | None) -> bool:
    """Whether the named node has data and is alive. If not, giving way would leave no leader.

    A node without data waits to clone this one, and a silent node may be gone too.
    """
    member = None if name is None else view.store.find_member(name)
    return member is not None and member.run is not PostgresRunState.ABSENT and is_member_fresh(view, member.name)


def _is_postgres_down_for_good(view: View, wrong: str | None) -> bool:
    """Whether PostgreSQL is down, and no pending job or start could still bring it up."""
    since_s = view.memory.dying_since_s
    if view.job is not None:
        return False
    match view.server.run:
        case PostgresRunState.ABSENT:
            return True
        case PostgresRunState.DYING | PostgresRunState.SILENT | PostgresRunState.STARTING:
            return since_s is not None and view.now_s - since_s >= _DYING_S
        case PostgresRunState.STOPPED:
            # During a pause, PostgreSQL counts as staying down unless the fence stopped it.
            stays_down = cluster_state_of(view).pause is not None and not view.memory.fenced
            return wrong is not None or stays_down or _has_start_failed(view)
        case _:
            return False


def _has_start_failed(view: View) -> bool:
    """Whether the last start in this term failed, or PostgreSQL has not come up since."""
    start = view.job_result(JobKind.START)
    if start is None or start.term != cluster_state_of(view).term:
        return False
    return start.error is not None or view.memory.starting_since_s is not None
