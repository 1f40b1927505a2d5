"""The steps between the detach and the claim of a forced failover: get the longest history, and prove it.

The standby replays its own WAL, asks the witness and the storages what they have, and plans the longest history.
It then fetches and replays the rest.  It stops if a reachable copy has more than the plan, or if the fetched WAL
does not continue its own, because no WAL can be added after a promotion.

No automatic failover comes here.  A node in the sync set has every acknowledged commit.
"""

from dataclasses import replace
from datetime import UTC, datetime
from typing import Final

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.operator_requests import build_planned_stop
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.errors import JobRunnerBusy
from flightmode.errors.base import ErrorCase
from flightmode.model.cluster.action import CompleteStandby, ExtendRequest, FinishRequest
from flightmode.model.cluster.cluster_state import ClusterRequest, CommitMode, StandbyCompletion
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import NodeKind
from flightmode.model.cluster.view import JobKind, JobResult, View
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.wal.copy_survey import WITNESS_COPY
from flightmode.model.wal.longest_history import Copy, SilentCopy, build_node_copy

_REQUEST_LASTS_S: Final = 120.0
_EXTEND_EVERY_S: Final = 20.0
_KNOWN_END: Final = (PostgresRunState.STANDBY, PostgresRunState.ABSENT)


def is_completing(view: View) -> bool:
    """Whether the job runs that gets the longest history."""
    return view.job is not None and view.job.kind == JobKind.COMPLETE


def await_completion(view: View, request: ClusterRequest) -> Decision:
    """Wait for the job, and keep the request open.  The job ends by itself when it makes no progress.

    The expiry moves in etcd, because a leader without data gives way only to an open request.
    """
    why = f"getting and replaying the WAL of the other copies: now at {view.server.replayed}"
    return make_decision(view, "following: completing", why, *extend_request(view, request))


def extend_request(view: View, request: ClusterRequest) -> tuple[ExtendRequest, ...]:
    """Return the action that puts off the request's expiry, if that is due."""
    until_s = view.wall_s + _REQUEST_LASTS_S
    is_due = until_s - request.expires_wall_s >= _EXTEND_EVERY_S
    return (ExtendRequest(replace(request, expires_wall_s=until_s)),) if is_due else ()


def decide_completion(view: View, request: ClusterRequest) -> Decision | None:
    """Return the next step of a detached standby.  None: it may claim."""
    if _has_every_commit(view) or not _needs_job(view, request):
        return None
    result = view.job_result(JobKind.COMPLETE)
    # A leader that has renewed since the job began may have sent more WAL.
    if (
        result is None
        or view.memory.completing != _name_attempt(view, request)
        or result.error_code == JobRunnerBusy.code
    ):
        return _begin_completion(view, request)
    if result.completion is None:
        return _handle_failure(view, request, result)
    if result.completion.dropped and view.server.outgrown:
        return _handle_failure(view, request, result)
    if view.server.replayed >= result.completion.position:
        return None
    if view.looked_s <= result.ended_s:
        return make_decision(view, "following: completing", "checking the replay position", wake_s=SOON_S)
    # PostgreSQL has restarted since the proof.
    return _begin_completion(view, request)


def _name_attempt(view: View, request: ClusterRequest) -> tuple[str, int]:
    return request.id, view.store.state_revision


def _begin_completion(view: View, request: ClusterRequest) -> Decision:
    state = cluster_state_of(view)
    memory = replace(view.memory, completing=_name_attempt(view, request))
    why = "asking the witness and the backups for the WAL that this node lacks"
    nodes = _list_other_nodes(view)
    leader = view.store.find_member(state.leader)
    complete = CompleteStandby(
        state.term,
        state.leader,
        history=leader.history if leader and leader.system_identifier == state.system_identifier else None,
        nodes=tuple(node for node in nodes if isinstance(node, Copy)),
        silent_nodes=tuple(node for node in nodes if isinstance(node, SilentCopy)),
        asks_witness=_find_reason_not_to_ask(view, request) is None,
        may_rebuild=True,
        drops_commits=request.drop_commits,
        stops_at_any_loss=request.stop_at_any_loss,
        reserved_timeline=state.timeline,
        named_loss=request.named_loss,
        preview=request.preview,
    )
    return make_decision(view, "following: complete", why, complete, memory=memory, wake_s=SOON_S)


def _needs_job(view: View, request: ClusterRequest) -> bool:
    """Whether any other copy could change the outcome."""
    return view.policy.backups or _find_reason_not_to_ask(view, request) is None or bool(_list_other_nodes(view))


def _list_other_nodes(view: View) -> list[Copy | SilentCopy]:
    """Describe the other database nodes.  Of the leader, only a data directory that is still there counts."""
    state = cluster_state_of(view)
    copies: list[Copy | SilentCopy] = []
    # While a machine is being replaced, flightmode.toml lacks a node that holds data.
    reporting_names = (seen.member.name for seen in view.store.members if seen.member.kind is NodeKind.DATABASE)
    answering = {name for name in reporting_names if is_member_fresh(view, name)}
    for name in sorted({*view.policy.database_nodes, *answering} - {view.me.name}):
        member = view.store.find_member(name) if name in answering else None
        if name == state.leader and (member is None or member.run is not PostgresRunState.STOPPED):
            continue
        if member and member.history and member.system_identifier == state.system_identifier:
            copies.append(build_node_copy(name, member.history, member.position))
        # A stopped server reports its last checkpoint, and may have more.
        if member is None or member.run not in _KNOWN_END:
            copies.append(
                SilentCopy(name, "it does not answer" if member is None else "its PostgreSQL does not answer")
            )
    return copies


