"""Handles people's requests, other than a change of leader."""

from dataclasses import replace

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.primary_permission import (
    build_renewal,
    build_swap,
    cluster_state_of,
    fence_actions,
    is_solo_confirmed,
    permission_deadline_s,
)
from flightmode.decide.successor import find_successor
from flightmode.model.cluster.action import ApplySettings, Checkpoint, FinishRequest, Sending, StopPostgres
from flightmode.model.cluster.cluster_state import ClusterPause, ClusterRequest, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.latency_timing_rules import FARTHEST_S, NEAR_S, longest_round_trip_s, packet_loss_delay_s
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import PostgresRunState

# A pause ends only if the leader then has this much permission left. Otherwise it renews first.
_LEFT_S = 1.0
# A planned stop lets an open transaction make this many more round trips.
_STATEMENTS = 10


def request_for_this_node(view: View, kind: RequestKind) -> ClusterRequest | None:
    """Return the request of this kind that names this node or no node, even if it has expired."""
    for request in view.store.requests:
        if request.kind is kind and request.node in (None, view.me.name):
            return request
    return None


def find_request(view: View, kind: RequestKind) -> ClusterRequest | None:
    """The request of that kind, whichever node it names."""
    return next((r for r in view.store.requests if r.kind is kind), None)


def build_planned_stop(view: View, sending: Sending | None = None) -> StopPostgres:
    """Build a fast shutdown (S5). A primary first gives running transactions a moment to finish.

    That moment grows with the distance to the other nodes. The application is as far from one of
    them, so each of its statements takes a round trip.
    """
    policy = view.policy
    stop = StopPostgres(view.memory.term, True, policy.stop_patience_s, 0.0, sending)
    if view.server.run is not PostgresRunState.PRIMARY:
        return stop
    round_trip_s = min(longest_round_trip_s(view.listening.round_trips), FARTHEST_S)
    if round_trip_s < NEAR_S:
        return replace(stop, settle_s=policy.settle_s)
    on_the_way_s = packet_loss_delay_s(round_trip_s) + round_trip_s
    # The wait counts towards the time that a switchover has.
    most_s = max(policy.settle_s, policy.switchover_patience_s / 2 - on_the_way_s)
    settle_s = min(policy.settle_s + _STATEMENTS * round_trip_s, most_s)
    return replace(stop, settle_s=settle_s, on_the_way_s=on_the_way_s)


def handle_leader_requests(view: View) -> Decision | None:
    """Handle the requests that only the leader ends: expired or refused ones, pause and resume.

    A pause is recorded in the state, so that a claim cannot overlook it (I7).
    """
    return _end_expired_request(view) or _handle_pause(view) or _handle_resume(view) or _refuse_invalid_request(view)


def _refuse_invalid_request(view: View) -> Decision | None:
    """End a request that does not apply to this leader.

    These are a forced failover while the primary runs, a reinit of the leader, and a restart that
    was meant for a standby.
    """
    forced = find_request(view, RequestKind.FAILOVER)
    if forced is not None and view.server.run is PostgresRunState.PRIMARY:
        ours = forced.node == view.me.name
        why = f"{view.me.name} leads and serves" + ("" if ours else "; use `flightmode switchover`")
        answer = view.memory.storage_answer
        if forced.trust_backups and not (answer is not None and answer.trust_backups):
            ours, why = False, f"{view.me.name} serves, but may lack the commits of the backups. Check your newest rows"
        finish = FinishRequest(forced, ours, why)
        return make_decision(view, "request: refused", why, finish, wake_s=SOON_S)
    reinit = request_for_this_node(view, RequestKind.REINIT)
    if reinit is not None and reinit.node == view.me.name:
        why = f"{view.me.name} leads; use `flightmode switchover` first"
        finish = FinishRequest(reinit, False, why)
        return make_decision(view, "request: refused", why, finish, wake_s=SOON_S)
    restart = request_for_this_node(view, RequestKind.RESTART)
    begun = restart is None or restart.id == view.memory.task or view.server.run is not PostgresRunState.PRIMARY
    if restart is not None and restart.standby_only and not begun:
        why = f"{view.me.name} is now the leader: the restart was meant for a standby only"
        finish = FinishRequest(restart, False, why)
        return make_decision(view, "request: refused", why, finish, wake_s=SOON_S)
    return None


