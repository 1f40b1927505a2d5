"""Finds the standbys that have replayed WAL which the running primary has lost (S15).

A primary sends only flushed WAL, so it is never behind a record that is older than the look at it.
That evidence ends when it writes past the standby.  So the state lists the standby until its data is marked.
A snapshot with the machine's memory leaves lasting evidence: etcd has renewals that the agent does not remember.
"""

from collections.abc import Iterator
from dataclasses import replace

from flightmode.model.cluster.cluster_state import ClusterState, StandbyAhead
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.member import MemberRecord, ObservedMember
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.wal.lsn import Lsn


def list_standbys_ahead(view: View, state: ClusterState) -> tuple[StandbyAhead, ...]:
    """Return what the leader's next swap records."""
    known = {each.name: each for each in (*_find_standbys(view, state), *view.memory.standbys_ahead, *state.ahead)}
    return tuple(known[name] for name in sorted(known) if _needs_mark(view.store.find_member(name)))


def track_standbys_ahead(view: View, state: ClusterState, memory: DecisionMemory) -> DecisionMemory:
    """Keep a leader's evidence until it has a primary, and its findings until a swap records them."""
    is_primary = view.server.run is PostgresRunState.PRIMARY
    # Until then, another machine with this name may be the one that renews.
    is_renewing = view.renewed is not None and view.renewed.term == state.term
    is_counting = is_renewing or memory.renewal_seen is not None
    return replace(
        memory,
        standbys_ahead=list_standbys_ahead(view, state),
        last_as_primary=None if is_primary else _find_last_primary_record(view),
        renewal_seen=max(state.renewal, memory.renewal_seen or 0) if is_counting else None,
        was_set_back=not _does_primary_go_on(view) and _was_set_back(view, state),
    )


def _does_primary_go_on(view: View) -> bool:
    """A freeze voids the renewal.  The fence may then stop the primary, and an unlisted standby saves all commits."""
    return view.server.run is PostgresRunState.PRIMARY and view.renewed is not None


def _was_set_back(view: View, state: ClusterState) -> bool:
    """Only the leader renews within a term, and each of its looks adds at most one renewal (S1)."""
    memory = view.memory
    if memory.term != state.term or memory.renewal_seen is None:
        return False
    has_namesake = memory.namesake_s is not None and view.now_s - memory.namesake_s <= view.policy.member_fresh_s
    is_alone = _find_own_record(view) is not None and not has_namesake
    return memory.was_set_back or (is_alone and state.renewal > memory.renewal_seen + 1)


def _find_last_primary_record(view: View) -> MemberRecord | None:
    """Return this machine's last record as a primary.  It is always older than this look."""
    own = _find_own_record(view)
    return own if own is not None and own.run is PostgresRunState.PRIMARY else view.memory.last_as_primary


def _find_own_record(view: View) -> MemberRecord | None:
    own = view.store.find_member(view.me.name)
    return own if own is not None and own.machine == view.machine else None


def _find_standbys(view: View, state: ClusterState) -> Iterator[StandbyAhead]:
    if view.server.run is not PostgresRunState.PRIMARY:
        yield from _find_mismatched_standby(view, state)
        return
    own, was_set_back = _find_last_primary_record(view), _does_primary_go_on(view) and _was_set_back(view, state)
    for seen in view.store.members:
        member = seen.member
        if member.name in (view.me.name, *state.passed_over):
            continue
        # A node becomes a standby only through its agent, which then publishes the term.
        if was_set_back and (member.term >= state.term or member.run is PostgresRunState.STANDBY):
            yield StandbyAhead(member.name, max(member.replayed, (own or view.server).position))
        elif member.run is not PostgresRunState.STANDBY:
            # A stopped node proves nothing: pg_rewind leaves it at a position that the primary may not have flushed.
            continue
        elif _is_ahead(view, seen):
            yield StandbyAhead(member.name, member.replayed)
        elif own is not None and _is_lost(view, own, own.position) and _may_have_streamed_unseen(view, member, own):
            yield StandbyAhead(member.name, own.position)


def _find_mismatched_standby(view: View, state: ClusterState) -> Iterator[StandbyAhead]:
    """A start's finding counts only until its primary runs: the standby may then make a new copy."""
    result = view.job_result(JobKind.MATCH) if view.memory.is_wal_unproven else None
    match = result.match if result is not None and result.term == state.term else None
    if match is not None and not match.is_equal and (member := view.store.find_member(match.standby)) is not None:
        yield StandbyAhead(member.name, member.replayed)


def _may_have_streamed_unseen(view: View, member: MemberRecord, own: MemberRecord) -> bool:
    """PostgreSQL streams on without its agent, and nobody takes samples then."""
    return member.following == own.name and (own.wall_s or 0) - (member.wall_s or 0) > view.policy.member_fresh_s


def _is_ahead(view: View, seen: ObservedMember) -> bool:
    # The records of an agent's first read have no date.  A renewal shows that this look came after that read.
    if view.renewed is None or seen.changed_s >= view.looked_s:
        return False
    return _is_lost(view, seen.member, _find_least_flushed(seen.member.replayed, view.server.retention.segment_bytes))


def _is_lost(view: View, member: MemberRecord, flushed: int) -> bool:
    server = view.server
    if server.data is None or server.history is None or flushed <= server.position:
        return False
    return (member.system_identifier, member.history) == (server.data.system_identifier, server.history)


def _find_least_flushed(replayed: Lsn, segment_bytes: int) -> int:
    """The replay of a WAL switch jumps to the segment's end, while the primary may still flush the padding."""
    return replayed if replayed % segment_bytes else replayed - segment_bytes + 1


def _needs_mark(member: MemberRecord | None) -> bool:
    """An older release sets no mark, so its new copy ends the entry."""
    if member is None:
        return True
    return member.ahead_until is None and member.run is not PostgresRunState.ABSENT and member.job != JobKind.CLONE
