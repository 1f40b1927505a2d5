"""Compares a leader's WAL with the other copies, before its first primary since a boot (S15).

A disk may have forgotten flushed WAL, or may have been reset to a snapshot.  Only the other copies show that.

    a standby has more                 it gets the lead, unless it has other bytes at the end of this node's WAL
    the witness or a storage has more  this node starts as a standby, adds that WAL, and is promoted
    a copy is silent                   this node begins a new timeline, so that a longer copy shows when it returns
    only a storage knows a timeline    a person says whether this cluster wrote it
"""

from dataclasses import dataclass, replace
from typing import Final

from flightmode.decide.ask_about_storages import ask_about_storages, find_trust_request
from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.complete_standby import extend_request
from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.next_timeline import list_skips_for, timeline_for_claim, timelines_to_skip
from flightmode.decide.operator_requests import build_planned_stop, request_for_this_node
from flightmode.decide.primary_permission import build_swap, cluster_state_of
from flightmode.decide.strange_storages import list_strange_storages
from flightmode.decide.successor import can_take_over
from flightmode.errors.base import LossPreview
from flightmode.model.cluster.action import CompleteStandby, Detach, FinishRequest, ListCopies, StartPostgres
from flightmode.model.cluster.cluster_state import ClusterRequest, CommitMode, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.old_sentences import LONGEST
from flightmode.model.cluster.term_cause import TermCause, TermKind
from flightmode.model.cluster.view import JobKind, JobResult, View
from flightmode.model.postgres.major_upgrade import HOLDING
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from flightmode.model.wal.longest_history import (
    Copy,
    Piece,
    SilentCopy,
    build_node_copy,
    find_longest_history,
    find_newest_history,
    find_shared_end,
    list_dropped,
)
from flightmode.model.wal.timeline import TimelineHistory

_ASK_IN_SYNC_S: Final = 2.0
"""How long the witness and the storages may take, while a second disk has every commit."""
_AFTER_LOSS_S: Final = 60.0
"""How long a silent standby of the sync set is awaited, once this node is known to lack WAL."""
_LOOK_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class _JudgedStorages:
    strange: list[Copy]
    """These follow another cluster's history."""
    doubted: list[Copy]
    """A clone has written to these, or a snapshot has reset etcd too.  Both leave the same records."""
    rejected: list[Copy]
    """The doubted ones, unless a person trusts them."""


def hold_for_longest_history(view: View) -> Decision | None:
    """Return the next step before a start as primary, or a promotion.  None: go ahead."""
    if not _must_compare(view):
        return None
    if view.job is not None:
        extend = () if (trust := find_trust_request(view)) is None else extend_request(view, trust)
        why = f"waiting for the job: {view.job.kind}"
        return make_decision(view, "leading: job", why, *extend, problem=_last_problem(view))
    listed = _find_result(view, JobKind.COPIES)
    if listed is None or view.memory.comparing_since_s is None:
        return _ask_copies(view)
    own = _build_own_copy(view, listed.copies)
    storages = _judge_storages(view, own)
    if doubted := storages.doubted:
        if (asking := ask_about_storages(view, own, doubted)) is not None:
            return asking
        if view.memory.new_timeline is None:
            return _reserve_timeline(view, f"{doubted[0].name} has timeline {doubted[0].history.timeline}")
    listed = replace(listed, copies=_remove_foreign_wal(storages, own, listed.copies))
    stores = [each for each in listed.copies if isinstance(each, Copy) and each.name != own.name]
    nodes = _list_other_nodes(view)
    if not _may_have_served(view, own, [*stores, *_build_node_copies(nodes)]):
        return _complete_claimant(view, _list_lacking(own, stores))
    heard = _build_node_copies([each for each in nodes if _is_heard(view, each)])
    able = [each for each in heard if can_take_over(view, each.name) and _is_comparable(view, listed, each.name)]
    longest = find_longest_history([own, *able]).base_copy
    if longest is not None and longest != own.name and cluster_state_of(view).pause is None:
        return _give_term(view, longest, f"the disk of {own.name} has lost the WAL after {own.end}")
    silent = [each for each in nodes if each.name not in {copy.name for copy in heard}]
    lacking = _list_lacking(own, [*heard, *stores])
    if silent and view.now_s - view.memory.comparing_since_s < _patience_s(view, own, silent, lacking):
        why = f"waiting to hear how much WAL {silent[0].name} has"
        return make_decision(view, "leading: compare", why, wake_s=_LOOK_S)
    unknown = _list_unknown(view, listed, heard, silent)
    if (lacking or unknown) and view.memory.new_timeline is None:
        why = _describe_lack(lacking) if lacking else f"the WAL of {' and '.join(unknown)} is unknown"
        return _reserve_timeline(view, why)
    is_reserved = cluster_state_of(view).timeline > own.history.timeline + 1
    if is_reserved and view.memory.new_timeline is None and view.server.run is PostgresRunState.STOPPED:
        # Otherwise the next ordinary failover would take that number, and seem to drop commits.
        return _reserve_timeline(view, "an earlier start has reserved a timeline that this node lacks")
    return _add_lacking_wal(view, lacking) if lacking else None


