"""Sums up what the other copies have told a leader whose disk may have lost WAL (S15)."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.decide.recovery.foreign_storages import JudgedStorages, judge_storages
from flightmode.model.cluster.action import ListCopies
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.term_cause import TermKind
from flightmode.model.cluster.view import JobKind, JobResult, View
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.wal.copy_survey import WITNESS_COPY
from flightmode.model.wal.longest_history import Copy, Piece, SilentCopy, build_node_copy, list_dropped
from flightmode.model.wal.timeline import TimelineHistory

_TIMEOUT_S: Final = 10.0
"""How long the witness and the storages may take in one survey."""
_SHORT_TIMEOUT_S: Final = 2.0
"""The timeout during the first `_SHORT_TIMEOUT_PERIOD_S`, if another database node has every commit.

After a clean shutdown, a slow answer is worth the wait, because it keeps the unlogged tables.
"""
_SHORT_TIMEOUT_PERIOD_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class Survey:
    """Where the WAL of each copy ends.  A *store* is the witness or a storage."""

    own: Copy
    is_own_end_exact: bool
    """False: this node's WAL could not be read, and `own` is only a lower bound."""
    nodes: tuple[Copy, ...]
    """The other database nodes that have answered."""
    silent_nodes: tuple[MemberRecord, ...]
    """The last records of those that have not."""
    broken_nodes: tuple[str, ...]
    """Those that have answered that their data is lost or damaged."""
    stores: tuple[Copy, ...]
    silent_stores: tuple[SilentCopy, ...]
    storages: JudgedStorages
    live_machines: tuple[str, ...]
    """The nodes whose etcd member has answered."""
    ended_s: float

    @property
    def lacking(self) -> tuple[Piece, ...]:
        """The WAL that this node lacks, and that a copy has reported."""
        return list_lacking(self.own, (*self.nodes, *self.stores))

    @property
    def unknown(self) -> tuple[str, ...]:
        """The names of all copies whose WAL is unknown."""
        silent_names = (copy.name for copy in self.silent_stores)
        return (*(member.name for member in self.silent_nodes), *self.broken_nodes, *silent_names)

    def exceeds_stores(self, node: Copy) -> bool:
        """Whether that node has WAL which neither this node nor a store has."""
        return all(list_lacking(copy, (node,)) for copy in (self.own, *self.stores))


def list_lacking(own: Copy, others: Iterable[Copy]) -> tuple[Piece, ...]:
    """Return what `others` have beyond `own`.  WAL beyond a fork of its history was given up before."""
    current = [copy for copy in others if copy.history.timeline >= own.history.timeline]
    return list_dropped(current, own.history, own.end)


def describe_lack(lacking: tuple[Piece, ...]) -> str:
    longest = max(lacking, key=lambda piece: piece.end)
    return f"{longest.copy} has the WAL from {longest.begin} to {longest.end}, which this node lacks"


def find_job_result(view: View, kind: str) -> JobResult | None:
    """Return the result of such a job, if it has ended since this leader began to compare."""
    result = view.job_result(kind)
    since_s = view.memory.comparing_since_s
    if result is None or since_s is None or result.term != view.memory.term:
        return None
    return result if result.ended_s >= since_s else None


def build_survey_action(view: View) -> ListCopies:
    """Return the job that reads this node's WAL, and asks the stores."""
    state = cluster_state_of(view)
    since_s = view.memory.comparing_since_s
    is_early = since_s is None or view.now_s - since_s < _SHORT_TIMEOUT_PERIOD_S
    other_node_has_every_commit = view.store.saw_term_begin or bool(state.sync)
    is_urgent = is_early and other_node_has_every_commit and not was_shut_down_cleanly(view)
    within_s = _SHORT_TIMEOUT_S if is_urgent else _TIMEOUT_S
    return ListCopies(state.term, state.system_identifier, _build_own_copy(view, ()), within_s)


def read_survey(view: View) -> Survey | None:
    """Combine the result of that job with the other nodes' records.  None: the job has not run yet."""
    result = find_job_result(view, JobKind.COPIES)
    if result is None:
        return None
    read_here = [copy for copy in result.copies if isinstance(copy, Copy) and copy.name == view.me.name]
    own = _build_own_copy(view, read_here)
    stores = [copy for copy in result.copies if isinstance(copy, Copy) and copy.name != view.me.name]
    silent_stores = [copy for copy in result.copies if isinstance(copy, SilentCopy)]
    if result.error is not None:
        silent_stores.append(SilentCopy(WITNESS_COPY, result.error))
    members = _list_other_nodes(view)
    answers = {member.name: _read_answer(view, member) for member in members}
    storages = judge_storages(view, own, stores, _list_last_reports(members))
    is_replayed = view.server.run is PostgresRunState.STANDBY and view.memory.starved_at == view.server.replayed
    return Survey(
        own=own,
        is_own_end_exact=bool(read_here) or is_replayed,
        nodes=tuple(answer for answer in answers.values() if isinstance(answer, Copy)),
        silent_nodes=tuple(member for member in members if answers[member.name] is None),
        broken_nodes=tuple(name for name, answer in answers.items() if isinstance(answer, str)),
        stores=storages.usable,
        silent_stores=(*silent_stores, *storages.unusable),
        storages=storages,
        live_machines=result.live_machines,
        ended_s=result.ended_s,
    )


