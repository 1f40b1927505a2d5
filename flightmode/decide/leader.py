"""Decides for the leader, whose PostgreSQL must be the primary of this term.

Each function handles one state of the local PostgreSQL. Renewals continue in all of these states,
and an iteration secures the renewal before its other work.
"""

from dataclasses import replace

from flightmode.decide import switchover
from flightmode.decide.builders import (
    IDLE_S,
    SOON_S,
    backoff_delay_s,
    early_exit_error,
    make_decision,
    prepend_actions,
    recent_job_error,
)
from flightmode.decide.detect_restored_etcd import hold_if_state_outdated
from flightmode.decide.fence_stop_reason import build_stop_record, explain_fence_stop
from flightmode.decide.forgotten_renewals import kill_resumed_primary
from flightmode.decide.full_disk_switchover import switch_over_if_disk_full
from flightmode.decide.hung_primary import is_starting_or_stopping, kill_hung_primary
from flightmode.decide.major_upgrade.leader import decide_leader_upgrade, yield_if_stranded
from flightmode.decide.operator_requests import handle_leader_requests, handle_reload_or_restart, request_for_this_node
from flightmode.decide.primary_permission import (
    build_renewal,
    build_swap,
    cluster_state_of,
    fence_actions,
    is_renewal_due,
    is_solo_confirmed,
    is_state_confirmed,
    permission_deadline_s,
)
from flightmode.decide.promotion import (
    accept_given_term,
    decide_promotion,
    hand_back_unused_term,
    handle_crash_in_promotion,
)
from flightmode.decide.recovery.after_boot import (
    add_new_timeline,
    give_term_if_start_fails,
    hold_for_longest_history,
)
from flightmode.decide.refused_logins import kill_refusing_primary
from flightmode.decide.successor import crash_loop_guard_message, find_successor, is_crash_looping
from flightmode.decide.sync_set import catch_up_check_delay_s, loss_check_delay_s, next_sync_set_step
from flightmode.decide.unusable_data import unusable_data_reason
from flightmode.decide.wal_order import are_commits_on_witness
from flightmode.decide.yield_to_forced_failover import yield_to_forced_failover
from flightmode.errors import DataGone, PausedDown, PostgresSilent, SyncNamesOverridden
from flightmode.model.cluster.action import (
    Action,
    Admit,
    ExtendFence,
    FinishRequest,
    KillRemnants,
    LiftFence,
    Prepare,
    Promote,
    StartPostgres,
    StopPostgres,
    SwapState,
)
from flightmode.model.cluster.cluster_state import CommitMode, Handover, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState

_UP = (PostgresRunState.PRIMARY, PostgresRunState.STANDBY, PostgresRunState.STARTING)
# How long a new primary serves returning clients before it creates roles and slots.
_CLIENTS_FIRST_S = 0.3
# A process that survives SIGKILL for this long is blocked on its disk.
_DYING_S = 1.0


def decide_as_leader(view: View) -> Decision:
    """Decide for the leader, and add a renewal if one is due."""
    if view.store.in_doubt is not None:
        why = "the outcome of a write to etcd is unknown: resolving that first"
        return make_decision(
            view, "leading: settle", why, build_renewal(view), *_solo_lift_fence_actions(view), wake_s=0.1
        )
    if (stranded := yield_if_stranded(view)) is not None:
        return stranded
    urgent = decide_leader_upgrade(view) or handle_leader_requests(view)
    way = yield_to_forced_failover(view, unusable_data_reason(view, view.server.data))
    if urgent is None and way is not None and find_successor(view) is None:
        return way
    decision = _decide_by_postgres_state(view) if urgent is None else _prepend_fence_actions(view, urgent)
    if any(isinstance(action, SwapState) for action in decision.actions):
        return decision
    if cluster_state_of(view).given:
        # Don't renew: silence tells the previous leader that this node can't use the term (S7).
        return decision
    if cluster_state_of(view).handover is not None and view.server.run not in _UP:
        # Don't renew: each renewal could make the invited standby's claim fail.
        return decision
    due = is_renewal_due(view)
    wake_s = min(decision.wake_s, loss_check_delay_s(view), catch_up_check_delay_s(view))
    if not due:
        wake_s = min(wake_s, _delay_until_renewal_s(view))
    if wake_s != decision.wake_s:
        decision = replace(decision, wake_s=wake_s)
    if due:
        if any(isinstance(action, Promote) for action in decision.actions):
            # No other node can claim a new leader's term, so promote first: clients are waiting.
            return replace(decision, actions=(*decision.actions, build_renewal(view)))
        # The fence is local and etcd may be slow, so give the fence the known deadline first.
        told = tuple(action for action in decision.actions if isinstance(action, ExtendFence))
        others = tuple(action for action in decision.actions if action not in told)
        return replace(decision, actions=(*told, build_renewal(view), *others))
    return decision


