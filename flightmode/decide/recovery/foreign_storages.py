"""Keeps WAL out of the cluster that a clone of it may have written to its storages (B2, S15).

A running clone and a reset of all machines are outside the fault model, and leave the same records.  So a
person decides about a timeline that continues the leader's WAL, and that only a storage knows.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.operator_requests import request_for_this_node
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.errors import LeaderLacksWal
from flightmode.model.cluster.action import FinishRequest
from flightmode.model.cluster.cluster_state import ClusterRequest, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import View
from flightmode.model.wal.copy_survey import WITNESS_COPY
from flightmode.model.wal.longest_history import Copy, SilentCopy, build_node_copy, find_newest_history, find_shared_end


@dataclass(frozen=True, slots=True)
class JudgedStorages:
    """What a leader may use of the stores that have answered."""

    usable: tuple[Copy, ...]
    """The stores with this cluster's history, and the part of any other that lies before its fork."""
    unusable: tuple[SilentCopy, ...]
    doubted: tuple[Copy, ...]
    """The storages about which a person must decide."""
    rejected: tuple[str, ...]
    """Their names, unless the person trusts them."""
    reserved_timeline: int
    """The reserved number that a primary of this cluster may have begun, or 0."""
    highest_timeline: int


def judge_storages(view: View, own: Copy, stores: Sequence[Copy], other_nodes: Sequence[Copy]) -> JudgedStorages:
    """Separate the stores' WAL into this cluster's and a clone's."""
    nodes = [own, *other_nodes]
    begun = _list_begun_timelines(view)
    # A timeline that forks off this node's WAL is foreign.  One that continues it is doubted.
    continuing = {
        store.history.timeline for store in stores if find_shared_end(store.history, own.history, own.end) == own.end
    }
    foreign = list_unknown_timelines(stores, nodes, begun | continuing)
    doubted = [store for store in list_unknown_timelines(stores, nodes, begun) if store not in foreign]
    answer = view.memory.storage_answer
    rejected = [] if answer is not None and answer.trust_backups else doubted
    usable = [store for store in stores if store not in (*foreign, *rejected)]
    for store in foreign:
        fork = find_shared_end(store.history, own.history, store.end)
        if fork > own.end:
            usable.append(build_node_copy(store.name, own.history, fork))
    reserved = view.memory.timeline_reserved_at_survey
    return JudgedStorages(
        usable=tuple(usable),
        unusable=tuple(SilentCopy(store.name, "it follows another history") for store in (*foreign, *rejected)),
        doubted=tuple(doubted),
        rejected=tuple(store.name for store in rejected),
        reserved_timeline=reserved if reserved in begun else 0,
        highest_timeline=find_newest_history(stores).timeline,
    )


def _list_begun_timelines(view: View) -> set[int]:
    """Return the reserved numbers that a primary may have used.  None ran in a term that this agent saw begin."""
    reserved = {view.memory.timeline_reserved_at_survey}
    skipped = {skip.timeline for skip in cluster_state_of(view).skips}
    return skipped - reserved if view.store.saw_term_begin else skipped | reserved


def list_unknown_timelines(stores: Sequence[Copy], nodes: Sequence[Copy], expected: Collection[int]) -> list[Copy]:
    """Return the storages whose timeline is newer than every machine's, unless it is `expected` and in a lineage.

    A reserved number says nothing about the numbers below it: it may have skipped a foreign one.
    """
    machines = [*nodes, *(store for store in stores if store.name == WITNESS_COPY)]
    highest = find_newest_history(machines).timeline
    recorded = [store.history for store in stores if store.history.timeline in expected and not store.is_guessed]
    ours = {history.truncate_at(timeline) for history in recorded for timeline in history.timelines}
    return [store for store in stores if store.history.timeline > highest and store.history not in ours]


def ask_about_storages(view: View, own: Copy, doubted: Sequence[Copy]) -> Decision | None:
    """Ask a person whether to trust these storages.  None: the answer is known, or there is nothing to ask.

    A request to drop the commits ends at once, so that it can't give up those of another copy.
    A request to add them stays open until a primary runs, or the replay fails.
    """
    if not doubted:
        return None
    request = request_for_this_node(view, RequestKind.FAILOVER)
    answer = view.memory.storage_answer
    if answer is not None and (answer.trust_backups or request is None or request.id != answer.id):
        return None
    if request is not None and (request.trust_backups or (request.drop_commits and not request.stop_at_any_loss)):
        names = " and ".join(store.name for store in doubted)
        why = f"{own.name} {'adds' if request.trust_backups else 'goes on without'} the WAL of {names}"
        finish = () if request.trust_backups else (FinishRequest(request, True, why),)
        memory = replace(view.memory, storage_answer=request)
        return make_decision(view, "leading: answered", why, *finish, memory=memory, wake_s=SOON_S)
    held = " and ".join(f"{copy.name} has WAL up to {copy.end} on timeline {copy.history.timeline}" for copy in doubted)
    why = f"the WAL of {own.name} ends at {own.end}, but {held}, which no machine of this cluster knows"
    problem = LeaderLacksWal.with_code(
        f"{why}. If the machines were reset to a snapshot, add it with `flightmode failover --to {own.name} "
        "--accept-data-loss --trust-backups`. If a clone of the cluster wrote it, turn the clone off, and type "
        "--drop-commits in place of --trust-backups"
    )
    refuse = () if request is None else (FinishRequest(request, False, f"{own.name} was not promoted. {problem}"),)
    return make_decision(view, "leading: unknown timeline", why, *refuse, problem=problem)


def find_trust_request(view: View) -> ClusterRequest | None:
    """Return the open request to add the storages' timeline."""
    request = request_for_this_node(view, RequestKind.FAILOVER)
    return request if request is not None and request.trust_backups else None
