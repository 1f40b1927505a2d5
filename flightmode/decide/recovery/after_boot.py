"""The steps of a leader before its first primary since a boot (S15).  `__init__.py` has the overview."""

from dataclasses import replace

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.damaged_data import is_failure_caused_by_data
from flightmode.decide.next_timeline import list_skips_for, timeline_for_claim, timelines_to_skip
from flightmode.decide.primary_permission import build_swap, cluster_state_of
from flightmode.decide.recovery.add_wal import add_lacking_wal, find_last_problem, is_loss_accepted
from flightmode.decide.recovery.await_copies import await_copies, list_unanswered
from flightmode.decide.recovery.forced_failover import extend_request
from flightmode.decide.recovery.foreign_storages import ask_about_storages, find_trust_request
from flightmode.decide.recovery.survey import (
    Survey,
    build_survey_action,
    describe_lack,
    find_job_result,
    has_lost_wal,
    is_every_commit_found,
    list_lacking,
    may_have_been_primary,
    read_survey,
)
from flightmode.decide.successor import can_take_over
from flightmode.model.cluster.action import FinishRequest, StartPostgres
from flightmode.model.cluster.cluster_state import CommitMode
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import NO_FENCE
from flightmode.model.cluster.old_sentences import LONGEST
from flightmode.model.cluster.term_cause import TermCause, TermKind
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.major_upgrade import HOLDING
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from flightmode.model.wal.longest_history import Copy, find_longest_history, find_newest_history


def hold_for_longest_history(view: View) -> Decision | None:
    """Return the next step before a start as primary, or a promotion.  None: go ahead."""
    if not _must_compare(view):
        return None
    if view.job is not None:
        trust = find_trust_request(view)
        extension = () if trust is None else extend_request(view, trust)
        why = f"waiting for the job: {view.job.kind}"
        return make_decision(view, "leading: job", why, *extension, problem=find_last_problem(view))
    survey = read_survey(view)
    if survey is None:
        return _begin_survey(view)
    return (
        ask_about_storages(view, survey.own, survey.storages.doubted)
        or _give_term_to_longest(view, survey)
        or await_copies(view, survey)
        or _reserve_timeline(view, survey)
        or add_lacking_wal(view, survey)
    )


def add_new_timeline(view: View, start: StartPostgres) -> StartPostgres:
    """Make a start as primary begin the timeline that this leader has reserved, unless it has begun already."""
    timeline = view.memory.new_timeline
    data = view.server.data
    if timeline is None or not view.memory.is_wal_unproven or data is None or data.timeline >= timeline:
        return start
    return replace(start, begins_timeline=True, skipped=timelines_to_skip(view, timeline))


def give_term_if_start_fails(view: View) -> Decision | None:
    """If PostgreSQL fails to start, give the lead to the former synchronous standby, if it still has every commit."""
    memory = view.memory
    has_failed = memory.is_wal_unproven and memory.starting_since_s is not None and not memory.promote_asked
    standby = next((name for name in memory.was_promotable if can_take_over(view, name)), None)
    if not has_failed or standby is None or cluster_state_of(view).pause is not None:
        return None
    if _may_have_forgotten(view, standby):
        return None
    cause = f"PostgreSQL on {view.me.name} does not start"
    return _give_term(view, standby, cause, may_drop_commits=True, needs_copy=True)


def _may_have_forgotten(view: View, standby: str) -> bool:
    """Whether that standby has booted too, and lacks WAL of this node, whose own disk seems sound."""
    member = view.store.find_member(standby)
    failure = view.server.failure
    if (member and member.wal_proven_in_boot) or (failure and is_failure_caused_by_data(failure)):
        return False
    survey = read_survey(view)
    return survey is None or all(node.name != standby or list_lacking(node, (survey.own,)) for node in survey.nodes)


def _must_compare(view: View) -> bool:
    state = cluster_state_of(view)
    if state.upgrade is not None and state.upgrade.phase in HOLDING:
        return False
    # No WAL may be added once a promotion was requested, also by an earlier agent process.
    if view.memory.promote_asked or (view.fence.running and view.fence.role is PostgresRole.PRIMARY):
        return False
    has_just_completed = state.term_cause.kind == TermKind.FORCED and view.store.saw_term_begin
    return view.memory.is_wal_unproven and not has_just_completed


def _begin_survey(view: View) -> Decision:
    state = cluster_state_of(view)
    # A leader that has given this term away has spent the wait for the silent machines already.
    has_been_given = state.term_cause.kind == TermKind.LONGEST_HISTORY and view.store.saw_term_begin
    memory = replace(
        view.memory,
        comparing_since_s=view.now_s,
        sign_of_life_s=0.0 if has_been_given else view.now_s,
        survey_id=state.renewal + 1,
        timeline_reserved_at_survey=state.timeline,
    )
    why = "checking that no copy has more WAL than this node"
    return make_decision(view, "leading: compare", why, build_survey_action(view), memory=memory)


def _give_term_to_longest(view: View, survey: Survey) -> Decision | None:
    """Give the lead to the database node that has the most of the newest history, once all have answered."""
    own = survey.own
    if list_unanswered(view, survey) or cluster_state_of(view).pause is not None:
        return None
    able = [node for node in survey.nodes if _may_lead(view, survey, node)]
    history = find_newest_history([own, *survey.nodes, *survey.stores])
    # The first one wins among equal copies.
    longest = find_longest_history([own, *able, *survey.nodes], history).base_copy
    if longest is None or longest not in (node.name for node in able):
        return None
    cause = f"the WAL of {own.name} ends at {own.end}"
    may_drop_commits = _may_lack_commits(view, survey)
    # An old primary that is behind may have pages that are newer than its WAL, which pg_rewind can't repair.
    needs_copy = may_have_been_primary(view, survey)
    return _give_term(view, longest, cause, may_drop_commits=may_drop_commits, needs_copy=needs_copy)