def _solo_lift_fence_actions(view: View) -> tuple[Action, ...]:
    """Lift the fence in mode solo. These actions must follow a renewal in the same decision.

    After a confirmed renewal, no earlier swap can still add a standby. A leader in mode solo must
    not be fenced (I6), and etcd may be gone by the next iteration.
    """
    state, fence = cluster_state_of(view), view.fence
    runs = view.server.run in (PostgresRunState.PRIMARY, PostgresRunState.SILENT)
    alone = state.mode is CommitMode.SOLO and not state.given and runs
    armed = fence.reachable and not fence.lifted and fence.term == state.term
    return (LiftFence(state.term),) if alone and armed else ()


def _prepend_fence_actions(view: View, urgent: Decision) -> Decision:
    """Prepend the fence actions, unless `urgent` sets the fence itself, as when a pause ends."""
    sets = any(isinstance(action, ExtendFence | LiftFence) for action in urgent.actions)
    return urgent if sets else prepend_actions(urgent, *fence_actions(view))


def _delay_until_renewal_s(view: View) -> float:
    if view.renewed is None:
        return SOON_S
    due_s = view.renewed.sent_s + view.policy.renew_every_s
    return max(SOON_S, due_s - view.now_s)


def _decide_by_postgres_state(view: View) -> Decision:
    run, dying = view.server.run, view.memory.dying_since_s is not None
    if dying and run in (PostgresRunState.SILENT, PostgresRunState.STARTING):
        # The postmaster too can block on a stalled disk, and survive SIGKILL until it responds.
        return _kill_leftover_processes(view)
    if cluster_state_of(view).handover is not None and view.server.run in _UP:
        withdraw = build_swap(view, "withdraw", replace(cluster_state_of(view), handover=None))
        why = "PostgreSQL is running here: withdrawing the handover"
        return make_decision(view, "leading: withdraw", why, withdraw, wake_s=SOON_S)
    hung = kill_resumed_primary(view) or kill_hung_primary(view) or kill_refusing_primary(view)
    if hung is not None:
        return hung
    match view.server.run:
        case PostgresRunState.PRIMARY:
            return _report_sync_override(view, _decide_while_serving(view))
        case PostgresRunState.STANDBY:
            return decide_promotion(view)
        case PostgresRunState.STARTING:
            return _decide_while_starting(view)
        case PostgresRunState.SILENT:
            problem = PostgresSilent.with_code("PostgreSQL is running but does not answer")
            why = "PostgreSQL does not answer; the fence stops it if the permission ends"
            return make_decision(view, "leading: silent", why, *fence_actions(view), problem=problem)
        case PostgresRunState.DYING if not view.fence.reachable:
            return _handle_dead_fence(view)
        case PostgresRunState.DYING:
            return _kill_leftover_processes(view)
        case PostgresRunState.STOPPED:
            return _decide_while_stopped(view)
        case PostgresRunState.ABSENT:
            return _handle_missing_data(view)


