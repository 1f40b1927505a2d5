"""Updates the memory from the current observations, before anything is decided.

A new term clears everything except the last published record and what is known of a namesake.
"""

from dataclasses import replace
from operator import attrgetter
from typing import Any, Final

from flightmode.decide.duplicate_name import namesake, of_another_machine
from flightmode.decide.requests import wanted
from flightmode.decide.successor import successor_of
from flightmode.errors import SyncNamesUnproven
from flightmode.model.cluster import Mode, RequestKind
from flightmode.model.memory import Memory, Watched
from flightmode.model.server import Replica, Run
from flightmode.model.view import JobKind, View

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


def refresh(view: View) -> View:
    """Return the view with its memory updated from the current observations."""
    state = view.store.state
    memory = view.memory
    if state is not None and memory.term != state.term:
        memory = Memory(
            term=state.term,
            published=memory.published,
            published_s=memory.published_s,
            namesake=memory.namesake,
            namesake_s=memory.namesake_s,
        )
    memory = _namesake(view, memory)
    memory = _task(view, memory)
    memory = _heard_of_wal(view, memory)
    watched = _watched(view, memory)
    if watched != memory.watched:
        memory = replace(memory, watched=watched)
    if state is not None and state.leader == view.me.name:
        memory = _as_leader(view, memory)
    return view if memory is view.memory else replace(view, memory=memory)


def _namesake(view: View, memory: Memory) -> Memory:
    """Remember a second machine with this name. Both write one record, so a read shows only one.

    No machine can publish while etcd is unreachable, so that time doesn't count as silence.
    """
    if not view.store.reachable:
        there = namesake(replace(view, memory=memory))
        return memory if there is None else replace(memory, namesake=there, namesake_s=view.now_s)
    theirs = of_another_machine(view)
    if theirs is None or view.now_s - theirs.changed_s > view.policy.member_fresh_s:
        return memory
    return replace(memory, namesake=theirs.member.machine, namesake_s=theirs.changed_s)


def _task(view: View, memory: Memory) -> Memory:
    """Forget the task once its request is gone, even if the reply to the removal was lost.

    Otherwise a leader would keep announcing a stop, and the proxies would hold all clients (S7).
    """
    if memory.task is None:
        return _taken_over(view, memory)
    if any(each.id == memory.task for each in view.store.requests):
        return memory
    return replace(memory, task=None, task_stage="")


def _taken_over(view: View, memory: Memory) -> Memory:
    """Resume a requested restart if PostgreSQL is down: an earlier agent process has stopped it.

    Only the request still shows that PostgreSQL must start again, even during a pause.
    """
    request = wanted(view, RequestKind.RESTART)
    if request is None or request.node is None or view.server.run is not Run.STOPPED:
        return memory
    return replace(memory, task=request.id, task_stage="stop", task_since_s=view.now_s)


def _heard_of_wal(view: View, memory: Memory) -> Memory:
    """Record when the leader's PostgreSQL last sent this standby anything.

    If there is no WAL receiver, or it has just exited, a higher WAL position is the only evidence.
    """
    server, receiver = view.server, view.server.receiver
    if server.run is not Run.STANDBY:
        # Without a running standby the primary's silence can't be observed, so assume it is alive.
        return memory if memory.wal_heard_s is None else replace(memory, wal_heard_s=view.now_s)
    heard_s = memory.wal_heard_s
    if receiver is not None and receiver.heard_ago_s is not None:
        now_s = view.now_s - max(0.0, receiver.heard_ago_s)
        heard_s = now_s if heard_s is None else max(now_s, heard_s)
    elif server.position > memory.wal_seen:
        heard_s = view.now_s
    return replace(memory, wal_heard_s=heard_s, wal_seen=server.position)


def _as_leader(view: View, memory: Memory) -> Memory:
    """Track the leader's PostgreSQL: when it began to start, to run as primary, or to die."""
    if view.server.run is Run.PRIMARY:
        return _as_primary(view, memory)
    # A killed PostgreSQL may look silent or starting until its last process is gone.
    there = view.server.run in (Run.DYING, Run.SILENT, Run.STARTING)
    dying_since_s = memory.dying_since_s if there else None
    if view.server.run is Run.DYING and dying_since_s is None:
        dying_since_s = view.now_s
    if dying_since_s != memory.dying_since_s:
        memory = replace(memory, dying_since_s=dying_since_s)
    memory = _standing(view, memory)
    unguarded_s = _unguarded_since_s(view, memory)
    if unguarded_s != memory.unguarded_since_s:
        memory = replace(memory, unguarded_since_s=unguarded_s)
    gone = view.server.run in (Run.STOPPED, Run.DYING)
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
    starting = view.server.run is Run.STARTING and not stopping and not dying
    if starting and memory.starting_since_s is None:
        memory = replace(memory, starting_since_s=view.now_s)
    return memory


