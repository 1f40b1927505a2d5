"""The sync set: the standbys that hold every acknowledged commit (S2).

Two lists matter: the standbys that PostgreSQL waits for (synchronous_standby_names), and the
standbys that etcd records as promotable (`state.sync`). Commits must wait for every promotable
standby. So the names are set and proven BEFORE etcd records a standby, and cleared only AFTER etcd
has recorded its removal. (Patroni's quorum resolver and CloudNativePG's formula R + W > N state the
same rule for larger sets. With one promotable standby, it reduces to this order.)

The *holder* in this module is the standby in `state.sync`.
"""

from dataclasses import replace

from flightmode.decide.builders import IDLE_S, SOON_S
from flightmode.decide.detect_leader_host_loss import host_silence_s
from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.primary_permission import (
    build_swap,
    cluster_state_of,
    fence_actions,
    is_solo_confirmed,
    permission_deadline_s,
)
from flightmode.decide.successor import find_successor
from flightmode.decide.witness_wait import build_solo_names
from flightmode.model.cluster.action import Action, LiftFence, SetSyncNames
from flightmode.model.cluster.cluster_state import CommitMode
from flightmode.model.cluster.decision_memory import DecisionMemory, WatchedStandby
from flightmode.model.cluster.member import NO_FENCE
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import PostgresRunState

# A standby that lags by more than this is not made synchronous: commits would stall on it.
_CAUGHT_UP_BYTES = 1 << 20
# How long the holder may be unable to take over before another standby replaces it.
_UNFIT_S = 5.0
# The swap that adds a standby needs this much permission left, or it waits for the next renewal.
_PERMISSION_LEFT_S = 0.5
# That swap also needs a renewal confirmed within this many intervals. There is none while etcd's
# replies are getting lost.
_RENEWALS_AGO = 1.5

Step = tuple[str, tuple[Action, ...], DecisionMemory] | None
"""The reason, the actions and the new memory; None: the sync set needs no change."""


def next_sync_set_step(view: View) -> Step:
    """The next step towards the right sync set, on a leader whose Postgres is primary."""
    if cluster_state_of(view).mode is CommitMode.SYNC:
        return _maintain_sync_standby(view)
    return _add_sync_standby(view)


def _maintain_sync_standby(view: View) -> Step:
    (holder, *_) = cluster_state_of(view).sync
    if view.server.admits_clients and view.server.sync_names != (holder,):
        return _go_solo_on_override(view, holder)
    relieved = _should_replace_standby(view, holder)
    lost = (
        not is_standby_alive(view, holder)
        and not _has_just_disconnected(view, holder)
        and not _has_primary_just_started(view)
    )
    if lost and not relieved and _may_be_local_fault(view, holder):
        return None
    if relieved or lost:
        solo = replace(cluster_state_of(view), mode=CommitMode.SOLO, sync=())
        term = cluster_state_of(view).term
        what = "is being replaced by another standby" if relieved else "is silent"
        why = f"{holder} {what}: recording that {view.me.name} goes on without a standby"
        # The actions after the swap run only if it is confirmed. They can't wait for the next
        # iteration: etcd may be gone by then, and a leader in mode solo must neither be fenced (I6)
        # nor wait for a standby.
        alone = (build_swap(view, "degrade", solo), LiftFence(term), build_solo_names(view, term))
        return why, alone, _record_removal(view, holder)
    if (view.server.sync_names != (holder,) or _is_sync_wait_unproven(view)) and view.job is None:
        why = f"commits must wait for {holder}: setting synchronous_standby_names again"
        return why, (SetSyncNames(cluster_state_of(view).term, (holder,)),), view.memory
    return None


def _record_removal(view: View, holder: str) -> DecisionMemory:
    """Remember this removal, and the one before it if the holder flaps.

    An unanswered swap is sent again. That is the same removal, unless the holder was named in between.
    """
    others = [pair for pair in view.memory.removed if pair[0] != holder]
    own = [pair for pair in view.memory.removed if pair[0] == holder]
    earlier = own[-1:] if view.memory.named == holder else own[-2:-1]
    recent = [pair for pair in earlier if view.now_s - pair[1] < view.policy.flap_window_s]
    removed = (*others, *recent, (holder, view.now_s))
    return replace(view.memory, removed=removed, removed_at=view.server.position, named=None)


def _find_stable_time_s(view: View, watched: WatchedStandby) -> float:
    """The time from which a standby has streamed for long enough.

    One loss is no flapping. Each second without a standby is a second in which no node can take over.
    """
    policy, removals = view.policy, [at_s for name, at_s in view.memory.removed if name == watched.name]
    is_flapping = len(removals) > 1 and view.now_s - removals[-1] < policy.flap_window_s
    # Count from the removal: the standby may have kept streaming while commits did not wait.
    return max((watched.since_s, *removals)) + (policy.stable_after_flap_s if is_flapping else policy.stable_for_s)


