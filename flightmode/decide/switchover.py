"""The leader's side of a planned change of leader (S7).

Checkpoint -> wait until the target has nearly caught up, while writes continue -> the proxies hold
clients, and running transactions end -> stop PostgreSQL cleanly -> verify that the target has
flushed the shutdown checkpoint -> swap the state to the target.

The target stays promotable throughout, so if the old leader dies midway, an ordinary failover
follows. If a step fails, PostgreSQL starts again on the old leader.
"""

from dataclasses import replace

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.operator_requests import build_planned_stop, find_request
from flightmode.decide.primary_permission import (
    build_swap,
    cluster_state_of,
    fence_actions,
    is_state_confirmed,
    leader_ttl_s,
    permission_deadline_s,
    state_unchanged_s,
)
from flightmode.decide.switchover_lag import describe_target_lag, measure_target_speed
from flightmode.decide.sync_set import is_standby_alive, next_sync_set_step
from flightmode.model.cluster.action import Checkpoint, FinishRequest, Sending, StartPostgres
from flightmode.model.cluster.cluster_state import FULL_DISK_ID, ClusterRequest, CommitMode, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import NO_FENCE
from flightmode.model.cluster.term_cause import TermCause, TermKind
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import DataDirectory, PostgresRole, PostgresRunState

# After this long, checkpoint again: the writes since the last checkpoint would slow down the stop.
_STALE_S = 15.0
# A standby's report that arrives this long after its connection ended reflects its final state.
_LAST_WORD_S = 0.3
# The delay while PostgreSQL stops. The end of that job wakes the loop, and each look before it only
# makes the postmaster fork a process that refuses the login.
_STOPS_S = 0.4


def advance_switchover(view: View) -> Decision | None:
    """Take the next step of a switchover while PostgreSQL still runs as primary."""
    request = find_request(view, RequestKind.SWITCHOVER)
    if request is None:
        return None
    memory = view.memory
    if request.node == view.me.name:
        finish = FinishRequest(request, True, f"{view.me.name} leads")
        return make_decision(view, "switchover: done", "this node already leads", finish, wake_s=SOON_S)
    if memory.task != request.id:
        refusal = _refusal_reason(view, request)
        if refusal is not None:
            finish = FinishRequest(request, False, refusal)
            return make_decision(view, "switchover: refused", refusal, finish, wake_s=SOON_S)
        return _begin_with_checkpoint(view, request)
    if memory.task_stage == "checkpoint":
        return _await_checkpoint(view, request)
    if memory.task_stage == "catch up":
        return _await_target_catch_up(view, request)
    return _await_stop_or_fail(view, request)


def _begin_with_checkpoint(view: View, request: ClusterRequest) -> Decision:
    memory = replace(view.memory, task=request.id, task_stage="checkpoint", task_since_s=view.now_s)
    why = "writing a checkpoint first, to keep the interruption short; writes continue"
    checkpoint = Checkpoint(cluster_state_of(view).term)
    return make_decision(view, "switchover: checkpoint", why, checkpoint, memory=memory, wake_s=SOON_S)


def _refusal_reason(view: View, request: ClusterRequest) -> str | None:
    """Why the switchover can't start; None: it can."""
    state = cluster_state_of(view)
    if state.pause is not None:
        return "the cluster is paused; run `flightmode resume` first"
    if state.mode is not CommitMode.SYNC:
        return "no standby holds every acknowledged commit now; `flightmode status` shows why"
    target = _target_node(view, request)
    if target not in state.sync:
        return f"{target} does not hold every acknowledged commit; only {state.sync[0]} does"
    if not is_standby_alive(view, target):
        return f"{target} does not answer on its replication connection"
    member = view.store.find_member(target)
    if member is None or member.run is not PostgresRunState.STANDBY:
        return f"{target} is not a running standby"
    if not is_member_fresh(view, target):
        return f"the agent of {target} is silent"
    if member.fence_level == NO_FENCE:
        return f"the fence of {target} does not answer"
    if member.disk_free < view.policy.disk_floor:
        return f"the disk of {target} is nearly full"
    return None


def _target_node(view: View, request: ClusterRequest) -> str:
    sync = cluster_state_of(view).sync
    return request.node or (sync[0] if sync else "")