def _end_expired_request(view: View) -> Decision | None:
    for request in view.store.requests:
        if request.id != view.memory.task and request.expires_wall_s < view.wall_s:
            why = f"the {request.kind} requested by {request.asked_by} has expired"
            finish = FinishRequest(request, False, "expired before it could be carried out")
            return make_decision(view, "leading: expired request", why, finish, wake_s=SOON_S)
    return None


def _handle_pause(view: View) -> Decision | None:
    request = find_request(view, RequestKind.PAUSE)
    if request is None:
        return None
    if request.until_wall_s is None or request.until_wall_s <= view.wall_s:
        finish = FinishRequest(request, False, "the end of the pause is not in the future")
        return make_decision(view, "leading: pause", "the requested pause has no future end", finish)
    if view.server.run not in (PostgresRunState.PRIMARY, PostgresRunState.SILENT) and find_successor(view) is not None:
        # Get a primary running first: a standby could take over, and the pause would prevent that.
        return None
    pause = ClusterPause(request.until_wall_s, request.asked_by)
    finish = FinishRequest(request, True, "no failover and no fencing until the pause ends")
    if cluster_state_of(view).pause == pause:
        return make_decision(view, "leading: pause", "the pause is recorded", finish, wake_s=SOON_S)
    why, before = f"{request.asked_by} asked for a pause", cluster_state_of(view).pause
    if before is not None and pause.until_wall_s < before.until_wall_s:
        # End the longer pause first, so that the fence drops its longer deadline (I8).
        return None if _may_fence_keep_deadline(view) else _end_pause(view, why)
    paused = build_swap(view, "pause", replace(cluster_state_of(view), pause=pause))
    # Give the fence the pause's deadline at once: etcd may be gone by the next iteration.
    then = replace(view, store=replace(view.store, state=paused.state))
    told = (*fence_actions(view), paused, *fence_actions(then))
    return make_decision(view, "leading: pause", why, *told, wake_s=SOON_S)


def _handle_resume(view: View) -> Decision | None:
    request, pause = find_request(view, RequestKind.RESUME), cluster_state_of(view).pause
    if pause is None:
        if request is None:
            return None
        finish = FinishRequest(request, True, "the cluster is no longer paused")
        return make_decision(view, "leading: resume", "the cluster is not paused", finish, wake_s=SOON_S)
    if request is None and view.wall_s < pause.until_wall_s:
        return None
    if request is not None and view.wall_s < pause.until_wall_s and _may_fence_keep_deadline(view):
        return None
    why = "the pause is over" if request is None else f"{request.asked_by} ended the pause"
    return _end_pause(view, why)


def _may_fence_keep_deadline(view: View) -> bool:
    """Whether an unreachable fence may still use the pause's end as its deadline (I8)."""
    down = view.server.run in (PostgresRunState.DYING, PostgresRunState.STOPPED, PostgresRunState.ABSENT)
    return not view.fence.reachable and not down and not is_solo_confirmed(view)


def _end_pause(view: View, why: str) -> Decision:
    """End the pause: shorten the fence's deadline BEFORE the swap (I8).

    After the swap other nodes may claim, and this agent may die before it can tell the fence.
    """
    without = replace(cluster_state_of(view), pause=None)
    after = replace(view, store=replace(view.store, state=without))
    end_s = permission_deadline_s(after)
    if not is_solo_confirmed(view) and (end_s is None or end_s - view.now_s < _LEFT_S):
        return make_decision(view, "leading: resume", f"{why}; renewing first", build_renewal(view), wake_s=SOON_S)
    actions = (*fence_actions(after), build_swap(view, "resume", without))
    return make_decision(view, "leading: resume", why, *actions, wake_s=SOON_S)