def _may_be_local_fault(view: View, holder: str) -> bool:
    """Whether the fault may be on this node, while the holder reports that it could take over.

    If the leader records mode solo while its own disk accepts no writes, no node can serve. A hang
    is detected and ended within twice `hang_after_s` (S10).
    """
    watched, policy = _find_watched_standby(view, holder), view.policy
    if watched is None or cluster_state_of(view).pause is not None or find_successor(view) != holder:
        return False
    if view.now_s - watched.spoke_s >= 2 * policy.hang_after_s:
        return False
    return view.probe.failing_since_s is not None or _is_probe_outdated(view, watched)


def needs_disk_probe(view: View) -> bool:
    """Whether the holder may count as lost in the next iteration, with our own disk unchecked.

    If the probe started only then, every waiting commit would also have to wait for the probe.
    """
    state = view.store.state
    if state is None or state.leader != view.me.name or state.mode is not CommitMode.SYNC:
        return False
    watched = _find_watched_standby(view, state.sync[0])
    if watched is None or view.probe.failing_since_s is not None:
        return False
    return loss_check_delay_s(view) < IDLE_S and _is_probe_outdated(view, watched)


def _is_probe_outdated(view: View, holder: WatchedStandby) -> bool:
    """Whether the last successful probe started before the holder's last sign of life."""
    return view.probe.passed_s is not None and view.probe.passed_s < holder.spoke_s


def _go_solo_on_override(view: View, holder: str) -> Step:
    """Record mode solo, because synchronous_standby_names was changed outside Flightmode.

    The holder may now lack acknowledged commits (I2). Once mode solo is recorded, Flightmode may
    set the names again.
    """
    memory = _record_removal(view, holder)
    solo = replace(cluster_state_of(view), mode=CommitMode.SOLO, sync=())
    why = f"PostgreSQL no longer waits for {holder}: recording that {view.me.name} is alone"
    return why, (build_swap(view, "degrade", solo), LiftFence(cluster_state_of(view).term)), memory


def _should_replace_standby(view: View, holder: str) -> bool:
    """Whether the holder should be replaced, and another standby can replace it at once.

    A holder should be replaced if it can't take over or is no longer in flightmode.toml. It stays
    until there is a replacement, because it may be the only other copy of the data.
    """
    since_s = view.memory.unfit_since_s
    unfit = since_s is not None and view.now_s - since_s >= _UNFIT_S
    gone = holder not in view.policy.database_nodes
    others = (name for name in view.policy.database_nodes if name not in (view.me.name, holder))
    return (unfit or gone) and any(_is_eligible_standby(view, name) for name in others)


def _is_sync_wait_unproven(view: View) -> bool:
    """Whether PostgreSQL has started, and commits are not yet proven to wait for the holder.

    After a start, commits don't wait until the checkpointer has read the names (syncrep.c).
    """
    return not view.server.admits_clients and view.server.sync_since is None


def _add_sync_standby(view: View) -> Step:
    term = cluster_state_of(view).term
    names = view.server.sync_names
    candidate = _choose_sync_candidate(view)
    if candidate is None:
        return clear_sync_standby_names(view)
    if names != (candidate,) or view.server.sync_since is None:
        if view.job is not None or _has_sync_job_just_failed(view):
            return None
        return (
            f"{candidate} is streaming and has caught up: making commits wait for it",
            (SetSyncNames(term, (candidate,)),),
            replace(view.memory, named=candidate),
        )
    if not view.fence.reachable:
        # The fence must have a deadline before a standby becomes promotable.
        return None
    if _is_setting_sync_names(view) or not _has_all_commits(view, candidate) or not _has_permission_time_left(view):
        return None
    passed_over = tuple(name for name in cluster_state_of(view).passed_over if name != candidate)
    sync = replace(cluster_state_of(view), mode=CommitMode.SYNC, sync=(candidate,), passed_over=passed_over)
    return (
        f"{candidate} holds every acknowledged commit: it becomes promotable",
        (*fence_actions(view, adding=True), build_swap(view, "add", sync)),
        replace(view.memory, named=candidate),
    )


def clear_sync_standby_names(view: View) -> Step:
    """Stop waiting for a standby. Only `witness_wait.py` ends the wait for the witness."""
    if view.server.sync_names == (view.policy.wal_witness,):
        return None
    busy = view.job is not None and not _is_setting_sync_names(view)
    if not view.server.sync_names or busy or not is_solo_confirmed(view):
        return None
    why = "mode solo is recorded: commits no longer wait for a standby"
    # The loss of a standby that etcd has not recorded yet stops writes just as long, so it counts too.
    name = view.server.sync_names[0]
    memory = _record_removal(view, name) if name == view.memory.named else view.memory
    return why, (build_solo_names(view, cluster_state_of(view).term),), memory


def is_standby_alive(view: View, name: str) -> bool:
    """Whether the standby streams and gave a sign of life within `standby_silent_s`.

    If its host is silent too, a shorter silence counts as a loss: mode solo is always safe once it
    is recorded.
    """
    watched = _find_watched_standby(view, name)
    if watched is None or watched.gone_s is not None:
        return False
    silent_s, lost_s = view.now_s - watched.spoke_s, view.policy.standby_lost_s
    host_lost = 0 < lost_s <= host_silence_s(view, name) and silent_s >= lost_s / 2
    return silent_s < view.policy.standby_silent_s and not host_lost