def _kill_leftover_processes(view: View) -> Decision:
    """Kill the processes that a dead postmaster left behind, and hand over if possible.

    The standby need not wait for them to exit: it detaches before it claims, and after the detach
    they can't acknowledge a commit (I3).

    On a stalled disk they survive even SIGKILL until the disk responds. The crash-loop guard does
    not apply then: PostgreSQL can't restart in place, and no query stalls a disk.
    """
    state, successor = cluster_state_of(view), find_successor(view)
    kill = KillRemnants(state.term)
    free = state.handover is None and state.pause is None and view.memory.crashed
    stuck, asked = (_is_stuck_dying(view), is_starting_or_stopping(view) or view.memory.task is not None)
    if free and successor is not None and (stuck or (_has_postgres_crashed(view) and not asked)):
        return prepend_actions(_offer_handover(view, successor, "does not end" if stuck else "died"), kill)
    why = "PostgreSQL is dead, but some of its processes remain: killing them"
    return make_decision(view, "leading: remnants", why, kill, wake_s=SOON_S if state.handover is None else 0.1)


def _has_postgres_crashed(view: View) -> bool:
    """Whether PostgreSQL died by itself, and not in a crash loop (S10).

    A failed start is not a crash loop, because no query can cause it.
    """
    goes_round = is_crash_looping(view) and not _has_failed_to_come_up(view)
    return view.memory.crashed and not _is_requested_restart(view) and not goes_round


def _has_failed_to_come_up(view: View) -> bool:
    """Whether PostgreSQL was started here and has not run as primary since."""
    return view.memory.starting_since_s is not None


def _is_stuck_dying(view: View) -> bool:
    since_s = view.memory.dying_since_s
    return since_s is not None and view.now_s - since_s >= _DYING_S


# ------------------------------------------------------------------ Postgres is primary


def _decide_while_serving(view: View) -> Decision:
    if not is_state_confirmed(view):
        return make_decision(view, "leading: confirm", "confirming the term", build_renewal(view), wake_s=SOON_S)
    if cluster_state_of(view).given:
        why = "this node was given the lead and already runs a primary: accepting the lead"
        return make_decision(view, "leading: take up", why, accept_given_term(view), wake_s=SOON_S)
    fence = fence_actions(view)
    task = switchover.advance_switchover(view) or handle_reload_or_restart(view) or switch_over_if_disk_full(view)
    if task is not None:
        return prepend_actions(task, *fence)
    change = next_sync_set_step(view)
    if change is not None:
        why, actions, memory = change
        if any(isinstance(action, SwapState) for action in actions):
            # Don't lift the fence: adding a standby needs the deadline that these actions set.
            fence = tuple(action for action in fence if not isinstance(action, LiftFence))
        return make_decision(view, "leading: sync set", why, *fence, *actions, memory=memory, wake_s=SOON_S)
    if not view.server.admits_clients:
        return prepend_actions(_admit_clients_when_safe(view), *fence)
    if _needs_roles_or_slots(view) and view.job is None and not recent_job_error(view, JobKind.PREPARE):
        why = "making sure that Flightmode's roles and a slot for each standby exist"
        prepare = Prepare(cluster_state_of(view).term, _standby_slot_names(view))
        return make_decision(view, "leading: prepare", why, *fence, prepare)
    wake_s = max(SOON_S, _client_priority_left_s(view) or IDLE_S)
    return make_decision(view, "leading: serve", _describe_commit_mode(view), *fence, wake_s=wake_s)


def _report_sync_override(view: View, decision: Decision) -> Decision:
    """Report an outside setting that keeps commits from waiting (I2). Only a person can undo it."""
    if decision.problem is not None or not view.memory.overruled:
        return decision
    problem = SyncNamesOverridden.with_code(
        "synchronous_standby_names was set outside Flightmode: no standby can take over"
    )
    return replace(decision, problem=problem)


