"""Decides for a database node that is not the leader: it is a standby, or must become one."""

from dataclasses import replace

from flightmode.decide.builders import SOON_S, early_exit_error, make_decision, recent_job_error
from flightmode.decide.damaged_data import (
    needs_new_copy,
    note_new_copy,
    report_damage,
    stop_endless_recovery,
    stop_standby_without_commits,
)
from flightmode.decide.election import await_forced_completion, decide_election, forced_claim_reason, is_paused
from flightmode.decide.major_upgrade.follower import decide_follower_upgrade
from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.needs_wal_from_backup import has_refill_failed, lacks_only_wal
from flightmode.decide.only_copy import may_have_only_copy, report_marked_data
from flightmode.decide.operator_requests import build_planned_stop, handle_reload_or_restart, request_for_this_node
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.decide.refused_logins import stop_damaged_standby
from flightmode.decide.rejoin_backoff import await_next_attempt
from flightmode.decide.standby_wakeup import delay_until_claim_s
from flightmode.decide.switchover import take_back_term
from flightmode.decide.unusable_data import is_pre_upgrade_data, unusable_data_reason
from flightmode.errors import LeaderNotInConfig, LeaderUnready, PausedPrimary, PostgresSilent, SourceNotReady
from flightmode.model.cluster.action import (
    Clone,
    FencePostgres,
    FinishRequest,
    Follow,
    KillRemnants,
    Refill,
    Rewind,
    StartPostgres,
    StopPostgres,
)
from flightmode.model.cluster.cluster_state import ClusterRequest, CommitMode, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import DataDirectory, PostgresRole, PostgresRunState
from flightmode.model.wal.timeline import TimelineHistory

# A standby that should stream but has not for this long is reported as a problem.
_ASTRAY_S = 30.0
# A standby that has just started usually streams within this time.
_CONNECTS_S = 1.0


def decide_as_follower(view: View) -> Decision:
    """Decide for a database node that is not the leader."""
    if _is_running_as_primary(view):
        return _step_down(view)
    if view.server.is_marked_ahead:
        return _hold_marked_data(view)
    if (step := decide_follower_upgrade(view) or await_forced_completion(view)) is not None:
        return step
    if view.store.in_doubt is not None and view.server.run is PostgresRunState.STANDBY:
        return decide_election(view) or _await_claim_outcome(view)
    if not is_paused(view) and (stop := stop_standby_without_commits(view)) is not None:
        return stop
    leader = _ready_leader_record(view)
    damaged = stop_damaged_standby(view, leader) or stop_endless_recovery(view, leader)
    match view.server.run:
        case PostgresRunState.STANDBY:
            return decide_election(view) or _handle_request(view) or damaged or _decide_as_standby(view)
        case PostgresRunState.DYING if not view.fence.reachable:
            # This is normal at boot: the fence comes up after the agent's first iteration.
            why = "the fence does not answer yet, and without it PostgreSQL can't be started"
            return make_decision(view, "following: no fence", why, wake_s=0.1)
        case PostgresRunState.DYING:
            kill = KillRemnants(cluster_state_of(view).term)
            why = "the postmaster is gone, but some of its child processes remain: killing them"
            return make_decision(view, "following: remnants", why, kill, wake_s=SOON_S)
        case PostgresRunState.STARTING | PostgresRunState.SILENT | PostgresRunState.PRIMARY:
            return _handle_reinit(view) or _stop_if_wal_is_gone(view) or damaged or _handle_unresponsive(view)
        case PostgresRunState.STOPPED | PostgresRunState.ABSENT:
            return report_damage(view, _recover_stopped_node(view))


def _hold_marked_data(view: View) -> Decision:
    """Leave data that an older release has marked as ahead of the primary, until `reinit` replaces it."""
    if view.job is None and view.server.run is PostgresRunState.STOPPED and _is_reinit_pending(view):
        return _clone_from_leader(view, _ready_leader_record(view))
    return _handle_reinit(view) or report_marked_data(view)