def loss_check_delay_s(view: View) -> float:
    """The delay until the next iteration, short enough to notice the loss of the holder's host."""
    lost_s, state = view.policy.standby_lost_s, cluster_state_of(view)
    if state.mode is not CommitMode.SYNC:
        return IDLE_S
    watched = _find_watched_standby(view, state.sync[0])
    if watched is not None and watched.gone_s is not None:
        return SOON_S
    if lost_s <= 0 or watched is None:
        return IDLE_S
    # Heartbeats and replication must both be silent: heartbeats may be blocked permanently.
    left_s = max(lost_s - host_silence_s(view, state.sync[0]), lost_s / 2 - (view.now_s - watched.spoke_s))
    return min(IDLE_S, max(SOON_S, left_s))


def catch_up_check_delay_s(view: View) -> float:
    """The delay until the next iteration, short while a candidate flushes the last WAL it needs.

    Until the leader sees that flush, losing the leader loses the commits that it acknowledges.
    Before that, the delay ends when a standby has streamed for long enough.
    """
    if cluster_state_of(view).mode is CommitMode.SYNC or _is_setting_sync_names(view):
        return IDLE_S
    if view.server.sync_since is None:
        left = (_find_stable_time_s(view, watched) - view.now_s for watched in view.memory.watched)
        return min((IDLE_S, *(max(SOON_S, left_s) for left_s in left if left_s > 0)))
    candidate = _choose_sync_candidate(view)
    if candidate is None or _has_all_commits(view, candidate):
        return IDLE_S
    return SOON_S


def _find_watched_standby(view: View, name: str) -> WatchedStandby | None:
    return next((w for w in view.memory.watched if w.name == name), None)


def _has_just_disconnected(view: View, name: str) -> bool:
    """Whether the standby has just stopped streaming, maybe because the local PostgreSQL is dying.

    This holds only while its last sign of life is recent. So a standby that keeps reconnecting
    counts as lost after the same silence as a standby that stays connected.
    """
    watched = _find_watched_standby(view, name)
    if watched is None or watched.gone_s is None:
        return False
    return view.now_s - watched.spoke_s < view.policy.standby_silent_s


def _has_primary_just_started(view: View) -> bool:
    """Whether the primary started so recently that its standby may still be reconnecting."""
    since_s = view.memory.primary_since_s
    return since_s is None or view.now_s - since_s < view.policy.standby_silent_s


def _choose_sync_candidate(view: View) -> str | None:
    """The standby to wait for: the one already named if it still qualifies, else the first."""
    fit = [name for name in view.policy.database_nodes if name != view.me.name and _is_eligible_standby(view, name)]
    named = [name for name in fit if name in view.server.sync_names]
    return next(iter(named or fit), None)


def _is_eligible_standby(view: View, name: str) -> bool:
    watched, row = _find_watched_standby(view, name), view.server.find_replica(name)
    if watched is None or row is None or not is_standby_alive(view, name):
        return False
    # A standby may reply again while the WAL towards it still waits for a retransmission.
    # After a restore in place, the primary itself may be before that position.
    is_stalled = row.flushed < view.memory.removed_at <= view.server.position
    if view.now_s < _find_stable_time_s(view, watched) or is_stalled:
        return False
    member = view.store.find_member(name)
    if member is None or not is_member_fresh(view, name) or member.fence_level == NO_FENCE:
        return False
    sound = member.run is PostgresRunState.STANDBY and member.problem is None
    roomy = member.disk_free >= view.policy.disk_floor
    return sound and roomy and view.server.position - row.flushed <= _CAUGHT_UP_BYTES


def _has_all_commits(view: View, name: str) -> bool:
    row, since = view.server.find_replica(name), view.server.sync_since
    return row is not None and since is not None and row.sync_state in ("sync", "quorum") and row.flushed >= since


def _is_setting_sync_names(view: View) -> bool:
    """Whether a job is setting the names now, so that their observed value is not proven yet."""
    return view.job is not None and view.job.kind == JobKind.SYNC_NAMES


def _has_permission_time_left(view: View) -> bool:
    """Whether there is time to learn the outcome of the swap that ends mode solo.

    The fence has a deadline from the moment that swap is sent (I8), and the deadline can't be
    lifted while the outcome is unknown. A leader in mode solo could then be fenced because of a
    standby that was never recorded (I6).
    """
    end_s, renewed = permission_deadline_s(view), view.renewed
    if end_s is None or renewed is None or end_s - view.now_s < _PERMISSION_LEFT_S:
        return False
    return view.now_s - renewed.sent_s <= _RENEWALS_AGO * view.policy.renew_every_s


def _has_sync_job_just_failed(view: View) -> bool:
    result = view.job_result(JobKind.SYNC_NAMES)
    return result is not None and result.error is not None and view.now_s - result.ended_s < view.policy.job_retry_s