def timelines_to_skip_at_start(view: View) -> tuple[int, ...]:
    """Return the numbers before the timeline that a start as primary begins.  Empty: it begins none."""
    timeline = view.memory.new_timeline if view.memory.is_wal_unproven else None
    return () if timeline is None else timelines_to_skip(view, timeline)


def give_term_if_start_fails(view: View) -> Decision | None:
    """Let the standby lead that was promotable until this start.  No commit was acknowledged since."""
    memory = view.memory
    if not memory.is_wal_unproven or memory.starting_since_s is None or cluster_state_of(view).pause is not None:
        return None
    name = next((each for each in memory.was_promotable if can_take_over(view, each)), None)
    is_safe = name is not None and not memory.promote_asked
    return _give_term(view, str(name), f"PostgreSQL on {view.me.name} does not start") if is_safe else None


def is_claimant_stuck(view: View) -> bool:
    """Whether this node can't get the WAL that it lacks, and all copies show that its term had no primary."""
    result, seen = _find_result(view, JobKind.COMPLETE), _list_seen_copies(view)
    if view.job is not None or result is None or result.error_preview is None or result.error_preview.silent:
        return False
    listed = _find_result(view, JobKind.COPIES)
    if listed is None or listed.copies != seen:
        return False
    return not _may_have_served(
        view, _build_own_copy(view, seen), [*seen, *_build_node_copies(_list_other_nodes(view))]
    )


def _must_compare(view: View) -> bool:
    state, memory = cluster_state_of(view), view.memory
    if state.upgrade is not None and state.upgrade.phase in HOLDING:
        return False
    # No WAL may be added once a promotion was requested, also by an earlier agent process.
    if memory.promote_asked or (view.fence.running and view.fence.role is PostgresRole.PRIMARY):
        return False
    return memory.is_wal_unproven and not (state.term_cause.kind == TermKind.FORCED and view.store.saw_term_begin)


def _find_result(view: View, kind: str) -> JobResult | None:
    result = view.job_result(kind)
    return result if result is not None and result.term == view.memory.term else None


def _last_problem(view: View) -> str | None:
    """An alarm must last from one try to the next."""
    return None if view.memory.published is None else view.memory.published.problem


def _ask_copies(view: View) -> Decision:
    state = cluster_state_of(view)
    is_backed = view.store.saw_term_begin or any(is_member_fresh(view, each) for each in state.sync)
    within_s = _ASK_IN_SYNC_S if is_backed else view.policy.start_patience_s
    ask = ListCopies(state.term, state.system_identifier, _build_own_copy(view, ()), within_s)
    memory = replace(view.memory, comparing_since_s=view.now_s, reserved_before=state.timeline)
    return make_decision(
        view, "leading: compare", "checking that no copy has more WAL than this node", ask, memory=memory
    )


def _build_own_copy(view: View, listed: tuple[Copy | SilentCopy, ...]) -> Copy:
    """The server's own word counts if its WAL can't be read, or has grown since."""
    server = view.server
    end = server.replayed if server.run is PostgresRunState.STANDBY else server.position
    read = [each for each in listed if isinstance(each, Copy) and each.name == view.me.name]
    seen = build_node_copy(view.me.name, server.history or TimelineHistory(1), end)
    return max([*read, seen], key=lambda each: each.end)


def _list_seen_copies(view: View) -> tuple[Copy, ...]:
    listed = _find_result(view, JobKind.COPIES)
    return () if listed is None else tuple(each for each in listed.copies if isinstance(each, Copy))


