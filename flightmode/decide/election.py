"""Decides whether this standby claims the lead, and orders the steps of the claim (S3).

Reason -> preconditions -> detach and verify -> one compare-and-swap. After the detach, the old
primary can't acknowledge another commit (I3): it waits for this node, which no longer receives its
WAL. Following again undoes every step before the swap. After the swap, either this node holds the
term, or another node changed the state first and nothing was lost.
"""

from dataclasses import dataclass, replace

from flightmode.decide.builders import AT_ONCE_S, SOON_S, make_decision
from flightmode.decide.detect_leader_host_loss import (
    find_second_observer,
    leader_silence_s,
    longer_wait_reason,
    term_if_leader_lost,
)
from flightmode.decide.detect_restored_etcd import evidence_of_newer_state
from flightmode.decide.duplicate_node_name import find_duplicate_machine
from flightmode.decide.next_timeline import list_skips_for, timeline_for_claim
from flightmode.decide.operator_requests import request_for_this_node
from flightmode.decide.primary_permission import build_swap, cluster_state_of, leader_ttl_s, state_unchanged_s
from flightmode.decide.recovery.forced_failover import (
    await_completion,
    build_forced_outcome,
    decide_completion,
    is_completing,
)
from flightmode.decide.unusable_data import unusable_data_reason
from flightmode.model.cluster.action import Detach, FinishRequest, SwapState
from flightmode.model.cluster.cluster_state import ClusterRequest, CommitMode, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import NodeKind
from flightmode.model.cluster.old_sentences import FORCED, WAITED_LONGER
from flightmode.model.cluster.term_cause import TermCause, TermKind
from flightmode.model.cluster.view import View
from flightmode.model.postgres.major_upgrade import UpgradePhase
from flightmode.model.postgres.postgres_state import PostgresRunState


@dataclass(frozen=True, slots=True)
class _ClaimReason:
    """Why this node claims, for programs and for people."""

    kind: TermKind
    text: str
    silent_s: float | None = None


def decide_election(view: View) -> Decision | None:
    """The next step of a claim; None: this node has no reason, or no right, to claim."""
    reason = _reason_to_claim(view) if evidence_of_newer_state(view) is None else None
    # A forced failover may be unnecessary: prefer a claim that loses no data.
    forced = _forced_failover_request(view) if reason is None else None
    if forced is not None:
        reason = _forced_reason_if_ready(view, forced)
    if reason is None or not _can_claim(view):
        return None
    if view.server.following is not None or view.server.receiver is not None:
        why = f"{reason.text}: detaching first, so that the old primary can't acknowledge more commits"
        # PostgreSQL stops a remaining WAL receiver in its own time: polling faster does not help.
        wake_s = SOON_S if view.server.following is None else AT_ONCE_S
        return make_decision(view, "following: detach", why, Detach(view.memory.term), wake_s=wake_s)
    if forced is not None and (step := decide_completion(view, forced)) is not None:
        return step
    why = f"{reason.text}; detached at {view.server.position}: claiming the lead"
    actions: tuple[SwapState | FinishRequest, ...] = (_build_claim_swap(view, reason, forced),)
    if forced is not None:
        actions = (*actions, build_forced_outcome(view, forced))
    return make_decision(view, "following: claim", why, *actions, wake_s=AT_ONCE_S)


def claim_while_stopped(view: View) -> Decision | None:
    """The claim of a standby that was stopped for a major upgrade. It is detached as it is."""
    reason = _reason_to_claim(view)
    if reason is None or evidence_of_newer_state(view) is not None:
        return None
    if unusable_data_reason(view, view.server.data) is not None or not _can_claim(view, PostgresRunState.STOPPED):
        return None
    why = f"{reason.text}: claiming the lead, with the old version's data"
    return make_decision(view, "following: claim", why, _build_claim_swap(view, reason, None), wake_s=AT_ONCE_S)


def is_paused(view: View) -> bool:
    """Whether a pause applies. Followers add a grace period, because wall clocks differ (I7)."""
    pause = cluster_state_of(view).pause
    return pause is not None and view.wall_s < pause.until_wall_s + view.policy.pause_grace_s


def has_active_promise(view: View) -> bool:
    """Whether this node's promise to the leader not to claim is still running (S6)."""
    return view.now_s < view.granted_until_s


def _may_have_promised(view: View) -> bool:
    """Whether a promise of an earlier agent process may still run. It lasts one ttl at most."""
    since_s = view.store.first_read_s
    return since_s is None or view.now_s - since_s < leader_ttl_s(view)


def _reason_to_claim(view: View) -> _ClaimReason | None:
    """The reason to claim (S3.1). Only a node in the recorded sync set can have one (I5)."""
    state = cluster_state_of(view)
    if state.mode is not CommitMode.SYNC or view.me.name not in state.sync or is_paused(view):
        return None
    if state.handover is not None and state.handover.to == view.me.name:
        return _ClaimReason(TermKind.HANDOVER, state.handover.why)
    if has_active_promise(view):
        return None
    upgrade = state.upgrade
    if upgrade is not None and upgrade.phase is UpgradePhase.RETURNING and not _may_have_promised(view):
        return _ClaimReason(TermKind.UPGRADE_GIVEN_UP, f"the upgrade to PostgreSQL {upgrade.new_major} was given up")
    if state_unchanged_s(view) >= leader_ttl_s(view):
        silent_s = round(state_unchanged_s(view), 1)
        return _ClaimReason(TermKind.LEASE_EXPIRED, f"{state.leader} has been silent for {silent_s:.1f} s", silent_s)
    return _host_lost_reason(view)