def _await_checkpoint(view: View, request: ClusterRequest) -> Decision | None:
    result = view.job_result(JobKind.CHECKPOINT)
    if request.expires_wall_s < view.wall_s:
        return _refuse_switchover(view, request, "the checkpoint before the switchover did not finish in time")
    if view.job is not None or result is None or result.ended_s < view.memory.task_since_s:
        return None
    if result.error is not None:
        return _refuse_switchover(view, request, result.error)
    memory = replace(view.memory, task_stage="catch up", task_since_s=view.now_s, pace=None)
    return _await_target_catch_up(replace(view, memory=memory), request)


def _await_target_catch_up(view: View, request: ClusterRequest) -> Decision | None:
    """Wait until the target has nearly caught up, and then stop PostgreSQL.

    Writes continue meanwhile. Any lag that is left at the stop adds to the clients' wait.
    """
    refusal, target = _refusal_reason(view, request), _target_node(view, request)
    if refusal is not None:
        return _refuse_switchover(view, request, refusal)
    view = measure_target_speed(view, target)
    lacks = describe_target_lag(view, target)
    if lacks is None:
        stale = view.now_s - view.memory.task_since_s > _STALE_S
        return _begin_with_checkpoint(view, request) if stale else _stop_primary(view, request, target)
    if request.expires_wall_s < view.wall_s:
        return _refuse_switchover(view, request, f"{lacks}, and did not catch up in time; writes continued")
    if next_sync_set_step(view) is not None:
        return None
    why = f"{lacks}: waiting until it has nearly caught up; writes continue"
    return make_decision(view, "switchover: catch up", why, memory=view.memory, wake_s=SOON_S)


def _stop_primary(view: View, request: ClusterRequest, target: str) -> Decision:
    memory = replace(view.memory, task_stage="stop", task_since_s=view.now_s, pace=None)
    why = f"stopping PostgreSQL so that {target} can take over"
    row = view.server.find_replica(target)
    most_s = view.policy.switchover_patience_s
    stop = build_planned_stop(view, None if row is None else Sending(target, row.pid, most_s))
    return make_decision(view, "switchover: stop", why, stop, memory=memory, wake_s=_delay_while_stopping_s(view))


def _refuse_switchover(view: View, request: ClusterRequest, why: str) -> Decision:
    memory = replace(view.memory, task=None, task_stage="", pace=None)
    finish = FinishRequest(request, False, why)
    return make_decision(view, "switchover: refused", why, finish, memory=memory)


def _await_stop_or_fail(view: View, request: ClusterRequest) -> Decision | None:
    """Wait for the stop, or fail the request if PostgreSQL is still up after the stop job."""
    result = view.job_result(JobKind.STOP)
    if view.job is None and result is not None and result.ended_s >= view.memory.task_since_s:
        why = result.error or "PostgreSQL came up again here; the switchover was abandoned"
        memory = replace(view.memory, task=None, task_stage="")
        return make_decision(view, "switchover: failed", why, FinishRequest(request, False, why), memory=memory)
    return _wait_for_last_wal(view, request)


def await_switchover_stop(view: View) -> Decision | None:
    """Wait while a switchover's stop sends the last WAL to the target; None: no such stop runs."""
    request = find_request(view, RequestKind.SWITCHOVER)
    mine = request is not None and view.memory.task == request.id
    ends = view.job is not None and view.job.kind == JobKind.STOP
    return _wait_for_last_wal(view, request) if request is not None and mine and ends else None


def _wait_for_last_wal(view: View, request: ClusterRequest) -> Decision:
    why = f"waiting until PostgreSQL has stopped and {_target_node(view, request)} has the last of its WAL"
    return make_decision(view, "switchover: stopping", why, *fence_actions(view), wake_s=_delay_while_stopping_s(view))


def _delay_while_stopping_s(view: View) -> float:
    """The stop job learns the target's position only from these looks. Without news, it sees a stall."""
    return min(_STOPS_S, view.policy.stop_patience_s / 4)