def _list_begun_timelines(view: View) -> set[int]:
    """Return the reserved numbers that a primary may have used.  None ran in a term that this agent saw begin."""
    reserved, skipped = {view.memory.reserved_before}, {each.timeline for each in cluster_state_of(view).skips}
    return skipped - reserved if view.store.saw_term_begin else skipped | reserved


def _judge_storages(view: View, own: Copy) -> _JudgedStorages:
    seen, answer, begun = _list_seen_copies(view), view.memory.storage_answer, _list_begun_timelines(view)
    nodes = [own, *_build_node_copies(_list_other_nodes(view))]
    later = {x.history.timeline for x in seen if find_shared_end(x.history, own.history, own.end) == own.end}
    strange = list_strange_storages(seen, nodes, begun | later)
    doubted = [each for each in list_strange_storages(seen, nodes, begun) if each not in strange]
    return _JudgedStorages(strange, doubted, [] if answer is not None and answer.trust_backups else doubted)


def _remove_foreign_wal(
    storages: _JudgedStorages, own: Copy, listed: tuple[Copy | SilentCopy, ...]
) -> tuple[Copy | SilentCopy, ...]:
    """The WAL before a foreign fork is ours, unless a person has rejected that storage."""
    strange, foreign = storages.strange, [*storages.strange, *storages.rejected]
    copies = (SilentCopy(x.name, "it follows another history") if x in foreign else x for x in listed)
    shared = (build_node_copy(x.name, own.history, find_shared_end(x.history, own.history, x.end)) for x in strange)
    return (*copies, *(each for each in shared if each.end > own.end))


def _is_heard(view: View, member: MemberRecord) -> bool:
    return member.has_replayed_all and is_member_fresh(view, member.name)


def _is_comparable(view: View, listed: JobResult, standby: str) -> bool:
    """While only a lower bound of this node's WAL is known, a standby that lacks commits may seem to have more."""
    is_replayed = view.server.run is PostgresRunState.STANDBY and view.memory.starved_at == view.server.replayed
    is_read = any(each.name == view.me.name for each in listed.copies)
    return is_read or is_replayed or standby in cluster_state_of(view).sync


def _list_other_nodes(view: View) -> list[MemberRecord]:
    """Return the last records, of any age, of the nodes that may have this cluster's newest WAL."""
    state = cluster_state_of(view)
    names = [each for each in view.policy.database_nodes if each not in (view.me.name, *state.passed_over)]
    members = [each for each in map(view.store.find_member, names) if each is not None]
    ours = (None, state.system_identifier)
    return [each for each in members if each.run is not PostgresRunState.ABSENT and each.system_identifier in ours]


def _build_node_copies(nodes: list[MemberRecord]) -> list[Copy]:
    return [build_node_copy(each.name, each.history, each.replayed) for each in nodes if each.history is not None]


def _list_lacking(own: Copy, others: list[Copy]) -> tuple[Piece, ...]:
    """What lies beyond a fork of this node's history was given up before."""
    return list_dropped(
        [each for each in others if each.history.timeline >= own.history.timeline], own.history, own.end
    )


def _may_have_served(view: View, own: Copy, others: list[Copy]) -> bool:
    """Whether this term had a primary, or continues one whose disk has lost WAL."""
    state, data = cluster_state_of(view), view.server.data
    if (
        state.previous is None
        or state.term_cause.kind == TermKind.LONGEST_HISTORY
        or (data is not None and data.was_primary)
    ):
        return True
    return any(each.history.timeline >= max(own.history.timeline + 1, state.timeline) for each in others)


def _patience_s(view: View, own: Copy, silent: list[MemberRecord], lacking: tuple[Piece, ...]) -> float:
    if lacking or _list_lacking(own, _build_node_copies(silent)):
        return _AFTER_LOSS_S if cluster_state_of(view).sync else view.policy.start_patience_s
    # An old primary stays stopped until this node runs.
    alive = (each for each in silent if is_member_fresh(view, each.name) and each.problem is None)
    is_coming = any(
        x.run is not PostgresRunState.STOPPED or x.job or x.name in cluster_state_of(view).sync for x in alive
    )
    return view.policy.start_patience_s if is_coming else 0.0


