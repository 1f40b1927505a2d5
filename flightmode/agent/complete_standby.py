"""The job that gives a detached standby the longest history, and proves its replay.

A forced failover runs it, and so does a leader that lacks WAL after a boot (`decide/recovery/`).
An interruption leaves whole segments that continue the standby's WAL, or a rebuilt data directory with all
of its WAL.  So the job may be repeated.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from typing import Final

import structlog

from flightmode.decide.recovery.plan_completion import (
    describe_dropped,
    describe_end,
    describe_unknown,
    is_end_new,
    is_silence_new,
    plan_completion,
)
from flightmode.errors import ArchiveError, FlightmodeError, NoRoomForCopy, StandbyIncomplete
from flightmode.errors.base import ErrorCase, LossPreview
from flightmode.model.backups.witness_wal import StandbyWal
from flightmode.model.cluster.action import CompleteStandby
from flightmode.model.cluster.cluster_state import StandbyCompletion
from flightmode.model.wal.copy_survey import THIS_NODE, WITNESS_COPY, CopySurvey
from flightmode.model.wal.longest_history import Base, LongestHistory, Piece
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.port import OtherCopies

_log = structlog.get_logger("agent.complete")

_MOST_BASES: Final = 4
"""How many bases may fail.  Each try may restore the whole database."""


@dataclass(slots=True)
class CompletionJob:
    """One run of the job.  A copy that is silent is no error: the result names it."""

    order: CompleteStandby
    copies: OtherCopies
    stop: Callable[[], Awaitable[None]]
    start: Callable[[], Awaitable[None]]
    """Starts PostgreSQL as a detached standby."""
    _failed: list[Piece | tuple[str, Base]] = field(default_factory=list)
    _causes: list[str] = field(default_factory=list)

    async def run(self) -> StandbyCompletion:
        """Raises FlightmodeError if the standby may lack commits that a reachable copy has."""
        try:
            standby = await self.copies.await_replay()
            survey = await self.copies.survey(standby, asks_witness=self.order.asks_witness, unasked=self.order.unasked)
            plan, goal = await self._prepare_best_plan(standby, survey)
            self._require_consent(plan, survey)
            completion = await self._carry_out(standby, survey, plan, goal)
        except OSError as failure:
            raise StandbyIncomplete(f"can't put the WAL in place: {failure}") from None
        finally:
            await self.copies.remove_fetched()
        _log.info("asked the other copies for WAL", completion=str(completion))
        return completion

    async def _prepare_best_plan(self, standby: StandbyWal, survey: CopySurvey) -> tuple[LongestHistory, Lsn]:
        """Fetch and check all that a plan needs, and plan again without what fails.  It changes no data."""
        while True:
            plan = plan_completion(self.order, standby, survey, self._failed)
            # A person who gives commits up must see the whole loss, and only the fetch shows a damaged file.
            if not self.order.drops_commits:
                self._require_consent(plan, survey)
            if plan.base_copy == THIS_NODE and not plan.pieces:
                return plan, standby.end
            goal = await self._attempt(plan, self._fetch_wal(standby, plan))
            if goal is None:
                continue
            if plan.base_copy == THIS_NODE or await self._attempt(plan, self._restore_backup(plan, goal)) is not None:
                return plan, goal

    async def _attempt(self, plan: LongestHistory, step: Awaitable[Lsn | None]) -> Lsn | None:
        """Return what the step returns.  None: it has failed, and the next plan has another base."""
        assert plan.base is not None and plan.base_copy is not None
        try:
            return await step
        except (StandbyIncomplete, ArchiveError, NoRoomForCopy, OSError) as failure:
            self._failed.append((plan.base_copy, plan.base))
            self._causes.append(_describe_failure(failure))
            if sum(isinstance(each, tuple) for each in self._failed) >= _MOST_BASES:
                self.order = replace(self.order, may_rebuild=False)
            return None

    async def _fetch_wal(self, standby: StandbyWal, plan: LongestHistory) -> Lsn | None:
        """Return the position that the replay must reach.  None: a piece can't be read, and the next plan lacks it."""
        if (unreadable := await self.copies.fetch_wal(plan)) is not None:
            self._failed.append(unreadable[0])
            self._causes.append(unreadable[1])
            return None
        goal = await self.copies.check_wal(plan)
        if plan.base_copy == THIS_NODE and (differing := await self.copies.find_differing_segment(standby, plan)):
            # Two histories share a timeline, and no position shows which commits were acknowledged.
            self.order = replace(self.order, may_rebuild=False)
            raise StandbyIncomplete(f"the WAL of {plan.pieces[0].copy} differs from this node's in {differing}")
        return goal

    async def _restore_backup(self, plan: LongestHistory, goal: Lsn) -> Lsn:
        await self.copies.restore_backup(plan, goal)
        return goal

    def _require_consent(self, plan: LongestHistory, survey: CopySurvey) -> None:
        dropped, unknown = self._list_losses(plan, survey), describe_unknown(plan.unknown)
        must_show = self.order.stops_at_any_loss or is_silence_new(plan.unknown, self.order)
        must_show = must_show or (bool(dropped) and is_end_new(plan.end, self.order))
        if (dropped and not self.order.drops_commits) or ((dropped or unknown) and must_show):
            lost = [f"It would lose commits: {'; '.join(dropped)}"] if dropped else []
            causes = "; ".join(dict.fromkeys(self._causes)) or "no data and unbroken WAL that it can get lead there"
            why = [f"The cause: {causes}"] if plan.left_out else []
            text = ". ".join([describe_end(plan.end), *lost, *why, *unknown])
            case = ErrorCase.LOSES_COMMITS if dropped else ErrorCase.COPY_SILENT
            raise StandbyIncomplete(text, case=case, preview=_build_preview(plan, plan.end))

    async def _carry_out(
        self, standby: StandbyWal, survey: CopySurvey, plan: LongestHistory, goal: Lsn
    ) -> StandbyCompletion:
        assert plan.base is not None
        kept, dropped = None, self._list_losses(plan, survey)
        if plan.base_copy != THIS_NODE:
            await self.stop()
            kept = await self.copies.swap_data_dir()
            await self.start()
        elif goal > standby.end:
            await self.copies.add_wal(standby, plan, goal)
        replayed = await self.copies.await_replay(goal)
        if replayed.end < goal:
            short = f"PostgreSQL's replay stands at {replayed.end}, but the WAL goes on to {goal}"
            must_show = self.order.stops_at_any_loss or is_end_new(replayed.end, self.order)
            if kept is not None or not self.order.drops_commits or must_show:
                old = "" if kept is None else f". The data from before the rebuild is in {kept}"
                text = f"{describe_end(replayed.end)}. {short}. `flightmode logs --postgres` may say why{old}"
                text = ". ".join([text, *describe_unknown(plan.unknown)])
                raise StandbyIncomplete(text, case=ErrorCase.REPLAY_SHORT, preview=_build_preview(plan, replayed.end))
            dropped += (short,)
        return StandbyCompletion(
            replayed.end,
            replayed.last_commit_wall_s,
            added_bytes=max(0, replayed.end - plan.base.start),
            witness_unused=self._explain_unused_witness(plan, survey),
            sources=tuple(dict.fromkeys(each.copy for each in plan.pieces)),
            old_data=kept,
            dropped=dropped,
            unknown=describe_unknown(plan.unknown),
            silent=tuple(each.name for each in plan.unknown),
        )

    def _list_losses(self, plan: LongestHistory, survey: CopySurvey) -> tuple[str, ...]:
        return (*describe_dropped(plan.left_out), *filter(None, [survey.witness_damage]))

    def _explain_unused_witness(self, plan: LongestHistory, survey: CopySurvey) -> str | None:
        if any(piece.copy == WITNESS_COPY for piece in plan.left_out):
            return "its WAL could not be added"
        return next((each.why for each in plan.unknown if each.name == WITNESS_COPY), survey.witness_damage)


def _describe_failure(failure: FlightmodeError | OSError) -> str:
    return failure.message if isinstance(failure, FlightmodeError) else str(failure)


def _build_preview(plan: LongestHistory, end: Lsn) -> LossPreview:
    return LossPreview(int(end), tuple(each.name for each in plan.unknown))
