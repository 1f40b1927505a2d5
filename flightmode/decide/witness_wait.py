"""Makes commits wait for the witness in mode solo, while it keeps up (S13).

The witness is never promotable, so etcd records nothing of this. The leader may stop waiting at any
moment, and must do so when the witness fails: writes then go on as without it.

Times here are those of the local observation, so a slow etcd doesn't count as the witness's silence.
"""

from dataclasses import replace

from flightmode.decide.builders import IDLE_S, SOON_S
from flightmode.decide.hung_primary import is_starting_or_stopping
from flightmode.decide.primary_permission import is_solo_confirmed
from flightmode.decide.wal_order import are_commits_on_witness, build_wal_order, find_witness_row
from flightmode.decide.witness_pace import WATCH_S, distance_allowance_s, track_pace
from flightmode.model.cluster.action import (
    Action,
    Admit,
    FencePostgres,
    KillRemnants,
    LiftFence,
    Prepare,
    SetSyncNames,
    StopWaitingForWitness,
    SwapState,
    WaitForWitness,
)
from flightmode.model.cluster.cluster_state import CommitMode
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory, WatchedWitness
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import NOT_OURS, PostgresRole, PostgresRunState, ReplicationRow

_CAUGHT_UP_BYTES = 1 << 20
# The delay between two looks while commits are about to wait for the witness.
_CHANGING_S = 0.1
# The names are set again after this time, if they have not taken effect.
_AGAIN_S = 1.0
_UNSEEN = (PostgresRunState.SILENT, PostgresRunState.STARTING)


def track_witness(view: View, memory: DecisionMemory) -> DecisionMemory:
    """Update what is known of the witness from its row in pg_stat_replication."""
    if not view.policy.wait_for_witness:
        return memory
    if view.server.run in _UNSEEN:
        since_s = view.looked_s if memory.unseen_since_s is None else memory.unseen_since_s
        is_long = view.looked_s - since_s >= view.policy.standby_silent_s
        gives_up = is_long and view.server.run is PostgresRunState.SILENT
        return replace(memory, unseen_since_s=since_s, is_without_witness=memory.is_without_witness or gives_up)
    if view.server.run is not PostgresRunState.PRIMARY:
        return replace(memory, witness=None, unseen_since_s=None)
    row = find_witness_row(view)
    if row is not None and memory.witness is not None:
        memory = replace(memory, witness_pace=track_pace(view, memory.witness_pace, memory.witness, row.flushed))
    witness = None if row is None or not row.streaming else _track_row(view, row, memory.witness)
    return replace(memory, witness=witness, unseen_since_s=None, is_without_witness=not are_commits_on_witness(view))


def _track_row(view: View, row: ReplicationRow, before: WatchedWitness | None) -> WatchedWitness:
    """A sign of life is more flushed WAL, or a new reply from a witness that lacks nothing due."""
    looked_s, position = view.looked_s, view.server.position
    if before is None:
        return WatchedWitness(row.pid, row.reply_marker, row.flushed, looked_s, position, looked_s)
    has_due = row.flushed >= before.due
    spoke = row.flushed > before.flushed or (has_due and row.reply_marker != before.marker)
    seen = replace(before, pid=row.pid, marker=row.reply_marker, flushed=row.flushed)
    if spoke:
        seen = replace(seen, spoke_s=looked_s, since_s=looked_s if before.since_s is None else before.since_s)
    if has_due:
        seen = replace(seen, due=position, due_since_s=looked_s)
    return replace(seen, since_s=None) if row.pid != before.pid or _time_left_s(view, seen) <= 0 else seen


def _time_left_s(view: View, witness: WatchedWitness) -> float:
    """How long until the witness counts as silent, or as too far behind."""
    policy = view.policy
    silent_at_s = witness.spoke_s + (policy.standby_lost_s or policy.standby_silent_s)
    behind_at_s = witness.due_since_s + policy.standby_silent_s
    return min(silent_at_s, behind_at_s) + distance_allowance_s(view) - view.looked_s


def build_solo_names(view: View, term: int) -> Action:
    """Return the action that ends the wait for a standby, once mode solo is recorded.

    The names go straight to the witness: while they are empty, commits wait for nobody.
    """
    witness = _find_fit_witness(view)
    return SetSyncNames(term, ()) if witness is None else WaitForWitness(term, witness)


def _find_fit_witness(view: View) -> str | None:
    """The witness, if commits may begin to wait for it."""
    seen, policy = view.memory.witness, view.policy
    order = build_wal_order(view) if policy.wait_for_witness and not view.memory.witness_pace.is_slow else None
    if order is None or seen is None or seen.since_s is None or view.server.position - seen.flushed > _CAUGHT_UP_BYTES:
        return None
    removed_s = dict(view.memory.removed).get(order.witness)
    if removed_s is None:
        return order.witness
    is_flapping = view.now_s - removed_s < policy.flap_window_s
    stable_s = policy.stable_after_flap_s if is_flapping else policy.stable_for_s
    return order.witness if view.now_s - max(seen.since_s, removed_s) >= stable_s else None


