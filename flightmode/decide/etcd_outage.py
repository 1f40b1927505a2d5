"""Decides while etcd is unreachable or refuses writes. No role changes meanwhile (S1).

A leader continues until its permission ends, and the fence enforces that without the agent. A
standby continues as it is. A leader in mode solo continues without a deadline (I6). If a lost reply
kept the fence or PostgreSQL from learning of mode solo, they are told now.
"""

from flightmode.decide.builders import IDLE_S, make_decision
from flightmode.decide.primary_permission import fence_actions, is_solo_confirmed
from flightmode.decide.sync_set import clear_sync_standby_names
from flightmode.errors import StoreReadOnly, StoreUnknown
from flightmode.model.cluster.action import Action
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import PostgresRunState

_WAITING_S = 0.1
# Poll quickly for this long after etcd begins to refuse writes. An etcd election takes a second or
# two. Afterwards etcd seems to have refused writes for that time, until the next read.
_NEWLY_S = 10.0


def decide_without_etcd(view: View) -> Decision:
    """Wait until etcd answers and accepts writes again."""
    if view.store.refuses_since_s is not None:
        return _report_etcd_read_only(view, view.now_s - view.store.refuses_since_s)
    silent_s = view.now_s - view.store.read_s
    why = f"etcd has not answered for {silent_s:.1f} s: leaving everything as it is"
    if view.store.read_s < 0:
        why = "etcd has not answered since this agent started: waiting for it"
    if view.server.run is PostgresRunState.PRIMARY:
        why += _describe_time_left(view)
    problem = StoreUnknown.with_code("no majority of etcd answers") if silent_s > view.policy.ttl_s else None
    actions, memory = _act_on_last_state(view)
    return make_decision(view, "isolation: wait", why, *actions, memory=memory, wake_s=_WAITING_S, problem=problem)


def _act_on_last_state(view: View) -> tuple[tuple[Action, ...], DecisionMemory]:
    """Return the actions that the last known state allows a leader in mode solo or in a pause."""
    state, runs = (view.store.state, view.server.run in (PostgresRunState.PRIMARY, PostgresRunState.SILENT))
    if state is None or state.leader != view.me.name or state.given or not runs:
        return (), view.memory
    alone = is_solo_confirmed(view)
    if view.fence.term != state.term or not (alone or state.pause is not None):
        return (), view.memory
    step = clear_sync_standby_names(view) if alone else None
    _, clearing, memory = step or ("", (), view.memory)
    return (*fence_actions(view), *clearing), memory


def _report_etcd_read_only(view: View, for_s: float) -> Decision:
    why = f"etcd answers but has accepted no writes for {for_s:.0f} s"
    then = _describe_time_left(view) if view.server.run is PostgresRunState.PRIMARY else ""
    problem = StoreReadOnly.with_code("etcd answers but accepts no writes: no standby can take over until it does")
    told = f"{why}: leaving everything as it is{then}"
    wake_s = _WAITING_S if for_s < _NEWLY_S else IDLE_S
    actions, memory = _act_on_last_state(view)
    return make_decision(view, "isolation: refused", told, *actions, memory=memory, wake_s=wake_s, problem=problem)


def _describe_time_left(view: View) -> str:
    if view.fence.lifted:
        return "; PostgreSQL keeps serving, because no other node can be promoted"
    if view.fence.deadline_s is None:
        return ""
    left_s = max(0.0, view.fence.deadline_s - view.now_s)
    return f"; PostgreSQL may serve for another {left_s:.1f} s"
