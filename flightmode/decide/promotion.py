"""Promotes the standby of a node that holds the term, or hands the term back.

A term that can't be used is an outage for all clients. So a leader that can't promote hands the
lead back to the previous leader, provided that no node was or will be promoted in this term (S3.6,
S7).
"""

from dataclasses import replace

from flightmode.decide.builders import AT_ONCE_S, SOON_S, backoff_delay_s, make_decision
from flightmode.decide.detect_restored_etcd import hold_if_state_outdated
from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.next_timeline import list_skips_for, timeline_for_promotion, timelines_to_skip
from flightmode.decide.primary_permission import (
    build_renewal,
    build_swap,
    cluster_state_of,
    fence_actions,
    is_solo_confirmed,
    is_state_confirmed,
)
from flightmode.decide.recovery.after_boot import hold_for_longest_history
from flightmode.decide.recovery.forced_failover import is_completing
from flightmode.errors import PromotionStuck
from flightmode.model.cluster.action import Promote, SetSyncNames, StopPostgres, SwapState
from flightmode.model.cluster.cluster_state import CommitMode
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.member import NO_FENCE
from flightmode.model.cluster.term_cause import TermCause, TermKind
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import PostgresRunState

# A promotion is stuck after this many times `promote_patience_s` without replay progress.
_STANDS_STILL = 4


def decide_promotion(view: View) -> Decision:
    """Take the next step to promote PostgreSQL, on a leader that still runs a standby (S3.5)."""
    state = cluster_state_of(view)
    if not is_state_confirmed(view):
        return make_decision(view, "leading: confirm", "confirming the term", build_renewal(view), wake_s=SOON_S)
    if not view.fence.reachable:
        return _wait_for_fence(view)
    if is_completing(view) and view.memory.comparing_since_s is None:
        why = "no WAL may be added after a promotion: waiting for that job to end"
        return make_decision(view, "leading: job", why, wake_s=SOON_S)
    since_s = view.memory.promoting_since_s
    if since_s is not None:
        return _await_promotion(view, since_s)
    held = hold_if_state_outdated(view) or hold_for_longest_history(view)
    if held is not None:
        return held
    if view.server.sync_names and is_solo_confirmed(view):
        why = "the new primary must not wait for the old one: clearing synchronous_standby_names"
        return make_decision(view, "leading: promote", why, SetSyncNames(state.term, ()), wake_s=SOON_S)
    memory = replace(view.memory, promoting_since_s=view.now_s, promote_asked=True)
    timeline = timeline_for_promotion(view)
    promote = Promote(state.term, timelines_to_skip(view, timeline))
    actions = (*fence_actions(view), *_swap_before_promotion(view, promote, timeline), promote)
    why = f"this node leads term {state.term} ({state.reason}): promoting PostgreSQL"
    return make_decision(view, "leading: promote", why, *actions, memory=memory, wake_s=AT_ONCE_S)


def _swap_before_promotion(view: View, promote: Promote, timeline: int) -> tuple[SwapState, ...]:
    """Return the swap that must precede the promotion. After a claim there is usually none."""
    state = replace(cluster_state_of(view), timeline=timeline)
    is_start = view.memory.new_timeline is not None or state.term_cause.kind == TermKind.LONGEST_HISTORY
    state = replace(state, skips=list_skips_for(view, timeline, is_start=is_start))
    if state.given:
        return (build_swap(view, "take up", replace(state, given=False)),)
    if promote.skipped and timeline > cluster_state_of(view).timeline:
        # No later claim could guess this number (B3).
        return (build_swap(view, "reserve timeline", state),)
    return ()


def accept_given_term(view: View) -> SwapState:
    """Accept a given term, so that it can't be taken back (S7). This comes BEFORE any promotion."""
    return build_swap(view, "take up", replace(cluster_state_of(view), given=False))


def _wait_for_fence(view: View) -> Decision:
    """Wait for the fence, and then hand the lead back if possible. A promotion needs a fence (S4).

    Without the fence PostgreSQL can't be stopped, so handing back requires certainty that no
    promotion is still pending.
    """
    since_s, previous = view.memory.unguarded_since_s, _handback_target(view)
    waited_s = 0.0 if since_s is None else view.now_s - since_s
    left_s = view.policy.promote_patience_s - waited_s
    why = "the fence does not answer, and without it PostgreSQL is not promoted"
    if left_s > 0:
        return make_decision(view, "leading: unguarded", why, wake_s=0.1)
    if previous is None or not _is_promotion_unrequested(view) or cluster_state_of(view).pause is not None:
        problem = PromotionStuck.with_code(f"the fence has not answered for {waited_s:.0f} s: nothing is promoted")
        return make_decision(view, "leading: unguarded", why, problem=problem)
    return _hand_back_leadership(view, previous, f"{why}: {previous} gets the lead back", view.memory)