def complete_switchover(view: View) -> Decision | None:
    """After the stop, prove that the target has all WAL and give it the term, or else restart."""
    request = find_request(view, RequestKind.SWITCHOVER)
    mine = request is not None and view.memory.task == request.id
    if request is None or not mine or view.memory.task_stage != "stop":
        return None
    target, data = _target_node(view, request), view.server.data
    waited_s = view.now_s - view.memory.task_since_s
    if data is None or data.control_state != "shut down":
        return _abort_switchover(view, request, "PostgreSQL did not stop cleanly")
    if target not in cluster_state_of(view).sync:
        return _abort_switchover(view, request, f"{target} left the sync set while PostgreSQL was stopping")
    member = view.store.find_member(target)
    if member is not None and member.run is PostgresRunState.STANDBY and member.position > data.position:
        return _give_term_to_target(view, request, target)
    if waited_s > view.policy.switchover_patience_s or _is_target_disconnected(view, target):
        return _abort_switchover(view, request, f"{target} did not get the last of the WAL in time")
    why = f"waiting until {target} has flushed all of the WAL, up to {data.position}"
    return make_decision(view, "switchover: prove", why, *fence_actions(view), wake_s=SOON_S)


def _is_target_disconnected(view: View, target: str) -> bool:
    """Whether the target reported after the stop that it isn't streaming: no more WAL can come."""
    result = view.job_result(JobKind.STOP)
    seen = next((seen for seen in view.store.members if seen.member.name == target), None)
    if result is None or seen is None or seen.member.streaming:
        return False
    return seen.changed_s > result.ended_s + _LAST_WORD_S


def _give_term_to_target(view: View, request: ClusterRequest, target: str) -> Decision:
    state, data, member = cluster_state_of(view), view.server.data, view.store.find_member(target)
    assert data is not None
    assert member is not None
    reason = f"switchover asked for by {request.asked_by}"
    kind = TermKind.FULL_DISK if request.id.startswith(FULL_DISK_ID) else TermKind.SWITCHOVER
    given = replace(
        state,
        term=state.term + 1,
        leader=target,
        previous=view.me.name,
        mode=CommitMode.SOLO,
        sync=(),
        handover=None,
        given=member.takes_up,
        reason=reason,
        cause=TermCause(state.term + 1, kind),
        since_wall_s=view.wall_s,
    )
    history = given.build_leader_change(data.position)
    swapped = replace(build_swap(view, "switch over", given), history=history)
    finish = FinishRequest(request, True, f"{target} leads term {given.term}")
    why = f"{target} has flushed everything: giving it the lead"
    return make_decision(view, "switchover: give away", why, swapped, finish, wake_s=SOON_S)


def take_back_term(view: View, data: DataDirectory) -> Decision | None:
    """Take the term back from a target that fell silent before it accepted the term.

    No node was or will be promoted in that term. The target's swap and this swap compare with the
    same revision, so only one of them wins. The same holds for two swaps of ours: if the first has
    an unknown outcome, the second settles it. PostgreSQL stopped cleanly here, so this node has
    every acknowledged commit, and no commit was acknowledged since.
    """
    state = cluster_state_of(view)
    mine = state.given and state.previous == view.me.name
    as_left = data.control_state == "shut down" and not data.standby_signal
    able = view.fence.reachable and view.server.disk_free >= view.policy.disk_floor
    if not (mine and as_left and able) or state_unchanged_s(view) < leader_ttl_s(view):
        return None
    reason = f"{state.leader} did not take up the term that it was given"
    back = replace(
        state,
        term=state.term + 1,
        leader=view.me.name,
        previous=state.leader,
        given=False,
        reason=reason,
        cause=TermCause(state.term + 1, TermKind.RETURNED),
        since_wall_s=view.wall_s,
    )
    history = back.build_leader_change(data.position)
    swapped = replace(build_swap(view, "take back", back), history=history)
    return make_decision(view, "switchover: take back", reason, swapped, wake_s=SOON_S)


def _abort_switchover(view: View, request: ClusterRequest, why: str) -> Decision:
    """Undo the switchover: start PostgreSQL here again, and fail the request with the reason."""
    memory = replace(view.memory, task=None, task_stage="", crashed=False)
    finish = FinishRequest(request, False, f"{why}; Postgres was started again on {view.me.name}")
    actions: list[FinishRequest | StartPostgres] = [finish]
    end_s = permission_deadline_s(view)
    if is_state_confirmed(view) and end_s is not None and end_s - view.now_s > 1.0:
        actions.append(StartPostgres(PostgresRole.PRIMARY, cluster_state_of(view).term, end_s, following=None))
    return make_decision(view, "switchover: undo", why, *actions, memory=memory, wake_s=SOON_S)