def _handle_failure(view: View, request: ClusterRequest, result: JobResult) -> Decision:
    if view.server.outgrown:
        why = "the WAL needs higher settings than this standby has: restarting PostgreSQL"
        memory = replace(view.memory, completing=None)
        return make_decision(view, "following: outgrown", why, build_planned_stop(view), memory=memory, wake_s=SOON_S)
    me = view.me.name
    case = result.error_case
    why = f"{me} was not promoted. {result.error}"
    if not request.stop_at_any_loss:
        why += ". Remove the cause and repeat the command"
    if not (request.stop_at_any_loss or request.drop_commits or case == ErrorCase.COPY_SILENT):
        why += f". To give those commits up, type `flightmode failover --to {me} --accept-data-loss --drop-commits`"
    refuse = FinishRequest(request, False, why, case=case, preview=result.error_preview)
    return make_decision(view, "following: incomplete", why, refuse, wake_s=SOON_S)


def _has_every_commit(view: View) -> bool:
    state = cluster_state_of(view)
    return state.mode is CommitMode.SYNC and view.me.name in state.sync


def _find_reason_not_to_ask(view: View, request: ClusterRequest) -> str | None:
    if view.policy.wal_witness is None:
        return "the cluster has no witness"
    return f"{request.asked_by} chose --without-witness" if request.without_witness else None


def build_forced_outcome(view: View, request: ClusterRequest) -> FinishRequest:
    """End the request of a claim that `decide_completion` allows, and say what the new primary has."""
    me = view.me.name
    position = view.server.position
    if _has_every_commit(view):
        completion = StandbyCompletion(position, witness_unused="this node has every acknowledged commit")
        return FinishRequest(request, True, f"{me} leads now, with every acknowledged commit", completion)
    result = view.job_result(JobKind.COMPLETE)
    why_witness_not_asked = _find_reason_not_to_ask(view, request)
    proven = result.completion if result is not None and _needs_job(view, request) else None
    completion = proven or StandbyCompletion(position)
    completion = replace(completion, witness_unused=why_witness_not_asked or completion.witness_unused)
    return FinishRequest(request, True, f"{me} leads now. {_describe_completion(view, completion)}", completion)


def _describe_completion(view: View, completion: StandbyCompletion) -> str:
    leader = cluster_state_of(view).leader
    witness = view.policy.wal_witness
    wall_s = completion.last_commit_wall_s
    moment = "" if wall_s is None else f"{datetime.fromtimestamp(wall_s, UTC):%Y-%m-%d %H:%M:%S.%f} UTC, at "
    sentences = [f"It has every commit up to {moment}WAL position {completion.position}."]
    if completion.old_data is not None:
        sentences.append(f"It was rebuilt from a backup, and its old data is kept in {completion.old_data}.")
        sentences.append("A backup has no logical replication slots: if you had any, see `flightmode explain FM648`.")
    if completion.added_bytes and completion.sources:
        sentences.append(f"It got {completion.added_bytes:,} bytes of WAL from {' and '.join(completion.sources)}.")
    sentences += (f"Given up with --drop-commits: {loss}." for loss in completion.dropped)
    sentences += (f"{loss}." for loss in completion.unknown)
    if witness is None or completion.witness_unused is not None:
        if WITNESS_COPY not in completion.silent:
            sentences.append(f"It did not use the witness's WAL: {completion.witness_unused}.")
        sentences.append(f"Any later commit of {leader} is lost.")
    else:
        if not (completion.dropped or completion.unknown or completion.silent):
            has_all = f"It has all that {witness} has, and no commit is known to be lost."
            is_compared = WITNESS_COPY in completion.sources
            sentences.append(has_all if is_compared else f"{witness} has no WAL beyond that position.")
        sentences.append(describe_unproven_copy(leader, witness, is_awaited=view.policy.wait_for_witness))
    return " ".join([*sentences, describe_unproven_death(leader)])


def describe_unproven_copy(leader: str, witness: str, *, is_awaited: bool) -> str:
    """Say why the witness may lack acknowledged commits."""
    if is_awaited:
        return (
            f"Commits wait for {witness} while it answers. It is unknown whether {leader} went on without {witness} "
            f"at the end. If it did, only {leader} has those commits."
        )
    return (
        f"It is unknown whether {witness} was behind, because commits did not wait for it "
        f"([witness] wait_in_solo is off). If it was, only {leader} has the later commits."
    )


def describe_unproven_death(leader: str) -> str:
    """Say what a leader that is only cut off does."""
    return (
        f"Flightmode can't prove that {leader} is dead. If it is only cut off, it may keep acknowledging "
        "commits until it learns of the failover, and those would be lost."
    )