def _host_lost_reason(view: View) -> _ClaimReason | None:
    """Return the fast path's reason to claim: two nodes miss every sign of the leader's host.

    The fast path only saves the wait for the ttl. As on the slow path, the detach and the swap stop
    the old primary from acknowledging commits.
    """
    other = find_second_observer(view)
    if term_if_leader_lost(view) is None or other is None:
        return None
    leader, me, silent_s = cluster_state_of(view).leader, view.me.name, round(leader_silence_s(view) or 0.0, 1)
    reason = f"{leader} is lost: {me} and {other.name} have heard nothing of it for {silent_s:.1f} s"
    # A node does not see its own stall, so only the other one may know of it.
    stall = longer_wait_reason(view) or other.waited_because
    if stall is None:
        return _ClaimReason(TermKind.HOST_LOST, reason, silent_s)
    return _ClaimReason(TermKind.HOST_LOST_LATE, f"{reason}{WAITED_LONGER}{stall}", silent_s)


def _can_claim(view: View, run: PostgresRunState = PostgresRunState.STANDBY) -> bool:
    """Whether this node meets the preconditions for a claim (S3.2)."""
    state, data = cluster_state_of(view), view.server.data
    ours = data is None or data.system_identifier == state.system_identifier
    return (
        view.server.run is run
        # Without its fence this node can't promote, and no node could take the term back (S4).
        and view.fence.reachable
        # Commits acknowledged under this node's name may be on the other machine (I2).
        and find_duplicate_machine(view) is None
        and view.job is None
        and ours
        and view.memory.term == state.term
        and view.server.disk_free >= view.policy.disk_floor
    )


def _build_claim_swap(view: View, reason: _ClaimReason, forced: ClusterRequest | None) -> SwapState:
    state = cluster_state_of(view)
    passed_over = {*state.passed_over}
    if forced is not None:
        # A third node may hold more acknowledged commits than this node.
        passed_over |= {state.leader, *view.policy.database_nodes, *_nodes_with_member_record(view)}
    claimed = replace(
        state,
        term=state.term + 1,
        leader=view.me.name,
        previous=state.leader,
        mode=CommitMode.SOLO,
        sync=(),
        handover=None,
        given=False,
        reason=reason.text,
        cause=TermCause(state.term + 1, reason.kind, reason.silent_s),
        since_wall_s=view.wall_s,
        passed_over=tuple(sorted(passed_over - {view.me.name})),
        timeline=timeline_for_claim(view, forced=forced is not None),
    )
    claimed = replace(claimed, skips=list_skips_for(view, claimed.timeline, is_start=False))
    history = claimed.build_leader_change(view.server.position)
    return replace(build_swap(view, "claim", claimed), history=history)


def _nodes_with_member_record(view: View) -> set[str]:
    """All database nodes with a member record, including any not in this node's flightmode.toml.

    While a machine is being replaced, that file lacks the outgoing or the incoming node, and both
    hold data (I10). The age of a record does not matter: an absent node may hold the most data.
    """
    told = (seen.member for seen in view.store.members)
    return {member.name for member in told if member.kind is NodeKind.DATABASE}


def forced_claim_reason(view: View) -> str | None:
    """Why this node claims although acknowledged commits may be missing here; None: it does not."""
    forced = _forced_failover_request(view)
    reason = None if forced is None else _forced_reason_if_ready(view, forced)
    return None if reason is None else reason.text


def await_forced_completion(view: View) -> Decision | None:
    """Leave PostgreSQL to the job of a forced failover, which may stop and start it.  None: no such job runs."""
    forced = _forced_failover_request(view) if is_completing(view) else None
    return None if forced is None else await_completion(view, forced)


def is_completion_unwanted(view: View) -> bool:
    """Whether the job of a forced failover has outlived its request, and keeps this node detached."""
    return is_completing(view) and _forced_failover_request(view) is None and view.memory.comparing_since_s is None


def _forced_failover_request(view: View) -> ClusterRequest | None:
    """Return the unexpired request for a forced failover to this node, or None."""
    request = request_for_this_node(view, RequestKind.FAILOVER)
    if request is None or request.node != view.me.name or request.expires_wall_s < view.wall_s:
        return None
    return None if request.trust_backups else request


def _forced_reason_if_ready(view: View, request: ClusterRequest) -> _ClaimReason | None:
    """Return the reason for a forced claim, or None while the claim must wait.

    It waits until the old leader's lease, and any promise of this node, has expired. A leader in
    mode solo has no deadline, and a leader with a standby's promise has a later one (S6). Such a
    leader may acknowledge commits until it learns of the claim. The person was warned of this
    (docs/guarantees.md).
    """
    if state_unchanged_s(view) < leader_ttl_s(view) or has_active_promise(view):
        return None
    return _ClaimReason(TermKind.FORCED, f"{request.asked_by}{FORCED}")
