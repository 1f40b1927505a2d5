"""Asks a person whether this cluster wrote a timeline that only the storages know (S15)."""

from collections.abc import Sequence
from dataclasses import replace

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.operator_requests import request_for_this_node
from flightmode.model.cluster.action import FinishRequest
from flightmode.model.cluster.cluster_state import ClusterRequest, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import View
from flightmode.model.wal.longest_history import Copy


def ask_about_storages(view: View, own: Copy, doubted: Sequence[Copy]) -> Decision | None:
    """Return the next step until the memory has the answer.  None: it has.

    A request to drop the commits ends at once, so that it can't give up those of another copy.
    A request to add them stays open until a primary runs, or the replay fails.
    """
    request, answer = request_for_this_node(view, RequestKind.FAILOVER), view.memory.storage_answer
    if answer is not None and (answer.trust_backups or request is None or request.id != answer.id):
        return None
    if request is not None and (request.trust_backups or (request.drop_commits and not request.stop_at_any_loss)):
        names = " and ".join(each.name for each in doubted)
        why = f"{own.name} {'adds' if request.trust_backups else 'goes on without'} the WAL of {names}"
        finish = () if request.trust_backups else (FinishRequest(request, True, why),)
        memory = replace(view.memory, storage_answer=request)
        return make_decision(view, "leading: answered", why, *finish, memory=memory, wake_s=SOON_S)
    held = " and ".join(f"{x.name} has WAL up to {x.end} on timeline {x.history.timeline}" for x in doubted)
    why = f"the WAL of {own.name} ends at {own.end}, but {held}, which no machine of this cluster knows"
    problem = (
        f"FM634: {why}. If the machines were reset to a snapshot, add it with `flightmode failover --to {own.name} "
        "--accept-data-loss --trust-backups`. If a clone of the cluster wrote it, turn the clone off, and type "
        "--drop-commits in place of --trust-backups"
    )
    refuse = () if request is None else (FinishRequest(request, False, f"{own.name} was not promoted. {problem}"),)
    return make_decision(view, "leading: unknown timeline", why, *refuse, problem=problem)


def find_trust_request(view: View) -> ClusterRequest | None:
    """Return the open request to add the storages' timeline."""
    request = request_for_this_node(view, RequestKind.FAILOVER)
    return request if request is not None and request.trust_backups else None