def _as_primary(view: View, memory: Memory) -> Memory:
    """Update the memory of a running primary. Returns the same object if nothing has changed."""
    since_s = view.now_s if memory.primary_since_s is None else memory.primary_since_s
    unfit_since_s = _unfit_since_s(view, memory)
    if unfit_since_s != memory.unfit_since_s:
        memory = replace(memory, unfit_since_s=unfit_since_s)
    admit_from = memory.admit_from or view.server.position
    overruled = _overruled(view, memory)
    known = (memory.primary_since_s, memory.admit_from, memory.overruled)
    if known == (since_s, admit_from, overruled) and _ON_THE_WAY(memory) == _ARRIVED:
        return memory
    return replace(
        memory,
        primary_since_s=since_s,
        admit_from=admit_from,
        overruled=overruled,
        **_UNTIL_PRIMARY,
    )


def _unfit_since_s(view: View, memory: Memory) -> float | None:
    """Return since when the sync standby has been unable to take over, or None.

    An etcd outage resets this time, because the standby can't publish its record then.
    """
    state = view.store.state
    fits = state is None or state.mode is not Mode.SYNC or successor_of(view) is not None
    if fits or not view.store.reachable:
        return None
    return view.now_s if memory.unfit_since_s is None else memory.unfit_since_s


def _standing(view: View, memory: Memory) -> Memory:
    """Track since when replay has stood still during a promotion.

    A promotion first replays all received WAL, so a long promotion need not be stuck.
    """
    asked = memory.promote_asked and view.server.run is Run.STANDBY
    at = view.server.replayed if asked else None
    if at == memory.standing_at:
        return memory
    return replace(memory, standing_at=at, standing_since_s=view.now_s if asked else None)


def _unguarded_since_s(view: View, memory: Memory) -> float | None:
    if view.fence.reachable or view.server.run is not Run.STANDBY:
        return None
    return view.now_s if memory.unguarded_since_s is None else memory.unguarded_since_s


def _overruled(view: View, memory: Memory) -> bool:
    """Whether synchronous_standby_names was set outside Flightmode.

    In mode sync, the names then differ from the sync set. In mode solo, Flightmode's own setting
    has failed to take effect.
    """
    server, state, since_s = view.server, view.store.state, memory.primary_since_s
    assert state is not None
    if state.mode is Mode.SYNC:
        return server.admits_clients and server.sync_names != state.sync
    if since_s is None or server.sync_since is not None:
        return False
    result = view.result(JobKind.SYNC_NAMES)
    if result is not None and result.ended_s > since_s and result.error is not None:
        return memory.overruled or result.code == SyncNamesUnproven.code
    return memory.overruled


def _watched(view: View, memory: Memory) -> tuple[Watched, ...]:
    """Track each streaming standby: since when it streams, and its last sign of life.

    A standby that stopped streaming is kept for a moment.  When a postmaster dies, its walsenders
    go first, and our session may still answer until the fence has noticed.  That moment is counted
    from observation to observation, so a slow answer from etcd doesn't use it up.
    """
    if view.server.run in (Run.SILENT, Run.STARTING):
        # PostgreSQL does not answer, so there is no evidence that a standby has gone.
        return memory.watched
    if view.server.run is not Run.PRIMARY:
        return ()
    looked_s = view.looked_s

    def gone_s(watched: Watched) -> float:
        return looked_s if watched.gone_s is None else watched.gone_s

    before = {watched.name: watched for watched in memory.watched}
    streaming = [row for row in view.server.replicas if row.streaming]
    there = [_watch(row, before.pop(row.name, None), view) for row in streaming]
    gone = (replace(watched, gone_s=gone_s(watched)) for watched in before.values())
    return (*there, *(each for each in gone if looked_s - gone_s(each) < _GONE_S))


def _watch(row: Replica, before: Watched | None, view: View) -> Watched:
    """Update one standby's entry from its row in pg_stat_replication.

    A sign of life is a higher flush position, or a new reply on a connection that has lasted.
    Connecting alone is none, or a standby that keeps reconnecting without flushing would never
    count as lost. The reply time comes from the standby's clock, so it is compared only with its
    last value.
    """
    now_s = view.now_s
    seen = Watched(row.name, now_s, now_s, row.reply_marker, row.flushed, row.pid)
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
