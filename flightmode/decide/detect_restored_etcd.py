"""Detects that etcd was restored from a backup, and holds an outdated state.

A fence knows the highest term that it has served, whatever etcd says. The nodes that the older
state names may lack commits acknowledged since. So no node is stopped, started or promoted because
of that state (I2, I10). A running server continues as long as its fence allows, and a person has to
decide.
"""

from flightmode.decide.builders import make_decision
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.errors import StateSuperseded
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import ObservedMember
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import PostgresRunState


def is_state_superseded(view: View) -> bool:
    """Whether this node's own fence has served a later term than the state's."""
    return view.fence.reachable and view.fence.term > cluster_state_of(view).term


def report_outdated_state(view: View) -> Decision:
    """Report that etcd's state is outdated, and take no action."""
    state, fence = cluster_state_of(view), view.fence
    why = f"etcd says {state.leader} leads term {state.term}, but this node saw term {fence.term}"
    problem = StateSuperseded.with_code(f"{why}: etcd was restored from a backup")
    return make_decision(view, "superseded: wait", f"{why}: leaving everything as it is", problem=problem)


def evidence_of_newer_state(view: View) -> str | None:
    """Return another live node's evidence that etcd's state is outdated, or None.

    Such a node's fence has served a later term, or it was a primary on a later timeline than the
    primary that would start here. The timeline of a node that a forced failover passed over doesn't
    count.
    """
    for seen in view.store.members:
        if seen.member.name == view.me.name or not _is_member_fresh(view, seen):
            continue
        if seen.member.fence_term > cluster_state_of(view).term:
            return f"the fence of {seen.member.name} has served term {seen.member.fence_term}"
        if _is_on_later_timeline(view, seen):
            return f"{seen.member.name} was a primary on a later timeline"
    return None


def silent_node_to_await(view: View) -> str | None:
    """Return a database node to wait for, because it could reveal that the state is outdated.

    Only an agent that started during this term waits, and for at most `member_fresh_s`.
    """
    store, since_s = view.store, view.store.first_read_s
    if store.saw_term_begin or since_s is None or view.now_s - since_s > view.policy.member_fresh_s:
        return None
    others = [name for name in view.policy.database_nodes if name != view.me.name]
    heard = [seen.member.name for seen in store.members if _is_member_fresh(view, seen)]
    return next((name for name in others if name not in heard), None)


def _is_member_fresh(view: View, seen: ObservedMember) -> bool:
    return view.now_s - seen.changed_s <= view.policy.member_fresh_s


def _is_on_later_timeline(view: View, seen: ObservedMember) -> bool:
    mine, theirs, data = view.server.history, seen.member.history, view.server.data
    if mine is None or theirs is None or data is None or not data.was_primary:
        return False
    if seen.member.name in cluster_state_of(view).passed_over:
        return False
    upgrade = cluster_state_of(view).upgrade
    is_old = upgrade is not None and seen.member.system_identifier == upgrade.old_identifier
    if is_old and seen.member.system_identifier != cluster_state_of(view).system_identifier:
        # Its data is from before a major upgrade, which has begun with timeline 1 again (S12).
        return False
    return seen.member.run in (PostgresRunState.PRIMARY, PostgresRunState.STOPPED) and theirs.timeline > mine.timeline


def hold_if_state_outdated(view: View) -> Decision | None:
    """Hold back a start or a promotion if the state may come from a backup; None: go ahead.

    The leader that such a state names may lack commits that were acknowledged since (I2).
    """
    newer = evidence_of_newer_state(view)
    if newer is not None:
        term = cluster_state_of(view).term
        problem = StateSuperseded.with_code(f"{newer}, but etcd says term {term}: etcd was restored from a backup")
        why = f"{newer}: nothing is started here until a person decides"
        return make_decision(view, "leading: superseded", why, problem=problem, wake_s=0.1)
    name = silent_node_to_await(view)
    if name is None:
        return None
    why = f"waiting to hear from {name}: it may know that etcd was restored from a backup"
    return make_decision(view, "leading: listen", why, wake_s=0.05)