def _await_claim_outcome(view: View) -> Decision:
    why = "the outcome of this node's claim is unknown: doing nothing until it is known"
    return make_decision(view, "following: settle", why, wake_s=0.05)


def _stop_if_wal_is_gone(view: View) -> Decision | None:
    """Stop PostgreSQL if its recovery waits for WAL that is gone: it would never come up."""
    source = None if is_paused(view) else _ready_leader_record(view)
    starts = view.server.run is PostgresRunState.STARTING and view.job is None
    if source is None or not starts or not _is_slot_lost(view, source):
        return None
    why = f"{source.name} no longer has the WAL that this node needs to recover: stopping PostgreSQL"
    return _stop_postgres(view, "following: slot lost", why)


def _handle_unresponsive(view: View) -> Decision:
    if view.server.run is PostgresRunState.STARTING:
        return make_decision(view, "following: starting", "waiting for PostgreSQL to come up", wake_s=0.1)
    problem = PostgresSilent.with_code("PostgreSQL is running but does not answer")
    return make_decision(view, "following: silent", "PostgreSQL does not answer", problem=problem)


# ------------------------------------------------------------------ Postgres is primary


def _is_running_as_primary(view: View) -> bool:
    as_primary = view.fence.reachable and view.fence.running and view.fence.role is PostgresRole.PRIMARY
    return view.server.run is PostgresRunState.PRIMARY or as_primary


def _step_down(view: View) -> Decision:
    """Fence the local primary, because only the leader may run one (I1).

    A pause keeps the primary running, except after a forced failover. This primary may have been in
    mode solo, and then only this step stops it from acknowledging commits to its clients.
    """
    state = cluster_state_of(view)
    holds = state.pause is not None and view.wall_s < state.pause.until_wall_s
    if holds and view.me.name not in state.passed_over:
        problem = PausedPrimary.with_code(f"{state.leader} leads, but a primary keeps running here during the pause")
        return make_decision(view, "following: paused", "paused: nothing is fenced", problem=problem)
    why = f"{state.leader} leads term {state.term}: this node must not run a primary"
    return make_decision(view, "following: step down", why, FencePostgres(state.term, why), wake_s=SOON_S)


# ------------------------------------------------------------------ Postgres is a standby


def _decide_as_standby(view: View) -> Decision:
    state = cluster_state_of(view)
    leader = _ready_leader_record(view)
    if view.job is not None:
        return make_decision(view, "following: job", f"waiting for the job: {view.job.kind}")
    held = _report_unknown_leader(view)
    if held is not None:
        return held
    if leader is not None and _has_diverged(view, leader):
        if may_have_only_copy(view, leader):
            why = f"this standby may have commits that {leader.name} lacks: a new copy goes beside its data"
            return _stop_for_clone(view, "following: diverged", why)
        why = f"this standby has WAL that is not in {leader.name}'s history: it has to be rewound"
        return _stop_postgres(view, "following: diverged", why)
    # Don't stop during a pause: the standby would stay down, and now it at least serves reads.
    source = None if is_paused(view) else leader
    if source is not None and _is_slot_lost(view, source):
        why = f"{source.name} no longer has the WAL that this standby needs: stopping PostgreSQL"
        return _stop_postgres(view, "following: slot lost", why)
    if source is not None and _is_needed_wal_gone(view, source):
        why = f"{source.name} no longer has the WAL at this standby's position"
        return _stop_for_clone(view, "following: WAL gone", why)
    if source is not None and view.server.outgrown:
        why = f"{source.name} allows more connections than this standby: restarting PostgreSQL"
        return _stop_postgres(view, "following: outgrown", why)
    if view.server.following != state.leader and _was_passed_over(view):
        return _handle_passed_over(view, leader)
    if _may_have_claimed(view):
        why = f"an earlier agent may have claimed the lead: waiting for {state.leader} to renew"
        return make_decision(view, "following: unsettled", why, wake_s=0.1)
    if view.server.following != state.leader:
        follow = Follow(state.term, state.leader)
        why = f"{state.leader} leads term {state.term}: following it"
        return make_decision(view, "following: follow", why, follow, wake_s=0.1)
    return _check_streaming(view)


