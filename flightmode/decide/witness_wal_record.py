"""Adds the witness's WAL to the leader's member record.  No decision depends on it."""

from dataclasses import replace

from flightmode.decide.wal_order import summarize_witness_wal
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import PostgresRunState


def add_witness_wal(view: View, record: MemberRecord) -> MemberRecord:
    """Add how far the witness is, and since when it lacks WAL.

    A leader whose PostgreSQL is down repeats its last report: a forced failover needs it then.
    A new term and a new agent process count the time from zero.
    """
    progress = summarize_witness_wal(view)
    if progress is None:
        last = view.memory.published or view.store.find_member(record.name)
        if last is None or last.witness_wal is None or last.term != record.term:
            return record
        # A server that does not answer may have stopped waiting, and still acknowledge commits.
        may_commit = record.run in (PostgresRunState.PRIMARY, PostgresRunState.SILENT)
        # A failed witness takes etcd's majority with it, so the end of the wait was not reported.
        is_awaited = last.witness_wal.is_awaited and not view.memory.is_without_witness
        return record if may_commit else replace(record, witness_wal=replace(last.witness_wal, is_awaited=is_awaited))
    last, since_s = view.memory.published, None
    if not progress.is_keeping_up and _should_have_wal(view, progress.witness):
        since_s = (last.witness_lacks_since_wall_s if last and last.term == record.term else None) or record.wall_s
    return replace(record, witness_wal=progress, witness_lacks_since_wall_s=since_s)


def _should_have_wal(view: View, witness: str) -> bool:
    """Whether the witness runs, and no running node still has a release without its WAL."""
    fresh = (seen.member for seen in view.store.members if view.now_s - seen.changed_s <= view.policy.member_fresh_s)
    knows = {each.name: each.knows_witness_wal for each in fresh}
    return witness in knows and all(knows.values())
