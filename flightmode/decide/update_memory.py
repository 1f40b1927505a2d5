"""Updates the memory from the current observations, before anything is decided.

A new term clears everything except the last published record, and what is known of a namesake and of the own WAL.
"""

from dataclasses import replace
from operator import attrgetter
from typing import Any, Final

from flightmode.decide.duplicate_node_name import find_duplicate_machine, record_by_other_machine
from flightmode.decide.forgotten_renewals import track_renewals
from flightmode.decide.operator_requests import request_for_this_node
from flightmode.decide.rejoin_backoff import track_rejoin_failures
from flightmode.decide.successor import find_successor
from flightmode.decide.witness_wait import track_witness
from flightmode.errors import SyncNamesUnproven
from flightmode.model.cluster.cluster_state import CommitMode, RequestKind
from flightmode.model.cluster.decision_memory import DecisionMemory, WatchedStandby
from flightmode.model.cluster.term_cause import TermKind
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import PostgresRunState, ReplicationRow
from flightmode.model.wal.longest_history import Copy, build_node_copy
from flightmode.model.wal.lsn import NOWHERE

# How long a standby that stopped streaming stays watched. A dying primary loses its walsenders
# first, which looks the same for a moment.
_GONE_S: Final = 0.1
_UNTIL_PRIMARY: Final[dict[str, Any]] = {
    "crashed": False,
    "fenced": False,
    "promoting_since_s": None,
    "starting_since_s": None,
    "dying_since_s": None,
    "standing_at": None,
    "standing_since_s": None,
    "unguarded_since_s": None,
}
"""The memory fields that are reset once PostgreSQL runs as primary, with their reset values."""
_ON_THE_WAY: Final = attrgetter(*_UNTIL_PRIMARY)
_ARRIVED: Final = tuple(_UNTIL_PRIMARY.values())


def refresh_memory(view: View) -> View:
    """Return the view with its memory updated from the current observations."""
    state = view.store.state
    memory = view.memory
    was_resumed_from_snapshot = memory.has_forgotten_renewals and view.server.run is PostgresRunState.STOPPED
    if state is not None and (memory.term != state.term or was_resumed_from_snapshot):
        leads_by_longest_history = state.term_cause.kind == TermKind.LONGEST_HISTORY
        memory = DecisionMemory(
            term=state.term,
            published=memory.published,
            published_s=memory.published_s,
            namesake=memory.namesake,
            namesake_s=memory.namesake_s,
            is_wal_unproven=memory.is_wal_unproven or leads_by_longest_history or was_resumed_from_snapshot,
            reported_wal=memory.reported_wal,
        )
    memory = _track_own_wal(view, memory)
    memory = _track_duplicate_name(view, memory)
    memory = _forget_finished_task(view, memory)
    memory = track_rejoin_failures(view, memory)
    memory = _track_last_wal_message(view, memory)
    memory = track_witness(view, memory)
    watched = _track_standbys(view, memory)
    if watched != memory.watched:
        memory = replace(memory, watched=watched)
    if state is not None and state.leader == view.me.name:
        memory = _update_leader_memory(view, memory)
        memory = track_renewals(view, state, memory)
    return view if memory is view.memory else replace(view, memory=memory)


def _track_own_wal(view: View, memory: DecisionMemory) -> DecisionMemory:
    """Note where this standby's WAL ends, and when the node's WAL needs no more comparing (S15)."""
    server = view.server
    if server.starved and memory.starved_at != server.replayed:
        memory = replace(memory, starved_at=server.replayed)
    if not memory.is_wal_unproven:
        return memory
    # This agent's first record replaces the last one of the agent before it.
    is_first_read = memory.published is None and not memory.reported_wal
    if _is_wal_proven(view) or (is_first_read and _has_only_agent_restarted(view)):
        return replace(memory, is_wal_unproven=False, reported_wal=(), survey_id=0)
    return replace(memory, reported_wal=_read_reported_wal(view)) if is_first_read else memory


def _is_wal_proven(view: View) -> bool:
    """Whether this node runs a primary, or a standby that has caught up with its leader."""
    server = view.server
    state = view.store.state
    if server.run is PostgresRunState.PRIMARY:
        return True
    if state is None:
        return view.store.reachable
    is_streaming = server.following == state.leader and server.receiver is not None and server.receiver.streaming
    leader = view.store.find_member(state.leader)
    return is_streaming and (leader is None or server.position >= leader.position)


def _has_only_agent_restarted(view: View) -> bool:
    """Whether this new agent finds a running standby, whose WAL the agent before it has proven."""
    record = view.store.find_member(view.me.name)
    state = view.store.state
    if state is None or record is None or record.wal_proven_in_boot != view.boot_id:
        return False
    if state.term_cause.kind == TermKind.LONGEST_HISTORY and record.term != state.term:
        # Such a term asks for a new proof, as `refresh_memory` would have noted in that agent.
        return False
    return view.server.run is record.run is PostgresRunState.STANDBY and view.server.position >= record.position


