"""Gives a leader the WAL that its disk lacks: it runs as a standby, and replays what the stores have (S15)."""

from dataclasses import replace

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.operator_requests import build_planned_stop, request_for_this_node
from flightmode.decide.recovery.survey import Survey, describe_lack, find_job_result
from flightmode.errors import LeaderLacksWal
from flightmode.errors.base import LossPreview
from flightmode.model.cluster.action import CompleteStandby, Detach, FinishRequest, StartPostgres
from flightmode.model.cluster.cluster_state import ClusterRequest, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import JobKind, JobResult, View
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from flightmode.model.wal.longest_history import find_newest_history


def add_lacking_wal(view: View, survey: Survey) -> Decision | None:
    """Return the next step.  None: this node lacks nothing, or only what a person has given up."""
    if not survey.lacking:
        return None
    why = describe_lack(survey.lacking)
    if view.server.run is PostgresRunState.STOPPED:
        start = StartPostgres(PostgresRole.STANDBY, view.memory.term, None, None)
        memory = replace(view.memory, crashed=False, starting_since_s=view.now_s)
        return make_decision(view, "leading: start", f"{why}: starting as a standby", start, memory=memory, wake_s=0.1)
    if view.server.outgrown:
        return make_decision(view, "leading: outgrown", "the WAL needs higher settings", build_planned_stop(view))
    result = find_job_result(view, JobKind.COMPLETE)
    if result is None:
        # The survey has just waited for the silent stores, so only a second attempt asks them again.
        return _begin_job(view, survey, unasked=tuple(copy.name for copy in survey.silent_stores))
    if view.looked_s <= result.ended_s:
        why = "checking the replay position"
        return make_decision(view, "leading: compare", why, problem=find_last_problem(view), wake_s=SOON_S)
    return None if _is_complete(view, survey, result) else _handle_failure(view, survey, result)


def find_last_problem(view: View) -> str | None:
    """Return the problem that this node has published, because an alarm must last from one attempt to the next."""
    return None if view.memory.published is None else view.memory.published.problem


def is_loss_accepted(view: View) -> bool:
    """Whether a person has told this leader to go on without the commits that it can't get."""
    consent = _find_consent(view)
    return consent is not None and consent.drop_commits


def _find_consent(view: View) -> ClusterRequest | None:
    """Return a person's open request, unless it only asks to see the loss."""
    request = request_for_this_node(view, RequestKind.FAILOVER)
    return None if request is None or request.stop_at_any_loss else request


def _begin_job(view: View, survey: Survey, unasked: tuple[str, ...]) -> Decision:
    term = view.memory.term
    why = f"{describe_lack(survey.lacking)}: adding it"
    if view.server.following is not None or view.server.receiver is not None:
        return make_decision(view, "leading: complete", why, Detach(term), wake_s=SOON_S)
    consent = _find_consent(view)
    order = CompleteStandby(
        term,
        view.me.name,
        # A storage that answers only the job may show a clone's timeline, so the job gets the known history.
        history=find_newest_history([survey.own, *survey.stores]),
        asks_witness=consent is None or not consent.without_witness,
        drops_commits=is_loss_accepted(view),
        reserved_timeline=survey.storages.reserved_timeline,
        preview=None if consent is None else consent.preview,
        rejected=survey.storages.rejected,
        unasked=unasked,
    )
    return make_decision(view, "leading: complete", why, order, wake_s=SOON_S)


def _is_complete(view: View, survey: Survey, result: JobResult) -> bool:
    """Whether all fetched WAL is replayed.  Any bytes that are left are an incomplete record."""
    completion = result.completion
    if completion is None or view.server.replayed < completion.position:
        return False
    not_fetched_from = {*view.policy.database_nodes, *completion.silent}
    is_wal_left = any(piece.copy in not_fetched_from for piece in survey.lacking)
    return not is_wal_left or (is_loss_accepted(view) and not _has_loss_grown(view, result))


def _has_loss_grown(view: View, result: JobResult) -> bool:
    """Whether the job has found a loss, or a silent copy, that the person has not seen."""
    consent = _find_consent(view)
    outcome = result.error_preview or result.completion
    if consent is None or consent.preview is None or outcome is None:
        return False
    is_shorter = isinstance(outcome, LossPreview) and not consent.preview.covers_end(outcome.end)
    return is_shorter or not consent.preview.covers_silence(set(outcome.silent))


def _handle_failure(view: View, survey: Survey, result: JobResult) -> Decision:
    """Report FM634, show the loss to a person who asks, and try again."""
    why = describe_lack(survey.lacking)
    unknown = () if result.completion is None else result.completion.unknown
    problem = ". ".join([LeaderLacksWal.with_code(why), result.error or "That WAL could not be added", *unknown])
    request = request_for_this_node(view, RequestKind.FAILOVER)
    if request is not None and (request.stop_at_any_loss or request.trust_backups or _has_loss_grown(view, result)):
        silent = () if result.completion is None else result.completion.silent
        preview = result.error_preview or LossPreview(int(view.server.replayed), silent)
        refusal = FinishRequest(request, False, f"{view.me.name} was not promoted. {problem}", preview=preview)
        return make_decision(view, "leading: lacks WAL", why, refusal, problem=problem, wake_s=SOON_S)
    if view.now_s - result.ended_s < view.policy.job_retry_s:
        return make_decision(view, "leading: lacks WAL", f"{why}: trying again shortly", problem=problem)
    return replace(_begin_job(view, survey, unasked=()), problem=problem)