def _describe_commit_mode(view: View) -> str:
    state = cluster_state_of(view)
    if state.mode is CommitMode.SYNC:
        return f"primary of term {state.term}; every commit waits for {', '.join(state.sync)}"
    awaited = f"; commits wait for {view.policy.wal_witness}" if are_commits_on_witness(view) else ""
    return f"primary of term {state.term}, alone: no standby holds every commit{awaited}"


def _admit_clients_when_safe(view: View) -> Decision:
    """Accept clients only once the recorded sync set holds everything recovery made visible (S8).

    Their commits must then wait for the standby. That is proven again after each PostgreSQL start.
    """
    state = cluster_state_of(view)
    admit = Admit(state.term)
    if is_solo_confirmed(view):
        return make_decision(view, "leading: admit", "accepting clients", admit, wake_s=SOON_S)
    row = view.server.find_replica(state.sync[0]) if state.sync else None
    from_ = view.memory.admit_from
    waits = view.server.sync_names == state.sync and view.server.sync_since is not None
    if waits and row is not None and row.streaming and from_ is not None and row.flushed >= from_:
        why = f"{row.name} holds every recovered commit: accepting clients"
        return make_decision(view, "leading: admit", why, admit, wake_s=SOON_S)
    why = "clients wait until a standby holds every recovered commit, or mode solo is recorded"
    return make_decision(view, "leading: closed", why, wake_s=0.05)


def _standby_slot_names(view: View) -> tuple[str, ...]:
    return tuple(name for name in view.policy.database_nodes if name != view.me.name)


def _client_priority_left_s(view: View) -> float:
    """How much longer a new primary only serves its returning clients; 0: no longer."""
    since_s = view.memory.primary_since_s
    return max(0.0, _CLIENTS_FIRST_S - (0.0 if since_s is None else view.now_s - since_s))


def _needs_roles_or_slots(view: View) -> bool:
    """Whether roles or slots are missing. False at first, so that returning clients go first."""
    if _client_priority_left_s(view):
        return False
    have = {slot.name for slot in view.server.slots}
    return not view.server.prepared or not have.issuperset(_standby_slot_names(view))


# ------------------------------------------------------------------ Postgres is starting


def _decide_while_starting(view: View) -> Decision:
    ends = switchover.await_switchover_stop(view)
    if ends is not None:
        return ends
    since_s = view.memory.starting_since_s
    waited_s = 0.0 if since_s is None else view.now_s - since_s
    fence = fence_actions(view)
    replaced = cluster_state_of(view).pause is None
    if _has_probe_succeeded(view):
        # PostgreSQL is up, and is only slow to open a new session.
        replaced = False
    if waited_s > view.policy.start_patience_s and replaced and find_successor(view) is not None:
        # This also ends a requested restart: the person expected only a short interruption.
        memory = replace(view.memory, crashed=True, task=None, task_stage="")
        why = f"recovery has taken {waited_s:.0f} s and {find_successor(view)} can take over at once"
        stop = StopPostgres(cluster_state_of(view).term, fast=False, patience_s=0)
        return make_decision(view, "leading: too slow", why, *fence, stop, *_fail_restart_request(view), memory=memory)
    why = f"waiting for PostgreSQL to come up ({waited_s:.1f} s)"
    wake_s = backoff_delay_s(waited_s, least_s=0.05)
    return make_decision(view, "leading: starting", why, *fence, wake_s=wake_s)


def _has_probe_succeeded(view: View) -> bool:
    """Whether a probe has connected and written since PostgreSQL began to look like starting."""
    since_s, passed_s = view.memory.starting_since_s, view.probe.passed_s
    return since_s is not None and passed_s is not None and passed_s >= since_s


# ------------------------------------------------------------------ Postgres is stopped