def _read_reported_wal(view: View) -> tuple[Copy, ...]:
    state = view.store.state
    record = view.store.find_member(view.me.name)
    if state is None or record is None or record.history is None:
        return ()
    if record.system_identifier != state.system_identifier:
        return ()
    # A primary's position may lie inside a record that it never completed.
    end = record.replayed if record.run is PostgresRunState.STANDBY else NOWHERE
    return (build_node_copy(record.name, record.history, end),)


def _track_duplicate_name(view: View, memory: DecisionMemory) -> DecisionMemory:
    """Remember a second machine with this name. Both write one record, so a read shows only one.

    No machine can publish while etcd is unreachable, so that time doesn't count as silence.
    """
    if not view.store.reachable:
        there = find_duplicate_machine(replace(view, memory=memory))
        return memory if there is None else replace(memory, namesake=there, namesake_s=view.now_s)
    theirs = record_by_other_machine(view)
    if theirs is None or view.now_s - theirs.changed_s > view.policy.member_fresh_s:
        return memory
    return replace(memory, namesake=theirs.member.machine, namesake_s=theirs.changed_s)


def _forget_finished_task(view: View, memory: DecisionMemory) -> DecisionMemory:
    """Forget the task once its request is gone, even if the reply to the removal was lost.

    Otherwise a leader would keep announcing a stop, and the proxies would hold all clients (S7).
    """
    if memory.task is None:
        return _resume_pending_restart(view, memory)
    if any(each.id == memory.task for each in view.store.requests):
        return memory
    return replace(memory, task=None, task_stage="")


def _resume_pending_restart(view: View, memory: DecisionMemory) -> DecisionMemory:
    """Resume a requested restart if PostgreSQL is down: an earlier agent process has stopped it.

    Only the request still shows that PostgreSQL must start again, even during a pause.
    """
    request = request_for_this_node(view, RequestKind.RESTART)
    if request is None or request.node is None or view.server.run is not PostgresRunState.STOPPED:
        return memory
    return replace(memory, task=request.id, task_stage="stop", task_since_s=view.now_s)


def _track_last_wal_message(view: View, memory: DecisionMemory) -> DecisionMemory:
    """Record when the leader's PostgreSQL last sent this standby anything.

    If there is no WAL receiver, or it has just exited, a higher WAL position is the only evidence.
    """
    server, receiver = view.server, view.server.receiver
    if server.run is not PostgresRunState.STANDBY:
        # Without a running standby the primary's silence can't be observed, so assume it is alive.
        return memory if memory.wal_heard_s is None else replace(memory, wal_heard_s=view.now_s)
    heard_s = memory.wal_heard_s
    if receiver is not None and receiver.heard_ago_s is not None:
        now_s = view.now_s - max(0.0, receiver.heard_ago_s)
        heard_s = now_s if heard_s is None else max(now_s, heard_s)
    elif server.position > memory.wal_seen:
        heard_s = view.now_s
    return replace(memory, wal_heard_s=heard_s, wal_seen=server.position)


def _update_leader_memory(view: View, memory: DecisionMemory) -> DecisionMemory:
    """Track the leader's PostgreSQL: when it began to start, to run as primary, or to die."""
    if view.server.run is PostgresRunState.PRIMARY:
        return _update_primary_memory(view, memory)
    # A killed PostgreSQL may look silent or starting until its last process is gone.
    there = view.server.run in (PostgresRunState.DYING, PostgresRunState.SILENT, PostgresRunState.STARTING)
    dying_since_s = memory.dying_since_s if there else None
    if view.server.run is PostgresRunState.DYING and dying_since_s is None:
        dying_since_s = view.now_s
    if dying_since_s != memory.dying_since_s:
        memory = replace(memory, dying_since_s=dying_since_s)
    memory = _track_replay_stall(view, memory)
    unguarded_s = _fence_down_since_s(view, memory)
    if unguarded_s != memory.unguarded_since_s:
        memory = replace(memory, unguarded_since_s=unguarded_s)
    gone = view.server.run in (PostgresRunState.STOPPED, PostgresRunState.DYING)
    fenced = view.fence.reachable and view.fence.expired
    if gone and memory.primary_since_s is not None:
        # A dying server refuses connections like a starting one, so forget that it seemed to start.
        memory = replace(memory, primary_since_s=None, admit_from=None, starting_since_s=None)
        memory = replace(memory, crashed=True, fenced=fenced)
    elif gone and fenced and not memory.crashed and not memory.fenced:
        # Only an earlier agent process saw PostgreSQL run, but the fence knows why it stopped.
        memory = replace(memory, fenced=True)
    # A server that is being stopped refuses connections as one that starts does.
    stopping = view.job is not None and view.job.kind == JobKind.STOP
    dying = memory.dying_since_s is not None
    starting = view.server.run is PostgresRunState.STARTING and not stopping and not dying
    if starting and memory.starting_since_s is None:
        memory = replace(memory, starting_since_s=view.now_s)
    return memory