def _list_unknown(view: View, listed: JobResult, heard: list[Copy], silent: list[MemberRecord]) -> list[str]:
    """Return the silent copies, unless one that has answered vouches for this node."""
    data, others = view.server.data, [*heard, *(each for each in listed.copies if each.name != view.me.name)]
    if any(each.name in cluster_state_of(view).sync for each in heard) and not silent:
        return []
    # A new timeline would empty the unlogged tables, which a clean stop has kept.  But a snapshot may be clean too.
    last_seen = [build_node_copy(each.name, each.history, each.position) for each in silent if each.history is not None]
    is_any_away = not all(is_member_fresh(view, each.name) for each in silent)
    may_lack = is_any_away or bool(_list_lacking(_build_own_copy(view, listed.copies), last_seen))
    if data is not None and data.is_cleanly_shut_down and not may_lack and any(isinstance(x, Copy) for x in others):
        return []
    failed = [] if listed.error is None else ["the witness or a storage"]
    return [*(each.name for each in silent), *(each.name for each in others if isinstance(each, SilentCopy)), *failed]


def _give_term(view: View, target: str, cause: str) -> Decision:
    """This node is passed over, because pg_rewind can't repair a directory that is behind."""
    state, me, reason = cluster_state_of(view), view.me.name, f"{cause}, and {target}{LONGEST}"
    given = replace(state, term=state.term + 1, leader=target, previous=me, reason=reason, since_wall_s=view.wall_s)
    given = replace(given, mode=CommitMode.SOLO, sync=(), given=False, timeline=timeline_for_claim(view, forced=True))
    given = replace(given, passed_over=tuple(sorted({*state.passed_over, me})))
    given = replace(given, skips=list_skips_for(view, given.timeline, is_start=True))
    given = replace(given, cause=TermCause(given.term, TermKind.LONGEST_HISTORY))
    change = given.build_leader_change(None)
    swap = replace(build_swap(view, "switch over", given), history=change)
    why, trust = f"{reason}: giving it the lead", find_trust_request(view)
    refuse = () if trust is None else (FinishRequest(trust, False, f"{why}. If it asks too, use --to {target}"),)
    return make_decision(view, "leading: give to longest", why, *refuse, swap, wake_s=SOON_S)


def _reserve_timeline(view: View, why: str) -> Decision:
    """Record mode solo too: a standby's claim would take the same number (B3).

    The previous leader lacks this term's commits, so no failed promotion may hand the lead back.
    """
    state, timeline = cluster_state_of(view), timeline_for_claim(view, forced=True)
    timeline = max([timeline, *(each.history.timeline + 2 for each in _list_seen_copies(view))])
    previous = state.previous if state.term_cause.kind == TermKind.LONGEST_HISTORY else None
    alone = replace(state, mode=CommitMode.SOLO, sync=(), timeline=timeline, previous=previous, given=False)
    alone = replace(alone, skips=list_skips_for(view, timeline, is_start=True))
    memory = replace(view.memory, new_timeline=timeline, was_promotable=state.sync)
    swap = build_swap(view, "reserve timeline", alone)
    return make_decision(
        view, "leading: new timeline", f"{why}: taking timeline {timeline}", swap, memory=memory, wake_s=SOON_S
    )


def _complete_claimant(view: View, lacking: tuple[Piece, ...]) -> Decision | None:
    """Add all of that WAL.  Even a node of the sync set lacks acknowledged commits if its disk has lied."""
    state = cluster_state_of(view)
    if not lacking:
        return None
    if (
        state.term_cause.kind == TermKind.FORCED
        or state.given
        or state.previous is None
        or state.previous in state.passed_over
    ):
        return _add_lacking_wal(view, lacking)
    keep = build_swap(
        view, "pass over", replace(state, passed_over=tuple(sorted({*state.passed_over, state.previous})))
    )
    return make_decision(view, "leading: compare", f"{state.previous} must keep its data", keep, wake_s=SOON_S)