def _may_have_claimed(view: View) -> bool:
    """Whether an earlier agent process detached, and its claim may still arrive (S1).

    If this node followed again, it could confirm commits to the old leader while being the new
    leader (I3). The next renewal changes the revision that such a claim compares with.
    """
    promotable = view.me.name in cluster_state_of(view).sync
    return promotable and view.server.following is None and not view.store.saw_change


def _report_unknown_leader(view: View) -> Decision | None:
    """Report a leader that this node's flightmode.toml does not list as a database node.

    Nodes are reconfigured one at a time, so this node may not know the newest node yet.
    """
    leader = cluster_state_of(view).leader
    if leader in view.policy.database_nodes:
        return None
    why = f"{leader} leads, but is not a database node in this node's flightmode.toml"
    return make_decision(view, "following: stranger", why, problem=LeaderNotInConfig.with_code(why))


def _check_streaming(view: View) -> Decision:
    """Check that this standby streams. It already follows the right leader."""
    state, receiver = cluster_state_of(view), view.server.receiver
    wake_s = delay_until_claim_s(view)
    if receiver is not None and receiver.streaming:
        memory = view.memory
        if memory.astray_since_s is not None:
            memory = replace(memory, astray_since_s=None)
        role = "promotable" if view.me.name in state.sync else "not promotable yet"
        why = f"standby of {state.leader}, streaming, {role}"
        return make_decision(view, "following: stream", why, memory=memory, wake_s=wake_s)
    since_s = view.now_s if view.memory.astray_since_s is None else view.memory.astray_since_s
    memory = replace(view.memory, astray_since_s=since_s)
    away_s = view.now_s - since_s
    why = f"standby of {state.leader}, not streaming for {away_s:.0f} s"
    if away_s < _CONNECTS_S and view.me.name not in state.sync:
        # The leader learns from this node's record that it streams, and only then starts counting.
        wake_s = min(wake_s, 0.1)
    problem = None
    if away_s > _ASTRAY_S and _ready_leader_record(view) is not None:
        problem = LeaderUnready.with_code(f"{why} although the leader is up")
    return make_decision(view, "following: wait", why, memory=memory, wake_s=wake_s, problem=problem)


def _ready_leader_record(view: View) -> MemberRecord | None:
    """The leader's record, if it is fresh and says that its Postgres is this term's primary."""
    state = cluster_state_of(view)
    member = view.store.find_member(state.leader)
    if member is None or not is_member_fresh(view, state.leader):
        return None
    ready = member.run is PostgresRunState.PRIMARY and member.term == state.term and member.history is not None
    return member if ready else None


def _has_diverged(view: View, leader: MemberRecord) -> bool:
    mine, theirs = view.server.history, leader.history
    if mine is None or theirs is None:
        return False
    return _is_timeline_id_reused(mine, theirs) or not theirs.contains_position(mine.timeline, view.server.position)


def _is_timeline_id_reused(mine: TimelineHistory | None, theirs: TimelineHistory) -> bool:
    """Whether both timelines have one number but different ancestors, after separate promotions."""
    if mine is None or mine.timeline != theirs.timeline:
        return False
    return mine.ancestors != theirs.ancestors


def _was_passed_over(view: View) -> bool:
    """Whether a forced failover passed over this node, and it has not been cloned since (I2).

    The forced leader may start a timeline with the same number and at the same position as the
    previous leader did. Neither number nor history tells the two apart, and streaming would resume
    in the middle of the wrong timeline. Only timeline 1 can't have such a duplicate.
    """
    if view.me.name not in cluster_state_of(view).passed_over:
        return False
    clone, mine = view.job_result(JobKind.CLONE), view.server.history
    copied = clone is not None and clone.error is None and clone.term == cluster_state_of(view).term
    first = view.server.run is PostgresRunState.STANDBY and mine is not None and mine.timeline == 1
    return not copied and not first


