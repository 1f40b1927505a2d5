"""Holds a leader's start while a copy that may have more WAL can still answer (S15).

A timeout may cost availability, but never a commit.  So there is no time limit while a machine shows a sign of
life.  A machine that is silent for 60 s is given up, and keeps its commits when it returns (FM633).
A storage has no sign of life except its answer, and is not awaited for the sake of a commit.
"""

from dataclasses import replace
from typing import Final

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.operator_requests import request_for_this_node
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.decide.recovery.add_wal import is_loss_accepted
from flightmode.decide.recovery.survey import (
    Survey,
    build_survey_action,
    find_job_result,
    has_lost_wal,
    is_every_commit_found,
    list_lacking,
    may_have_been_primary,
    was_shut_down_cleanly,
)
from flightmode.errors import LeaderLacksWal
from flightmode.errors.base import LossPreview
from flightmode.model.cluster.action import FinishRequest, ListCopies
from flightmode.model.cluster.cluster_state import RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import MemberRecord, NodeKind
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.wal.copy_survey import WITNESS_COPY
from flightmode.model.wal.longest_history import build_node_copy

SILENT_MACHINE_S: Final = 60.0
"""How long a machine without any sign of life is awaited, if it may have the only copy of a commit."""
_UNLOGGED_TABLES_S: Final = 10.0
"""How long any store is awaited after a clean shutdown, because a new timeline would empty the unlogged tables."""
_ALARM_AFTER_S: Final = 10.0
_ASK_AGAIN_S: Final = 2.0
_LOOK_S: Final = 0.1


def await_copies(view: View, survey: Survey) -> Decision | None:
    """Return the next step of the wait.  None: nothing is awaited, or a person has ended the wait."""
    if view.memory.new_timeline is not None:
        return None
    unanswered = list_unanswered(view, survey)
    alive = [name for name in unanswered if _is_machine_alive(view, survey, name)]
    if alive:
        refreshed_view = replace(view, memory=replace(view.memory, sign_of_life_s=view.now_s))
        return _wait(refreshed_view, survey, alive, advice=_describe_way_out(view))
    if unanswered:
        advice = (
            f"Start {' and '.join(unanswered)} if you can. "
            f"Otherwise {view.me.name} goes on by itself within {SILENT_MACHINE_S:g} s"
        )
        return _wait(view, survey, unanswered, advice=advice)
    # A node that has more WAL gets the lead as soon as it can take it.
    longer = [node.name for node in survey.nodes if survey.exceeds_stores(node)]
    if longer:
        return _wait(view, survey, longer, advice=_describe_way_out(view))
    if _can_keep_unlogged_tables(view, survey):
        why = f"waiting for {' and '.join(survey.unknown)}, because a new timeline would empty the unlogged tables"
        return make_decision(view, "leading: await copies", why, *_repeat_survey(view, survey), wake_s=_LOOK_S)
    return None


def list_unanswered(view: View, survey: Survey) -> list[str]:
    """Return the machines whose answer is still awaited."""
    if view.memory.new_timeline is not None or is_every_commit_found(view, survey):
        return []
    awaited = []
    for member in survey.silent_nodes:
        is_worth_waiting = _is_in_time(view, member.name) and _may_have_only_copy(view, survey, member)
        if is_worth_waiting or _is_machine_alive(view, survey, member.name):
            awaited.append(member.name)
    witness = _find_unanswered_witness(view, survey)
    if witness is not None and (_is_in_time(view, witness) or _is_machine_alive(view, survey, witness)):
        awaited.append(witness)
    return awaited


def _is_in_time(view: View, name: str) -> bool:
    """Whether that machine has been silent for less than 60 s, also if it had answered before."""
    able_to_answer = (seen for seen in view.store.members if seen.member.reports_wal_end)
    published_s = [seen.changed_s for seen in able_to_answer if seen.member.name == name]
    heard_s = max(view.memory.sign_of_life_s, view.store.answers_since_s, *published_s)
    return view.now_s - heard_s < SILENT_MACHINE_S