def add_witness_step(view: View, decision: Decision) -> Decision:
    """Begin or end the wait for the witness, whatever else the decision does.

    A primary that is deposed or being killed must not release the commits that wait.
    """
    is_deposed = view.store.state is not None and view.store.state.leader != view.me.name
    if is_deposed or any(isinstance(action, FencePostgres | KillRemnants) for action in decision.actions):
        return decision
    if view.server.run in _UNSEEN:
        return _stop_waiting_unseen(view, decision)
    pace = view.memory.witness_pace
    if view.memory.witness is not None and (pace.late_flushes or pace.is_slow):
        decision = _wake_within(decision, WATCH_S)
    if view.server.run is not PostgresRunState.PRIMARY or not _is_nobody_promotable(view):
        return decision
    match view.server.sync_names:
        case ():
            return _begin_waiting(view, decision)
        case (name,) if name not in (*view.policy.database_nodes, *NOT_OURS):
            return _watch_awaited_witness(view, decision, name)
        case _:
            return decision


def _is_nobody_promotable(view: View) -> bool:
    """Whether mode solo holds, as far as a name that is no standby's is concerned.

    A lifted fence proves it without etcd: it gets a deadline before a standby is recorded (S2).
    A swap of this agent that is in doubt can only record one of its own database nodes.
    """
    if view.fence.reachable and view.fence.lifted:
        return True
    state = view.store.state
    if state is None or state.mode is not CommitMode.SOLO:
        return False
    return view.renewed is not None and view.renewed.term == state.term


def _begin_waiting(view: View, decision: Decision) -> Decision:
    state, asked_s = view.store.state, view.memory.witness_asked_s
    if not view.policy.wait_for_witness or state is None or not is_solo_confirmed(view):
        return decision
    witness = _find_fit_witness(view)
    if witness is None:
        return _wake_within(decision, _CHANGING_S if _is_primary_new(view) else IDLE_S)
    is_busy = view.job is not None and view.job.kind in (JobKind.SYNC_NAMES, JobKind.STOP)
    if is_busy or not all(map(_keeps_serving_alone, decision.actions)) or view.now_s - asked_s < _AGAIN_S:
        return decision
    return replace(
        _wake_within(decision, _CHANGING_S),
        why=f"{decision.why}; {witness} has caught up: making commits wait for it",
        actions=(*decision.actions, WaitForWitness(state.term, witness)),
        memory=replace(decision.memory, witness_asked_s=view.now_s),
    )


def _keeps_serving_alone(action: Action) -> bool:
    if isinstance(action, SwapState):
        return action.purpose == "renew"
    return isinstance(action, LiftFence | Admit | Prepare)


def _watch_awaited_witness(view: View, decision: Decision, name: str) -> Decision:
    seen = view.memory.witness
    if not view.policy.wait_for_witness or name != view.policy.wal_witness:
        is_handled = any(isinstance(action, SetSyncNames) for action in decision.actions)
        return decision if is_handled else _stop_waiting(decision, name, f"{name} is no longer to be waited for")
    if view.memory.witness_pace.is_slow:
        return _stop_waiting(decision, name, f"{name} flushes too slowly")
    if seen is not None and (left_s := _time_left_s(view, seen)) > 0:
        return _wake_within(decision, min(WATCH_S, max(SOON_S, left_s)))
    # A restart of PostgreSQL keeps the name and ends the connection. That is not the witness's fault.
    if seen is not None or not _is_primary_new(view):
        others = (pair for pair in decision.memory.removed if pair[0] != name)
        decision = replace(decision, memory=replace(decision.memory, removed=(*others, (name, view.now_s))))
    return _stop_waiting(decision, name, f"{name} {'is not connected' if seen is None else 'does not keep up'}")


def _stop_waiting_unseen(view: View, decision: Decision) -> Decision:
    """Stop waiting while PostgreSQL can't be asked: waiting commits may hold every connection."""
    since_s, witness = view.memory.unseen_since_s, view.policy.wal_witness
    if since_s is None or witness is None or view.looked_s - since_s < view.policy.standby_silent_s:
        return decision
    if view.fence.role is not PostgresRole.PRIMARY or is_starting_or_stopping(view) or not _is_nobody_promotable(view):
        return decision
    decision = replace(decision, memory=replace(decision.memory, unseen_since_s=view.looked_s))
    return _stop_waiting(decision, witness, f"{witness} can't be watched")


def _stop_waiting(decision: Decision, name: str, reason: str) -> Decision:
    """The action comes first, because a write to etcd that fails skips all after it."""
    return replace(
        _wake_within(decision, _CHANGING_S),
        why=f"{decision.why}; {reason}: commits no longer wait for it",
        actions=(StopWaitingForWitness(name), *decision.actions),
    )


def _is_primary_new(view: View) -> bool:
    since_s = view.memory.primary_since_s
    return since_s is None or view.now_s - since_s < view.policy.standby_silent_s


def _wake_within(decision: Decision, delay_s: float) -> Decision:
    return decision if decision.wake_s <= delay_s else replace(decision, wake_s=delay_s)