def _handle_passed_over(view: View, leader: MemberRecord | None) -> Decision:
    why = f"{cluster_state_of(view).leader} leads after a forced failover, and this node may have diverged"
    if leader is None:
        return make_decision(view, "following: passed over", f"{why}: waiting for the leader", wake_s=0.1)
    return _stop_postgres(view, "following: passed over", f"{why}: it needs a new copy of the data")


def _is_slot_lost(view: View, leader: MemberRecord) -> bool:
    """Whether the leader has reported our slot as lost since our last clone or refill."""
    jobs = (view.job_result(JobKind.CLONE), view.job_result(JobKind.REFILL))
    made_s = [job.ended_s for job in jobs if job is not None and job.error is None]
    if made_s:
        seen = next(seen for seen in view.store.members if seen.member.name == leader.name)
        if seen.changed_s <= max(made_s):
            return False
    return any(slot.name == view.me.name and slot.wal_status == "lost" for slot in leader.slots)


def _is_needed_wal_gone(view: View, leader: MemberRecord) -> bool:
    """Whether the leader has already removed the WAL that this standby needs next.

    This happens if the slot was created too late: a clone was interrupted, or the leader changed. A
    standby first replays its own WAL. Only then is its position the one that it will ask for.
    """
    return view.server.starved and view.server.position < leader.oldest_wal


def _stop_postgres(view: View, rule: str, why: str) -> Decision:
    return make_decision(view, rule, why, build_planned_stop(view), wake_s=SOON_S)


def _stop_for_clone(view: View, rule: str, why: str) -> Decision:
    memory = replace(view.memory, task=None, task_stage="clone", task_since_s=view.now_s)
    return make_decision(view, rule, why, build_planned_stop(view), memory=memory, wake_s=SOON_S)


def _handle_request(view: View) -> Decision | None:
    return _handle_reinit(view) or handle_reload_or_restart(view)


def _handle_reinit(view: View) -> Decision | None:
    """Handle a reinit request while PostgreSQL runs. It ends when a new clone has succeeded.

    Without a primary to clone from, PostgreSQL keeps running: it may be needed (I9).
    """
    request = _find_reinit_request(view)
    if request is None:
        return None
    if view.memory.task != request.id or not _has_clone_succeeded(view):
        if _ready_leader_record(view) is None:
            return None
        return _begin_reinit(view, request, build_planned_stop(view))
    memory = replace(view.memory, task=None, task_stage="")
    finish = FinishRequest(request, True, "cloned again; the old data directory is kept if the disk has room for both")
    return make_decision(view, "request: reinit done", "cloned as asked", finish, memory=memory)


def _find_reinit_request(view: View) -> ClusterRequest | None:
    request = request_for_this_node(view, RequestKind.REINIT)
    mine = request is not None and request.node == view.me.name and view.job is None
    return request if mine else None


def _begin_reinit(view: View, request: ClusterRequest, *actions: StopPostgres) -> Decision:
    memory = replace(view.memory, task=request.id, task_stage="clone", task_since_s=view.now_s)
    why = f"{request.asked_by} asked to clone this node again"
    return make_decision(view, "request: reinit", why, *actions, memory=memory, wake_s=SOON_S)


def _is_reinit_pending(view: View) -> bool:
    """Whether a new copy was requested and has not been made yet."""
    return view.memory.task_stage == "clone" and not _has_clone_succeeded(view)


def _has_clone_succeeded(view: View) -> bool:
    result = view.job_result(JobKind.CLONE)
    return result is not None and result.error is None and result.ended_s >= view.memory.task_since_s


# ------------------------------------------------------------------ Postgres is down