def _decide_while_stopped(view: View) -> Decision:
    state = cluster_state_of(view)
    if is_starting_or_stopping(view):
        return _hand_over_if_start_hangs(view) or _wait_for_job(view)
    ours = view.memory.fenced or _is_requested_restart(view)
    if state.pause is not None and ours and state.handover is None:
        # For example, the clock was changed or a person requested a restart. A pause keeps the
        # roles as they are (I7), so no other node may serve meanwhile.
        return _start_in_place(view) if view.job is None else _wait_for_job(view)
    if state.pause is not None:
        problem = PausedDown.with_code("PostgreSQL is down here and the cluster is paused")
        why = "paused: nothing is started and no standby takes over until `flightmode resume`"
        return make_decision(view, "leading: paused", why, problem=problem)
    if view.memory.promoting_since_s is not None:
        return handle_crash_in_promotion(view)
    if state.handover is not None:
        # This includes a PostgreSQL that died while it was being stopped for a switchover.
        return _await_handover(view, state.handover)
    switching = switchover.complete_switchover(view) or give_term_if_start_fails(view)
    if switching is not None:
        return switching
    successor = find_successor(view)
    if successor is not None and (_has_postgres_crashed(view) or _start_obstacle(view) is not None):
        served = _has_postgres_crashed(view) and not _has_failed_to_come_up(view)
        return _offer_handover(view, successor, "died" if served else "does not start")
    return _start_in_place(view) if view.job is None else _wait_for_job(view)


def _hand_over_if_start_hangs(view: View) -> Decision | None:
    """Hand over if the start job hangs: a stalled disk blocks the writes that precede a start."""
    state, job = cluster_state_of(view), view.job
    if job is None or job.kind != JobKind.START or state.pause is not None:
        return None
    if view.now_s - job.started_s <= view.policy.start_patience_s:
        return None
    if state.handover is not None:
        return _await_handover(view, state.handover)
    successor = find_successor(view)
    if successor is None:
        return None
    offer = _offer_handover(view, successor, "does not start")
    return replace(offer, actions=(*offer.actions, *_fail_restart_request(view)))


def _fail_restart_request(view: View) -> tuple[FinishRequest, ...]:
    """Fail a pending restart request, because another node takes over.

    Otherwise this node would restart again as a standby.
    """
    request = request_for_this_node(view, RequestKind.RESTART)
    if request is None or not _is_requested_restart(view):
        return ()
    return (FinishRequest(request, False, "PostgreSQL took too long to come up: another node takes over"),)


def _wait_for_job(view: View) -> Decision:
    assert view.job is not None
    why = f"waiting for the job: {view.job.kind}"
    return make_decision(view, "leading: job", why, *fence_actions(view), wake_s=SOON_S)


def _handle_dead_fence(view: View) -> Decision:
    """Give up the lead if possible, because the fence has died and PostgreSQL with it (I9).

    Without its fence this node can't start or stop anything. The crash-loop guard does not apply:
    no query kills a fence.
    """
    state, successor = cluster_state_of(view), find_successor(view)
    if state.pause is None and state.handover is not None:
        return _await_handover(view, state.handover)
    if state.pause is None and successor is not None:
        return _offer_handover(view, successor)
    back = hand_back_unused_term(view) if _is_stuck_dying(view) else None
    if back is not None:
        return back
    why = "the fence does not answer, and without it PostgreSQL cannot be started"
    return make_decision(view, "leading: no fence", why, wake_s=0.1)


def _handle_missing_data(view: View) -> Decision:
    """Hand over if possible, because the data directory is missing.

    If this leader only kept renewing, the node with the data could never lead (I9).
    """
    state, successor = cluster_state_of(view), find_successor(view)
    if state.pause is None and state.handover is not None:
        return _await_handover(view, state.handover)
    if state.pause is None and successor is not None:
        return _offer_handover(view, successor)
    problem = DataGone.with_code("this node leads, but its data directory is missing")
    why = "the leader's data is missing; a person has to decide"
    return make_decision(view, "leading: no data", why, problem=problem)


def _start_obstacle(view: View) -> str | None:
    """Why Postgres can't be started here, at least for now; None: it can."""
    ended = early_exit_error(view) if view.memory.starting_since_s is not None else None
    return unusable_data_reason(view, view.server.data) or recent_job_error(view, JobKind.START) or ended