def handle_reload_or_restart(view: View) -> Decision | None:
    """Handle a request to reload or restart this node's running PostgreSQL."""
    return _handle_reload(view) or _handle_restart(view)


def _handle_reload(view: View) -> Decision | None:
    """Handle a reload request. It succeeds only if PostgreSQL accepts the settings."""
    request, restart = (
        request_for_this_node(view, RequestKind.RELOAD),
        request_for_this_node(view, RequestKind.RESTART),
    )
    restarts = restart is not None and restart.id == view.memory.task
    if request is None or request.node is None or restarts or view.job is not None:
        return None
    result = view.job_result(JobKind.SETTINGS)
    begun = view.memory.task == request.id
    if not begun or result is None or result.ended_s < view.memory.task_since_s:
        memory = replace(view.memory, task=request.id, task_stage="settings", task_since_s=view.now_s)
        why, apply = "rewriting the settings", ApplySettings(view.memory.term)
        return make_decision(view, "request: reload", why, apply, memory=memory, wake_s=SOON_S)
    memory = replace(view.memory, task=None, task_stage="")
    why = result.error or "settings rewritten and reloaded"
    finish = FinishRequest(request, result.error is None, why)
    return make_decision(view, "request: reloaded", why, finish, memory=memory)


def _handle_restart(view: View) -> Decision | None:
    request = request_for_this_node(view, RequestKind.RESTART)
    if request is None or request.node is None:
        return None
    if view.job is not None and view.job.kind == JobKind.SETTINGS:
        # Only one job can run at a time, so wait until the settings job ends.
        return None
    if view.memory.task != request.id:
        return _begin_restart(view, request)
    if view.memory.task_stage == "checkpoint":
        result = view.job_result(JobKind.CHECKPOINT)
        ended = result is not None and result.ended_s >= view.memory.task_since_s
        return _stop_for_restart(view, request) if ended and view.job is None else None
    if view.memory.task_stage == "stop" and view.job is None and _is_postgres_back_up(view):
        memory = replace(view.memory, task=None, task_stage="")
        result = view.job_result(JobKind.STOP)
        failed = None if result is None else result.error
        finish = FinishRequest(request, failed is None, failed or "PostgreSQL was restarted")
        why = failed or "PostgreSQL is up again after the requested restart"
        return make_decision(view, "request: restarted", why, finish, memory=memory)
    return None


def _begin_restart(view: View, request: ClusterRequest) -> Decision | None:
    """Begin a restart. A primary first writes a checkpoint, to keep its downtime short."""
    if view.server.run is not PostgresRunState.PRIMARY:
        return _stop_for_restart(view, request)
    if view.job is not None:
        return None
    memory = replace(view.memory, task=request.id, task_stage="checkpoint", task_since_s=view.now_s)
    why = f"{request.asked_by} asked to restart PostgreSQL here: writing a checkpoint first"
    checkpoint = Checkpoint(view.memory.term)
    return make_decision(view, "request: checkpoint", why, checkpoint, memory=memory, wake_s=SOON_S)


def _stop_for_restart(view: View, request: ClusterRequest) -> Decision:
    memory = replace(view.memory, task=request.id, task_stage="stop", task_since_s=view.now_s)
    why = f"{request.asked_by} asked to restart PostgreSQL here"
    return make_decision(view, "request: restart", why, build_planned_stop(view), memory=memory, wake_s=SOON_S)


def _is_postgres_back_up(view: View) -> bool:
    """Whether PostgreSQL answers again after the stop of this restart."""
    return view.server.run in (PostgresRunState.PRIMARY, PostgresRunState.STANDBY) and _has_stop_ended(view)


def _has_stop_ended(view: View) -> bool:
    """Whether the stop has ended. A start counts too: an earlier agent may have done the stop."""
    results = (view.job_result(kind) for kind in (JobKind.STOP, JobKind.START))
    return any(each is not None and each.ended_s >= view.memory.task_since_s for each in results)
