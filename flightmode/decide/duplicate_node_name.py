"""Handles two machines with one node name, as after an address change in flightmode.toml.

The other machine is the *namesake*. The state names the leader but not its machine, so both
machines would read that they lead. The machine that holds the term continues normally (I9). No
other machine of that name claims, promotes, leads or starts anything (I1), or overwrites the
other's member record. A running standby keeps streaming but is not promoted: commits acknowledged
under its name may be on the other machine (I2).
"""

from dataclasses import replace

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.primary_permission import leader_ttl_s
from flightmode.errors import DuplicateNodeName
from flightmode.model.cluster.action import FencePostgres
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import ObservedMember
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState


def find_duplicate_machine(view: View) -> str | None:
    """Return the id of another machine that has or may have this node's name, or None.

    If the record was written before this agent started, its machine may be gone. That machine
    counts until it has had time to write the record again.
    """
    memory, theirs, since_s = view.memory, record_by_other_machine(view), view.store.first_read_s
    if memory.namesake_s is None and theirs is None:
        return None
    within_s = _duplicate_timeout_s(view)
    if memory.namesake_s is not None and view.now_s - memory.namesake_s <= within_s:
        return memory.namesake
    if theirs is None or (since_s is not None and view.now_s - since_s > within_s):
        return None
    return theirs.member.machine


def _duplicate_timeout_s(view: View) -> float:
    """Return how long the other machine must be silent before it counts as gone.

    If it was the leader, a promotable standby must have time to replace it before this machine
    starts to publish under its name.
    """
    state, fresh_s = view.store.state, view.policy.member_fresh_s
    if state is None or state.leader != view.me.name or holds_term_here(view):
        return fresh_s
    return max(fresh_s, 2 * leader_ttl_s(view))


def record_by_other_machine(view: View) -> ObservedMember | None:
    """This node's own record, if another machine wrote it last."""
    name, machine = view.me.name, view.machine
    for seen in view.store.members:
        if seen.member.name == name and seen.member.machine != machine:
            return seen
    return None


def holds_term_here(view: View) -> bool:
    """Whether this machine, and not just its name, holds the term.

    It does if etcd confirmed its swap in this term, or if its fence runs this term's primary.
    """
    state, fence = view.store.state, view.fence
    if state is None or state.leader != view.me.name:
        return False
    serves = fence.reachable and fence.running and fence.role is PostgresRole.PRIMARY
    renewed = view.renewed is not None and view.renewed.term == state.term
    return renewed or (serves and fence.term == state.term)


def must_stay_idle(view: View) -> bool:
    """Whether this machine must stay idle because another machine has its name."""
    if find_duplicate_machine(view) is None:
        return False
    state = view.store.state
    if state is None or state.leader == view.me.name:
        return not holds_term_here(view)
    return view.server.run in (PostgresRunState.STOPPED, PostgresRunState.ABSENT)


def decide_to_stay_idle(view: View) -> Decision:
    """Stay idle, but fence a primary of an earlier term (I1)."""
    state, fence, problem = view.store.state, view.fence, _duplicate_name_message(view)
    serves = fence.reachable and fence.running and fence.role is PostgresRole.PRIMARY
    if state is not None and state.pause is None and serves and fence.term < state.term:
        why = f"another machine called {view.me.name} leads term {state.term}"
        end = FencePostgres(state.term, why)
        return make_decision(view, "namesake: step down", why, end, problem=problem, wake_s=SOON_S)
    why = f"another machine may also be called {view.me.name}: this one stays idle"
    return make_decision(view, "namesake: stand back", why, problem=problem, wake_s=0.1)


def report_duplicate_name(view: View, decision: Decision) -> Decision:
    """Report the duplicate name as the decision's problem, unless it already has one."""
    if decision.problem is not None or find_duplicate_machine(view) is None:
        return decision
    return replace(decision, problem=_duplicate_name_message(view))


def _duplicate_name_message(view: View) -> str:
    mine, theirs = view.machine, find_duplicate_machine(view)
    return DuplicateNodeName.with_code(f"two machines are called {view.me.name}: this one ({mine}), and {theirs}")


def must_not_publish(view: View) -> bool:
    """Whether this machine must not publish its member record.

    A newly arrived machine must not overwrite the record that other nodes rely on.
    """
    runs = view.fence.reachable and view.fence.running
    return find_duplicate_machine(view) is not None and view.memory.published is None and not runs