def _add_lacking_wal(view: View, lacking: tuple[Piece, ...]) -> Decision | None:
    why = _describe_lack(lacking)
    if view.server.run is PostgresRunState.STOPPED:
        start = StartPostgres(PostgresRole.STANDBY, view.memory.term, None, None)
        memory = replace(view.memory, crashed=False, starting_since_s=view.now_s)
        return make_decision(
            view, "leading: start", f"{why}: starting as a standby", start, memory=memory, wake_s=_LOOK_S
        )
    if view.server.outgrown:
        return make_decision(view, "leading: outgrown", "the WAL needs higher settings", build_planned_stop(view))
    result = _find_result(view, JobKind.COMPLETE)
    if result is None:
        return _begin_completion(view, lacking)
    if view.looked_s <= result.ended_s:
        why = "checking the replay position"
        return make_decision(view, "leading: compare", why, problem=_last_problem(view), wake_s=SOON_S)
    if _is_complete(view, result, lacking):
        return None
    unknown = () if result.completion is None else result.completion.unknown
    problem = ". ".join([f"FM634: {why}", result.error or "That WAL could not be added", *unknown])
    request = request_for_this_node(view, RequestKind.FAILOVER)
    if request is not None and (request.stop_at_any_loss or request.trust_backups or _has_loss_grown(view, result)):
        silent = () if result.completion is None else result.completion.silent
        preview = result.error_preview or LossPreview(int(view.server.replayed), silent)
        refuse = FinishRequest(request, False, f"{view.me.name} was not promoted. {problem}", preview=preview)
        return make_decision(view, "leading: lacks WAL", why, refuse, problem=problem, wake_s=SOON_S)
    if view.now_s - result.ended_s < view.policy.job_retry_s:
        return make_decision(view, "leading: lacks WAL", f"{why}: trying again shortly", problem=problem)
    return replace(_begin_completion(view, lacking), problem=problem)


def _is_complete(view: View, result: JobResult, lacking: tuple[Piece, ...]) -> bool:
    """Whether the rest is only the start of a record: the job has replayed all that those copies gave."""
    done = result.completion
    if done is None or view.server.replayed < done.position:
        return False
    is_left = any(x.copy in view.policy.database_nodes or x.copy in done.silent for x in lacking)
    return not is_left or (_is_loss_accepted(view) and not _has_loss_grown(view, result))


def _has_loss_grown(view: View, result: JobResult) -> bool:
    """Whether the job has found a loss, or a silent copy, that the person has not seen."""
    consent, found = _find_consent(view), result.error_preview or result.completion
    if consent is None or consent.preview is None or found is None:
        return False
    is_shorter = isinstance(found, LossPreview) and not consent.preview.covers_end(found.end)
    return is_shorter or not consent.preview.covers_silence(set(found.silent))


def _begin_completion(view: View, lacking: tuple[Piece, ...]) -> Decision:
    term, is_attached = view.memory.term, view.server.following is not None or view.server.receiver is not None
    consent = _find_consent(view)
    asks_witness = consent is None or not consent.without_witness
    order = CompleteStandby(term, view.me.name, asks_witness=asks_witness, drops_commits=_is_loss_accepted(view))
    order = replace(order, preview=None if consent is None else consent.preview)
    step = Detach(term) if is_attached else _limit_to_known_history(view, order)
    return make_decision(view, "leading: complete", f"{_describe_lack(lacking)}: adding it", step, wake_s=SOON_S)


def _limit_to_known_history(view: View, order: CompleteStandby) -> CompleteStandby:
    """The job asks the storages again.  One that was silent until then may show a clone's timeline."""
    seen = _list_seen_copies(view)
    own = _build_own_copy(view, seen)
    storages = _judge_storages(view, own)
    ours = (each for each in _remove_foreign_wal(storages, own, seen) if isinstance(each, Copy))
    reserved = view.memory.reserved_before
    return replace(
        order,
        history=find_newest_history([own, *ours]),
        reserved_timeline=reserved if reserved in _list_begun_timelines(view) else 0,
        rejected=tuple(each.name for each in storages.rejected),
    )


def _describe_lack(lacking: tuple[Piece, ...]) -> str:
    most = max(lacking, key=lambda each: each.end)
    return f"{most.copy} has the WAL from {most.begin} to {most.end}, which this node lacks"


def _find_consent(view: View) -> ClusterRequest | None:
    """A request that asks to see the loss first gives nothing up."""
    request = request_for_this_node(view, RequestKind.FAILOVER)
    return None if request is None or request.stop_at_any_loss else request


def _is_loss_accepted(view: View) -> bool:
    consent = _find_consent(view)
    return consent is not None and consent.drop_commits
