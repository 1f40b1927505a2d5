"""Tells a leader that has booted where this node's WAL ends, although PostgreSQL can't say so (S15).

A standby that has replayed all of its WAL answers with its ordinary record.  Any other node reads its WAL
from the files.  Otherwise the leader would wait forever for an old primary, which stays stopped until the
leader runs, or for a standby that needs the leader's WAL to become consistent.
"""

from dataclasses import replace

from flightmode.decide.builders import recent_job_error
from flightmode.decide.damaged_data import is_failure_caused_by_data
from flightmode.decide.member_freshness import is_member_fresh
from flightmode.model.cluster.action import ReadWalEnd
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import MemberRecord, WalEndReport
from flightmode.model.cluster.view import JobKind, JobResult, View
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.postgres.server_failure import FailureStage
from flightmode.model.wal.longest_history import Copy


def has_replayed_all(view: View) -> bool:
    """Whether this node runs a standby that has found no more WAL to replay."""
    server = view.server
    is_at_end = server.run is PostgresRunState.STANDBY and view.memory.starved_at == server.replayed
    return is_at_end and not server.is_marked_ahead


def add_wal_end_job(view: View, decision: Decision) -> Decision:
    """Start reading the WAL if the leader waits for that, and this node has nothing else to do."""
    survey_id = _find_open_survey(view)
    if not survey_id or view.job is not None or decision.actions or has_replayed_all(view):
        return decision
    # A primary that has not been fenced yet may still write.
    if view.server.run in (PostgresRunState.PRIMARY, PostgresRunState.ABSENT):
        return decision
    if _is_data_unusable(view) or _find_result(view, survey_id) or recent_job_error(view, JobKind.WAL_END):
        return decision
    memory = replace(decision.memory, answering=(survey_id, view.now_s))
    return replace(decision, actions=(ReadWalEnd(view.memory.term),), memory=memory)


def add_wal_end(view: View, record: MemberRecord) -> MemberRecord:
    """Put the answer into this node's record, for as long as the leader asks."""
    survey_id = _find_open_survey(view)
    if survey_id and _is_data_unusable(view):
        return replace(record, wal_end=WalEndReport(survey_id, None))
    result = _find_result(view, survey_id)
    if result is None:
        return record
    own = next((copy for copy in result.copies if isinstance(copy, Copy)), None)
    if own is None:
        return replace(record, wal_end=WalEndReport(survey_id, None))
    return replace(record, history=own.history, wal_end=WalEndReport(survey_id, own.end))


def _is_data_unusable(view: View) -> bool:
    """Whether this node could never lead with its data, however long its WAL is."""
    server = view.server
    if server.is_marked_ahead or (server.data is not None and server.data.unfinished is not None):
        return True
    if server.failure is None:
        return False
    # A standby with other damage is read all the same, because a shorter WAL proves that the leader's is complete.
    was_primary = server.data is not None and server.data.was_primary
    is_unreadable = server.failure.stage is FailureStage.CONTROL_FILES
    return is_unreadable or (was_primary and is_failure_caused_by_data(server.failure))


def _find_open_survey(view: View) -> int:
    """Return the ID of the survey that another node leads, or 0."""
    state = view.store.state
    if state is None or state.leader == view.me.name or not is_member_fresh(view, state.leader):
        return 0
    leader = view.store.find_member(state.leader)
    return 0 if leader is None or leader.term != state.term else leader.survey_id


def _find_result(view: View, survey_id: int) -> JobResult | None:
    """Return the successful read for that survey.  An earlier one may predate WAL that has arrived since."""
    result = view.job_result(JobKind.WAL_END)
    if result is None or result.error is not None or view.memory.answering is None:
        return None
    answered_id, began_s = view.memory.answering
    return result if answered_id == survey_id and result.ended_s >= began_s else None