def _find_unanswered_witness(view: View, survey: Survey) -> str | None:
    name = view.policy.wal_witness
    member = None if name is None else view.store.find_member(name)
    is_silent = any(copy.name == WITNESS_COPY for copy in survey.silent_stores)
    return name if member is not None and member.knows_witness_wal and is_silent else None


def _may_have_only_copy(view: View, survey: Survey, member: MemberRecord) -> bool:
    """Whether a commit that this node's disk has lost would be on that silent node alone."""
    if member.name in cluster_state_of(view).sync or has_lost_wal(view, survey):
        return True
    if may_have_been_primary(view, survey) or member.name != cluster_state_of(view).previous:
        return False
    return not _has_third_copy_outlasted(view, survey, member)


def _has_third_copy_outlasted(view: View, survey: Survey, primary: MemberRecord) -> bool:
    """Whether a third copy has got more from the silent primary than this standby, and all that it has reported.

    That copy would have the commits that this standby's disk has lost.  A storage does not count, because it lags.
    """
    if find_job_result(view, JobKind.COMPLETE) is not None:
        # The wait has ended before, and this node has taken that WAL since.
        return True
    last_report = build_node_copy(primary.name, primary.history or survey.own.history, primary.position)
    witness = (copy for copy in survey.stores if copy.name == WITNESS_COPY)
    longer = [copy for copy in (*survey.nodes, *witness) if list_lacking(survey.own, (copy,))]
    return any(not list_lacking(copy, (last_report,)) for copy in longer)


def _is_machine_alive(view: View, survey: Survey, name: str) -> bool:
    """Whether its agent or its etcd member runs.  A database node of an older release may never answer."""
    member = view.store.find_member(name)
    if member is None or (member.kind is NodeKind.DATABASE and not member.reports_wal_end):
        return False
    return is_member_fresh(view, name) or name in survey.live_machines


def _can_keep_unlogged_tables(view: View, survey: Survey) -> bool:
    """Whether only a late store keeps a primary that was shut down cleanly from going on with its timeline."""
    only_stores_are_late = 0 < len(survey.silent_stores) == len(survey.unknown) and not survey.lacking
    return was_shut_down_cleanly(view) and only_stores_are_late and _measure_wait(view) < _UNLOGGED_TABLES_S


def _wait(view: View, survey: Survey, awaited: list[str], *, advice: str) -> Decision | None:
    """Repeat the survey, and answer a person who wants to go on without the awaited copies."""
    why = f"waiting for {' and '.join(awaited)}, which may have commits that this node lacks"
    finding = LeaderLacksWal.with_code(f"{view.me.name} is {why}")
    problem = f"{finding}. {advice}"
    request = request_for_this_node(view, RequestKind.FAILOVER)
    if request is not None and not request.trust_backups:
        has_seen_loss = request.preview is None or request.preview.covers_silence(set(survey.unknown))
        if is_loss_accepted(view) and has_seen_loss:
            return None
        preview = LossPreview(int(survey.own.end), survey.unknown)
        answer = f"{view.me.name} was not promoted. {finding}. {_describe_way_out(view)}"
        refusal = FinishRequest(request, False, answer, preview=preview)
        return make_decision(view, "leading: await copies", why, refusal, problem=problem, wake_s=SOON_S)
    reported = problem if _measure_wait(view) >= _ALARM_AFTER_S else None
    return make_decision(
        view, "leading: await copies", why, *_repeat_survey(view, survey), problem=reported, wake_s=_LOOK_S
    )


def _describe_way_out(view: View) -> str:
    command = f"flightmode failover --to {view.me.name} --accept-data-loss --drop-commits"
    return f"To go on without those commits, type `{command}`"


def _repeat_survey(view: View, survey: Survey) -> tuple[ListCopies, ...]:
    return (build_survey_action(view),) if view.now_s - survey.ended_s >= _ASK_AGAIN_S else ()


def _measure_wait(view: View) -> float:
    return view.now_s - (view.memory.comparing_since_s or view.now_s)