def _recover_stopped_node(view: View) -> Decision:
    """Bring this node back as a standby: start, rewind or clone (S9)."""
    state, data, leader = cluster_state_of(view), view.server.data, _ready_leader_record(view)
    if view.job is not None:
        return make_decision(view, "rejoin: job", f"waiting for the job: {view.job.kind}")
    revived = _start_for_forced_failover(view)
    if revived is not None:
        return revived
    own_restart = view.memory.task is not None and view.memory.task_stage == "stop"
    if state.pause is not None and is_paused(view) and not own_restart:
        why = "paused: PostgreSQL stays down until `flightmode resume`"
        return make_decision(view, "rejoin: paused", why)
    stranger = _report_unknown_leader(view)
    if stranger is not None:
        return stranger
    request = _find_reinit_request(view)
    if request is not None and view.memory.task != request.id:
        return _begin_reinit(view, request)
    waiting = await_next_attempt(view, leader)
    if waiting is not None:
        return waiting
    is_given_up = view.server.run is PostgresRunState.ABSENT or (leader is not None and _is_reinit_pending(view))
    if is_given_up or _must_clone(view, data, leader):
        return _clone_from_leader(view, leader)
    if leader is not None and needs_new_copy(view):
        return note_new_copy(view, _clone_from_leader(view, leader))
    wrong = unusable_data_reason(view, data)
    if wrong is not None:
        return make_decision(view, "rejoin: unusable data", "not touching this data", problem=wrong)
    assert data is not None
    return take_back_term(view, data) or _rejoin_as_standby(view, data, leader)


def _start_for_forced_failover(view: View) -> Decision | None:
    """Start PostgreSQL for a forced failover: whatever its data is, it must run to be promoted.

    It starts as a standby without an upstream, so that the promotion begins a new timeline.
    """
    reason, data = forced_claim_reason(view), view.server.data
    if reason is None or view.server.run is PostgresRunState.ABSENT or unusable_data_reason(view, data) is not None:
        return None
    if recent_job_error(view, JobKind.START) or early_exit_error(view):
        return None
    start = StartPostgres(PostgresRole.STANDBY, cluster_state_of(view).term, None, None)
    why = f"{reason}: starting PostgreSQL, so that it can be promoted"
    return make_decision(view, "rejoin: forced", why, start, wake_s=0.1)


def _must_clone(view: View, data: DataDirectory | None, leader: MemberRecord | None) -> bool:
    """Whether the data is unusable: incomplete, or too old for the leader's WAL."""
    state = cluster_state_of(view)
    if data is None or data.system_identifier != state.system_identifier:
        return is_pre_upgrade_data(view, data)
    lacks_wal = leader is not None and _lacks_wal(view, leader)
    return data.unfinished is not None or _has_rewind_failed(view) or lacks_wal


def _lacks_wal(view: View, leader: MemberRecord) -> bool:
    return _is_slot_lost(view, leader) or has_refill_failed(view)


def _has_rewind_failed(view: View) -> bool:
    """Whether a rewind failed in this term, and the data has not been replaced since.

    A rewind that never began does not count: a leader with no free connection may have one later.
    """
    rewind, clone = view.job_result(JobKind.REWIND), view.job_result(JobKind.CLONE)
    if rewind is None or rewind.error is None or rewind.term != cluster_state_of(view).term:
        return False
    if rewind.error_code == SourceNotReady.code:
        return False
    return clone is None or clone.error is not None or clone.ended_s < rewind.ended_s


def _clone_from_leader(view: View, leader: MemberRecord | None) -> Decision:
    state = cluster_state_of(view)
    if leader is None:
        why = f"this node needs a copy of the data, but {state.leader} is not running as primary"
        return make_decision(view, "rejoin: wait", why)
    if _is_in_sync_set(view):
        return _await_sync_set_removal(view)
    if not any(slot.name == view.me.name for slot in leader.slots):
        why = f"waiting until {leader.name} has created the roles and the slot that a copy needs"
        return make_decision(view, "rejoin: wait", why, wake_s=0.2)
    of_use = not _is_reinit_pending(view) and not _has_rewind_failed(view)
    if of_use and _lacks_wal(view, leader) and lacks_only_wal(view, leader):
        why = f"{leader.name} no longer has the WAL that this node needs: fetching it from backups"
        return make_decision(view, "rejoin: refill", why, Refill(state.term, leader.name), wake_s=0.1)
    why = f"copying {leader.name}'s data; any old data directory is kept, unless it is outdated and in the way"
    if has_refill_failed(view):
        why = f"the WAL from the backups did not help: {why}"
    clone = Clone(state.term, leader.name, keeps_old=view.server.is_marked_ahead)
    return make_decision(view, "rejoin: clone", why, clone, wake_s=0.1)