def _is_promotion_unrequested(view: View) -> bool:
    """Whether neither this nor an earlier agent process has requested a promotion in this term."""
    first_life = view.store.saw_term_begin and not view.memory.promote_asked
    return first_life or cluster_state_of(view).given


def _await_promotion(view: View, since_s: float) -> Decision:
    waited_s = view.now_s - since_s
    state = cluster_state_of(view)
    if waited_s < view.policy.promote_patience_s:
        why = f"waiting for the promotion to finish ({waited_s:.1f} s)"
        wake_s = backoff_delay_s(waited_s)
        return make_decision(view, "leading: promoting", why, *fence_actions(view), wake_s=wake_s)
    stop = StopPostgres(state.term, fast=False, patience_s=0)
    if _handback_target(view) is None and _is_replay_stalled(view):
        why = "the promotion is stuck and no other node can lead: restarting PostgreSQL"
        return make_decision(view, "leading: promote anew", why, stop, wake_s=0.1)
    if _handback_target(view) is None:
        memory = replace(view.memory, promoting_since_s=None)
        why = "the promotion is taking too long and no other node can lead: trying again"
        problem = PromotionStuck.with_code(f"the promotion has not finished after {waited_s:.0f} s")
        return make_decision(view, "leading: promote again", why, memory=memory, problem=problem)
    why = "the promotion is taking too long: stopping PostgreSQL to give the lead back"
    return make_decision(view, "leading: give up", why, stop, wake_s=0.1)


def _is_replay_stalled(view: View) -> bool:
    """Whether replay has stalled for far longer than a slow disk or a WAL backlog can explain."""
    since_s = view.memory.standing_since_s
    return since_s is not None and view.now_s - since_s >= _STANDS_STILL * view.policy.promote_patience_s


def handle_crash_in_promotion(view: View) -> Decision:
    """Hand the lead back or restart PostgreSQL, after it went down during its promotion."""
    data, previous = view.server.data, _handback_target(view)
    memory: DecisionMemory = replace(view.memory, promoting_since_s=None)
    if data is not None and data.standby_signal and previous is not None:
        why = f"PostgreSQL was never promoted here: {previous} gets the lead back"
        return _hand_back_leadership(view, previous, why, memory)
    return make_decision(view, "leading: start over", "starting PostgreSQL again", memory=memory, wake_s=SOON_S)


def hand_back_unused_term(view: View) -> Decision | None:
    """Hand the lead back if PostgreSQL is dead, can't start and was never primary in this term."""
    data, previous = view.server.data, _handback_target(view)
    if data is None or data.was_primary or previous is None or cluster_state_of(view).pause is not None:
        return None
    if view.memory.is_wal_unproven and not _is_promotion_unrequested(view):
        # The disk may have forgotten a promotion.
        return None
    why = f"PostgreSQL is dead and was never promoted here: {previous} gets the lead back"
    return _hand_back_leadership(view, previous, why, view.memory)


def _handback_target(view: View) -> str | None:
    """Return the previous leader if it can take the lead back, or else None (S3.6)."""
    previous = cluster_state_of(view).previous
    member = view.store.find_member(previous) if previous else None
    if member is None or not is_member_fresh(view, member.name):
        return None
    if cluster_state_of(view).term_cause.kind == TermKind.LONGEST_HISTORY:
        return None
    if cluster_state_of(view).pg_upgrade_may_have_run:
        return None
    sound = member.run in (PostgresRunState.STOPPED, PostgresRunState.STANDBY) and member.job is None
    able = member.problem is None and member.fence_level != NO_FENCE
    return previous if sound and able else None


def _hand_back_leadership(view: View, previous: str, why: str, memory: DecisionMemory) -> Decision:
    """Give the lead back to `previous`.

    Call this only if no node was or will be promoted in this term (S3.6).
    """
    state = replace(
        cluster_state_of(view),
        term=cluster_state_of(view).term + 1,
        leader=previous,
        previous=view.me.name,
        mode=CommitMode.SOLO,
        sync=(),
        handover=None,
        given=False,
        reason=f"{view.me.name} could not be promoted",
        cause=TermCause(cluster_state_of(view).term + 1, TermKind.RETURNED),
        passed_over=tuple(name for name in cluster_state_of(view).passed_over if name != previous),
        since_wall_s=view.wall_s,
    )
    return make_decision(view, "leading: hand back", why, build_swap(view, "hand back", state), memory=memory)