def _is_requested_restart(view: View) -> bool:
    return view.memory.task is not None and view.memory.task_stage == "stop"


def _offer_handover(view: View, successor: str, what: str = "died") -> Decision:
    state = cluster_state_of(view)
    crashes = (*state.crashes_wall_s, view.wall_s)[-view.policy.crashes_max - 1 :]
    fenced = explain_fence_stop(view) if what == "died" else None
    ended = f"was stopped by the fence of {view.me.name}" if fenced else f"on {view.me.name} {what}"
    handover = Handover(successor, f"Postgres {ended}")
    stops = (*state.stops, build_stop_record(view, what))[-len(crashes) :]
    offered = replace(state, handover=handover, crashes_wall_s=crashes, stops=stops)
    offer = build_swap(view, "hand over", offered)
    memory = replace(view.memory, offered_since_s=view.now_s)
    told = fenced or f"PostgreSQL {what} here"
    why = f"{told}, and {successor} holds every acknowledged commit: handing over"
    return make_decision(view, "leading: hand over", why, offer, memory=memory, wake_s=0.1)


def _await_handover(view: View, handover: Handover) -> Decision:
    since_s = view.memory.offered_since_s
    if since_s is None:
        memory = replace(view.memory, offered_since_s=view.now_s)
        why = f"a handover was offered to {handover.to}: waiting for it to take over"
        return make_decision(view, "leading: offered", why, memory=memory, wake_s=0.1)
    waited_s = view.now_s - since_s
    if waited_s < view.policy.handover_patience_s:
        why = f"waiting for {handover.to} to take over ({waited_s:.1f} s)"
        return make_decision(view, "leading: offered", why, wake_s=0.1)
    memory = replace(view.memory, offered_since_s=None, crashed=False)
    withdraw = build_swap(view, "withdraw", replace(cluster_state_of(view), handover=None))
    why = f"{handover.to} did not take over in {waited_s:.1f} s: starting PostgreSQL here again"
    return make_decision(view, "leading: withdraw", why, withdraw, memory=memory, wake_s=SOON_S)


def _start_in_place(view: View) -> Decision:
    state, data = cluster_state_of(view), view.server.data
    wrong = unusable_data_reason(view, data)
    if wrong is not None:
        why = "this node leads but cannot use its own data directory"
        return make_decision(view, "leading: unusable data", why, problem=wrong)
    assert data is not None
    failed = _start_obstacle(view)
    if failed is not None:
        why = "PostgreSQL did not start; trying again shortly"
        return make_decision(view, "leading: start failed", why, problem=failed)
    older = hold_if_state_outdated(view)
    if older is not None:
        return older
    role = PostgresRole.PRIMARY if data.was_primary else PostgresRole.STANDBY
    end_s = None if is_solo_confirmed(view) else permission_deadline_s(view)
    lacking = not is_solo_confirmed(view) and (end_s is None or end_s - view.now_s < 1.0)
    if not is_state_confirmed(view) or lacking:
        return make_decision(view, "leading: confirm", "confirming the term", build_renewal(view), wake_s=SOON_S)
    if state.given and role is PostgresRole.PRIMARY:
        why = "this node was given the lead and has a primary's data: accepting the lead"
        return make_decision(view, "leading: take up", why, accept_given_term(view), wake_s=SOON_S)
    if data.was_primary and (held := hold_for_longest_history(view)) is not None:
        return held
    start = add_new_timeline(view, StartPostgres(role, state.term, end_s, following=None))
    memory = replace(view.memory, crashed=False, starting_since_s=view.now_s)
    reason = explain_fence_stop(view) or crash_loop_guard_message(view)
    why = f"this node leads term {state.term}: starting PostgreSQL"
    why = f"{reason}; {why}" if reason else why
    return make_decision(view, "leading: start", why, start, memory=memory, wake_s=0.05)
