"""Decides whether a node that does not lead has commits that the leader lacks (I10, S15)."""

from typing import Final

from flightmode.decide.builders import make_decision
from flightmode.decide.operator_requests import request_for_this_node
from flightmode.errors import StandbyWasAhead, read_code
from flightmode.model.cluster.action import FinishRequest
from flightmode.model.cluster.cluster_state import ClusterState, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.view import StoreView, View
from flightmode.model.postgres.old_data import OldDataFate
from flightmode.model.postgres.postgres_state import DataDirectory, PostgresRunState
from flightmode.model.wal.longest_history import Copy, Piece, build_node_copy, find_only_on, find_shared_end
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory

_ENDLESS: Final = Lsn(1 << 63)


def _find_abandoned_wal(history: TimelineHistory | None, end: Lsn, leader: MemberRecord) -> Piece | None:
    """Return the WAL beyond a fork of the leader's history.  The leader's published position is too old to count."""
    if history is None or leader.history is None:
        return None
    return find_only_on(build_node_copy("", history, end), [build_node_copy(leader.name, leader.history, _ENDLESS)])


def may_have_only_copy(view: View, leader: MemberRecord) -> bool:
    """Whether a rewind of this diverged node could destroy an acknowledged commit."""
    return _find_abandoned_wal(view.server.history, _ENDLESS, leader) is not None


def judge_old_data(
    name: str, state: ClusterState, leader: MemberRecord, data: DataDirectory, own: Copy | None, leader_end: Lsn
) -> OldDataFate:
    """Judge the stopped directory of the node `name`.  With the first three arguments, this is an `OldDataJudge`."""
    if data.system_identifier != state.system_identifier or leader.history is None:
        return OldDataFate.KEPT
    if data.unfinished is not None:
        # A rewind begins only if it can lose nothing.
        return OldDataFate.KEPT if name in state.passed_over else OldDataFate.OUTDATED
    if own is None:
        return OldDataFate.KEPT
    if name in state.passed_over:
        # Version 0.1.0 skipped no timeline number in a forced failover, and may have repeated one.
        is_older = own.history.timeline < leader.history.timeline
        is_ancestor = is_older and find_shared_end(own.history, leader.history, own.end) == own.end
        is_proven = is_ancestor and not _may_be_forced(state, leader.history.find_skip_after(own.history.timeline))
        return OldDataFate.OUTDATED if is_proven else OldDataFate.KEPT
    only_here = find_only_on(own, [build_node_copy(leader.name, leader.history, leader_end)])
    if only_here is not None and state.is_tail_given_up(leader.history, own.history.timeline):
        return OldDataFate.KEPT
    return OldDataFate.OUTDATED if only_here is None else OldDataFate.AHEAD


def _may_be_forced(state: ClusterState, skipped_to: int | None) -> bool:
    """A forced leader never saw this node's WAL, and may have other bytes at the same positions."""
    skip = state.find_skip(skipped_to)
    return skipped_to is not None and (skip is None or not skip.is_start)


def report_marked_data(view: View) -> Decision:
    """Report data that an older release has marked as ahead, and refuse to promote it."""
    problem = StandbyWasAhead.with_code(
        "this standby has WAL that the primary has lost: it keeps its data, and does not follow"
    )
    request = request_for_this_node(view, RequestKind.FAILOVER)
    refusal = () if request is None else (FinishRequest(request, False, f"{view.me.name} was not promoted. {problem}"),)
    return make_decision(view, "following: ahead", "keeping this data until a reinit", *refusal, problem=problem)


def describe_only_copy(store: StoreView, member: MemberRecord) -> str | None:
    """Say what only this node's data directory has, by the records.  Empty: nothing.  None: it is unknown."""
    state = store.state
    leader = None if state is None else store.find_member(state.leader)
    if member.run is PostgresRunState.ABSENT:
        return ""
    if read_code(member.problem) == StandbyWasAhead.code:
        return f"WAL up to {member.position}, which the primary has lost"
    if leader is None or leader.history is None or member.system_identifier != leader.system_identifier:
        return None
    if (piece := _find_abandoned_wal(member.history, member.position, leader)) is not None:
        return f"the WAL from {piece.begin} to {piece.end}, which is not in the history of {leader.name}"
    # A stopped server publishes only a lower bound of its position.
    is_known = member.history is not None and leader.run is PostgresRunState.PRIMARY
    return "" if is_known and _find_abandoned_wal(member.history, _ENDLESS, leader) is None else None