def _update_primary_memory(view: View, memory: DecisionMemory) -> DecisionMemory:
    """Update the memory of a running primary. Returns the same object if nothing has changed."""
    since_s = view.now_s if memory.primary_since_s is None else memory.primary_since_s
    unfit_since_s = _standby_unfit_since_s(view, memory)
    if unfit_since_s != memory.unfit_since_s:
        memory = replace(memory, unfit_since_s=unfit_since_s)
    admit_from = memory.admit_from or view.server.position
    overruled = _is_sync_overridden(view, memory)
    known = (memory.primary_since_s, memory.admit_from, memory.overruled)
    if known == (since_s, admit_from, overruled) and _ON_THE_WAY(memory) == _ARRIVED:
        return memory
    return replace(memory, primary_since_s=since_s, admit_from=admit_from, overruled=overruled, **_UNTIL_PRIMARY)


def _standby_unfit_since_s(view: View, memory: DecisionMemory) -> float | None:
    """Return since when the sync standby has been unable to take over, or None.

    An etcd outage resets this time, because the standby can't publish its record then.
    """
    state = view.store.state
    fits = state is None or state.mode is not CommitMode.SYNC or find_successor(view) is not None
    if fits or not view.store.reachable:
        return None
    return view.now_s if memory.unfit_since_s is None else memory.unfit_since_s


def _track_replay_stall(view: View, memory: DecisionMemory) -> DecisionMemory:
    """Track since when replay has stood still during a promotion.

    A promotion first replays all received WAL, so a long promotion need not be stuck.
    """
    asked = memory.promote_asked and view.server.run is PostgresRunState.STANDBY
    at = view.server.replayed if asked else None
    if at == memory.standing_at:
        return memory
    return replace(memory, standing_at=at, standing_since_s=view.now_s if asked else None)


def _fence_down_since_s(view: View, memory: DecisionMemory) -> float | None:
    if view.fence.reachable or view.server.run is not PostgresRunState.STANDBY:
        return None
    return view.now_s if memory.unguarded_since_s is None else memory.unguarded_since_s


def _is_sync_overridden(view: View, memory: DecisionMemory) -> bool:
    """Whether synchronous_standby_names was set outside Flightmode.

    In mode sync, the names then differ from the sync set. In mode solo, Flightmode's own setting
    has failed to take effect.
    """
    server, state, since_s = view.server, view.store.state, memory.primary_since_s
    assert state is not None
    if state.mode is CommitMode.SYNC:
        return server.admits_clients and server.sync_names != state.sync
    if since_s is None or server.sync_since is not None:
        return False
    result = view.job_result(JobKind.SYNC_NAMES)
    if result is not None and result.ended_s > since_s and result.error is not None:
        return memory.overruled or result.error_code == SyncNamesUnproven.code
    return memory.overruled


def _track_standbys(view: View, memory: DecisionMemory) -> tuple[WatchedStandby, ...]:
    """Track each streaming standby: since when it streams, and its last sign of life.

    A standby that stopped streaming is kept for a moment.  When a postmaster dies, its walsenders
    go first, and our session may still answer until the fence has noticed.  That moment is counted
    from observation to observation, so a slow answer from etcd doesn't use it up.
    """
    if view.server.run in (PostgresRunState.SILENT, PostgresRunState.STARTING):
        # PostgreSQL does not answer, so there is no evidence that a standby has gone.
        return memory.watched
    if view.server.run is not PostgresRunState.PRIMARY:
        return ()
    looked_s = view.looked_s

    def gone_s(watched: WatchedStandby) -> float:
        return looked_s if watched.gone_s is None else watched.gone_s

    before = {watched.name: watched for watched in memory.watched}
    streaming = [row for row in view.server.replicas if row.streaming and row.name != view.policy.wal_witness]
    there = [_track_standby(row, before.pop(row.name, None), view) for row in streaming]
    gone = (replace(watched, gone_s=gone_s(watched)) for watched in before.values())
    return (*there, *(each for each in gone if looked_s - gone_s(each) < _GONE_S))


def _track_standby(row: ReplicationRow, before: WatchedStandby | None, view: View) -> WatchedStandby:
    """Update one standby's entry from its row in pg_stat_replication.

    A sign of life is a higher flush position, or a new reply on a connection that has lasted.
    Connecting alone is none, or a standby that keeps reconnecting without flushing would never
    count as lost. The reply time comes from the standby's clock, so it is compared only with its
    last value.
    """
    now_s = view.now_s
    seen = WatchedStandby(row.name, now_s, now_s, row.reply_marker, row.flushed, row.pid)
    if before is None:
        return seen
    went_on = row.pid == before.pid and before.gone_s is None
    since_s = before.since_s if went_on else now_s
    replied = row.reply_marker != before.marker and now_s - since_s >= _GONE_S
    if row.flushed <= before.flushed and not replied:
        return replace(seen, since_s=since_s, spoke_s=before.spoke_s, flushed=before.flushed)
    # A connection can survive a long silence, so restart the standby's stable time after one (S2).
    broken = now_s - before.spoke_s >= view.policy.standby_silent_s
    return replace(seen, since_s=now_s if broken else since_s)