def _build_own_copy(view: View, read_here: Sequence[Copy]) -> Copy:
    """Describe this node's WAL.  A running standby may have added some since it was read."""
    server = view.server
    is_standby = server.run is PostgresRunState.STANDBY
    end = server.replayed if is_standby else server.position
    observed = build_node_copy(view.me.name, server.history or TimelineHistory(1), end)
    if read_here and not is_standby:
        # The control file's position may lie beyond a damaged record, which no recovery passes.
        return read_here[0]
    return max([*read_here, observed], key=lambda copy: copy.end)


def _list_other_nodes(view: View) -> list[MemberRecord]:
    """Return the last records, of any age, of the nodes that may have this cluster's newest WAL."""
    state = cluster_state_of(view)
    left_out = {view.me.name, *state.passed_over}
    if state.previous is not None and state.pg_upgrade_may_have_run:
        left_out.add(state.previous)
    members = []
    for name in view.policy.database_nodes:
        member = view.store.find_member(name)
        if name in left_out or member is None or member.system_identifier not in (None, state.system_identifier):
            continue
        if member.run is not PostgresRunState.ABSENT or name in state.sync:
            members.append(member)
    return members


def _read_answer(view: View, member: MemberRecord) -> Copy | str | None:
    """Return a node's WAL, or the reason why it has none.  None: it has not answered."""
    if not is_member_fresh(view, member.name):
        return None
    if member.has_replayed_all and member.history is not None:
        return build_node_copy(member.name, member.history, member.replayed)
    if member.run is PostgresRunState.ABSENT:
        return "it has no data"
    report = member.wal_end
    if report is None or report.survey_id != view.memory.survey_id:
        return None
    if report.end is None or member.history is None:
        return "its data is damaged"
    return build_node_copy(member.name, member.history, report.end)


def _list_last_reports(members: Iterable[MemberRecord]) -> list[Copy]:
    """Describe the WAL that these nodes had at least, when they wrote their records."""
    return [build_node_copy(member.name, member.history, member.replayed) for member in members if member.history]


def may_have_been_primary(view: View, survey: Survey) -> bool:
    """Whether this node's data may have been the primary's.  If not, it is a standby that has yet to be promoted."""
    state = cluster_state_of(view)
    data = view.server.data
    if state.previous is None or (data is not None and data.was_primary):
        return True
    # The disk may have been set back to before the promotion.
    promoted_timeline = max(survey.own.history.timeline + 1, state.timeline)
    known = (*survey.nodes, *survey.stores, *_list_last_reports(survey.silent_nodes), *view.memory.reported_wal)
    return any(copy.history.timeline >= promoted_timeline for copy in known)


def was_shut_down_cleanly(view: View) -> bool:
    """Whether this node is a stopped primary that still has the rows of its unlogged tables."""
    data = view.server.data
    is_stopped = view.server.run is PostgresRunState.STOPPED
    return is_stopped and data is not None and data.was_primary and data.is_cleanly_shut_down


def has_lost_wal(view: View, survey: Survey) -> bool:
    """Whether there is proof that this node once had more WAL.  For a standby, a longer copy is no such proof."""
    evidence = list(view.memory.reported_wal)
    if may_have_been_primary(view, survey):
        evidence += (*survey.nodes, *survey.stores, *_list_last_reports(survey.silent_nodes))
    if view.server.run is PostgresRunState.STOPPED and survey.own.end < view.server.position:
        return True
    has_lost_timeline = any(copy.history.timeline > survey.own.history.timeline for copy in evidence)
    return has_lost_timeline or bool(list_lacking(survey.own, evidence))


def is_every_commit_found(view: View, survey: Survey) -> bool:
    """Whether the copies that have answered hold every acknowledged commit.

    In mode sync, each commit is on two database nodes, and at most one disk has been set back.
    """
    state = cluster_state_of(view)
    if state.term_cause.kind == TermKind.LONGEST_HISTORY and view.store.saw_term_begin:
        # The previous leader has waited for the copies, and has skipped a timeline number if a commit may be lost.
        return state.timeline <= survey.own.history.timeline + 1
    answered = {node.name for node in survey.nodes}
    if state.sync:
        return answered.issuperset(state.sync)
    # An earlier agent process may have run a primary in this term, which the disk has forgotten since.
    return view.store.saw_term_begin and state.previous in answered