def _is_in_sync_set(view: View) -> bool:
    state = cluster_state_of(view)
    return state.mode is CommitMode.SYNC and view.me.name in state.sync


def _await_sync_set_removal(view: View) -> Decision:
    """Wait until the leader removes this silent node from the sync set.

    A node must not be promotable during a clone or a rewind (I5).
    """
    why = f"waiting until {cluster_state_of(view).leader} has removed this node from the sync set"
    return make_decision(view, "rejoin: counted on", why, wake_s=0.1)


def _rejoin_as_standby(view: View, data: DataDirectory, leader: MemberRecord | None) -> Decision:
    state = cluster_state_of(view)
    fits = leader is not None and _is_on_leader_history(view, data, leader)
    if leader is not None and not fits and _cannot_rewind(view, data, leader):
        return _clone_from_leader(view, leader)
    if leader is not None and not fits and _is_in_sync_set(view):
        return _await_sync_set_removal(view)
    if leader is not None and not fits:
        why = f"this data directory diverged from {leader.name}'s history: rewinding it"
        return make_decision(view, "rejoin: rewind", why, Rewind(state.term, leader.name), wake_s=0.1)
    if leader is None and (data.was_primary or _was_passed_over(view)):
        what = "was a primary" if data.was_primary else "was passed over in a forced failover"
        why = f"this node {what}; waiting for {state.leader} to be primary, to compare histories"
        return make_decision(view, "rejoin: wait", why, wake_s=0.1)
    start = StartPostgres(PostgresRole.STANDBY, state.term, None, state.leader)
    why = f"starting PostgreSQL as a standby of {state.leader}"
    return make_decision(view, "rejoin: start", why, start, wake_s=0.1)


def _cannot_rewind(view: View, data: DataDirectory, leader: MemberRecord) -> bool:
    """Whether pg_rewind must not run, or would do nothing.

    It does nothing if both servers have the same timeline number (pg_rewind.c). Nor does a second
    run help if the first succeeded and the directory still does not fit.
    """
    assert leader.history is not None
    if view.me.name in cluster_state_of(view).passed_over:
        # Commits that it acknowledged alone may exist nowhere else, so keep its data (I10).
        return True
    rewind, clone = view.job_result(JobKind.REWIND), view.job_result(JobKind.CLONE)
    if may_have_only_copy(view, leader):
        return True
    if data.timeline == leader.history.timeline:
        return True
    if rewind is None or rewind.error is not None or rewind.term != cluster_state_of(view).term:
        return False
    return clone is None or clone.ended_s < rewind.ended_s


def _is_on_leader_history(view: View, data: DataDirectory, leader: MemberRecord) -> bool:
    """Whether the directory is an ancestor of the leader's history as it is.

    A primary that was not stopped cleanly may hold WAL beyond what its control file says,
    and one on the leader's own timeline cannot be told apart by positions.
    """
    assert leader.history is not None
    if _is_timeline_id_reused(view.server.history, leader.history) or _was_passed_over(view):
        return False
    if not data.was_primary:
        return leader.history.contains_position(data.timeline, data.position)
    # The position is where the shutdown checkpoint begins, so the history must go on beyond it.
    end = leader.history.timeline_end_lsn(data.timeline)
    return data.is_cleanly_shut_down and end is not None and data.position < end


__all__ = ["decide_as_follower"]