def _may_lead(view: View, survey: Survey, node: Copy) -> bool:
    # If this node's end is only a lower bound, an asynchronous standby may wrongly appear to be ahead.
    if not survey.is_own_end_exact and node.name not in cluster_state_of(view).sync:
        return False
    if can_take_over(view, node.name):
        return True
    # A stopped node may fail to start.  So it leads only if no store has its WAL, or a fetch was already tried.
    member = view.store.find_member(node.name)
    if member is None or member.run is not PostgresRunState.STOPPED or member.fence_level == NO_FENCE:
        return False
    fetch_result = find_job_result(view, JobKind.COMPLETE)
    is_needed = survey.exceeds_stores(node) or fetch_result is not None
    return is_needed and member.job is None and member.problem is None


def _give_term(view: View, target: str, cause: str, *, may_drop_commits: bool, needs_copy: bool) -> Decision:
    state = cluster_state_of(view)
    timeline = timeline_for_claim(view, forced=may_drop_commits)
    passed_over = {*state.passed_over, view.me.name} if needs_copy else state.passed_over
    given = replace(
        state,
        term=state.term + 1,
        leader=target,
        previous=view.me.name,
        mode=CommitMode.SOLO,
        sync=(),
        given=False,
        reason=f"{cause}, and {target}{LONGEST}",
        cause=TermCause(state.term + 1, TermKind.LONGEST_HISTORY),
        since_wall_s=view.wall_s,
        passed_over=tuple(sorted(passed_over)),
        timeline=timeline,
        skips=list_skips_for(view, timeline, is_start=True),
    )
    swap = replace(build_swap(view, "switch over", given), history=given.build_leader_change(None))
    why = f"{given.reason}: giving it the lead"
    trust = find_trust_request(view)
    refusal = () if trust is None else (FinishRequest(trust, False, f"{why}. If it asks too, use --to {target}"),)
    return make_decision(view, "leading: give to longest", why, *refusal, swap, wake_s=SOON_S)


def _reserve_timeline(view: View, survey: Survey) -> Decision | None:
    """Record the number of the new timeline in etcd, if one is needed and not reserved yet.

    The swap records mode solo too, because a standby's claim would take the same number (B3).  It also
    clears `previous`, so that no failed promotion hands the lead back to a node without this term's commits.
    """
    state = cluster_state_of(view)
    why = _find_reason_for_timeline(view, survey)
    must_skip_number = _may_lack_commits(view, survey) or is_loss_accepted(view)
    if why is None or not _needs_reservation(view, survey, must_skip_number=must_skip_number):
        return None
    timeline = timeline_for_claim(view, forced=must_skip_number)
    if survey.storages.highest_timeline > survey.own.history.timeline:
        # Skip a number above the stores' timelines too.
        timeline = max(timeline, survey.storages.highest_timeline + 2)
    reserved = replace(
        state,
        mode=CommitMode.SOLO,
        sync=(),
        previous=None,
        given=False,
        timeline=timeline,
        skips=list_skips_for(view, timeline, is_start=True),
    )
    swap = build_swap(view, "reserve timeline", reserved)
    memory = replace(view.memory, new_timeline=timeline, was_promotable=state.sync)
    why = f"{why}: taking timeline {timeline}"
    return make_decision(view, "leading: new timeline", why, swap, memory=memory, wake_s=SOON_S)


def _may_lack_commits(view: View, survey: Survey) -> bool:
    """Whether a copy that has not answered may have acknowledged commits beyond this node's WAL."""
    # An earlier agent process may have seen evidence that its own record has replaced since.
    is_suspect = not view.store.saw_term_begin or may_have_been_primary(view, survey) or has_lost_wal(view, survey)
    return is_suspect and not is_every_commit_found(view, survey)


def _needs_reservation(view: View, survey: Survey, *, must_skip_number: bool) -> bool:
    if view.memory.new_timeline is None:
        # A standby that has claimed the lead already has the next number.
        return may_have_been_primary(view, survey) or must_skip_number or bool(survey.storages.doubted)
    # The next number is reserved, but a person has accepted a loss since.
    return is_loss_accepted(view) and cluster_state_of(view).timeline == survey.own.history.timeline + 1


def _find_reason_for_timeline(view: View, survey: Survey) -> str | None:
    """Say why a copy may have other WAL after this node's end.  None: the old timeline may go on."""
    if survey.lacking:
        return describe_lack(survey.lacking)
    if survey.unknown:
        return f"the WAL of {' and '.join(survey.unknown)} is unknown"
    if has_lost_wal(view, survey):
        return "this node's disk has lost WAL"
    is_claimant = view.server.run is PostgresRunState.STANDBY and cluster_state_of(view).previous is not None
    if is_claimant and not view.store.saw_term_begin:
        return "an earlier agent process may have begun the reserved timeline"
    has_unused_skip = cluster_state_of(view).timeline > survey.own.history.timeline + 1
    if has_unused_skip and view.server.run is PostgresRunState.STOPPED:
        # Otherwise the next ordinary failover would take that number, and seem to drop commits.
        return "an earlier start has reserved a timeline that this node lacks"
    return None
