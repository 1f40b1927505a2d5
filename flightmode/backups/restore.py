"""Restores a base backup, replays its WAL, and proves that it reached the requested moment (B1).

Every point-in-time recovery goes through `Recoverer.recover`: tables, rehearsals, staging copies and
whole clusters.  It follows a `RestorePlan` (`rules/restore_plan.py`), which names the backups, each WAL
file and the position to reach.  PostgreSQL treats a segment that it can't get as the end of the WAL,
so the outcome of each recovery is compared with that plan.

`WalFeed` supplies the planned files to PostgreSQL, and fetches a few segments ahead.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from math import ceil
from pathlib import Path
from typing import Final, Protocol

from flightmode.backups.port import BackupArchive
from flightmode.backups.rules.lineage import keeps_commits
from flightmode.backups.rules.restore_plan import (
    RestorePlan,
    find_missed_loss,
    has_stopped_early,
    is_after,
    required_end_lsn,
)
from flightmode.errors import ArchiveError, ArchiveUnreachable, MomentUnreachable, RequestRefused
from flightmode.errors.node_reports import StandbyWasAhead
from flightmode.model.backups.backup_archive import (
    AT_ONCE,
    UNSTORED,
    BaseBackup,
    RecoveryOutcome,
    RecoveryTarget,
    WalCommit,
    WalSegment,
)
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import render_history_file
from flightmode.shell_template import sh

_PAUSES_S: Final = (0.5, 2.0, 5.0)
"""The pauses before each retry of a download.  A busy storage refuses for a moment, and an upload may lag."""
_PLACEHOLDER_HISTORY: Final = "# This timeline number is taken.\n"
_WRONG_CLOCK: Final = "the next commit has a time after that moment, but was stored before it, so a clock was wrong"

Pause = Callable[[float], Awaitable[None]]

Renew = Callable[[], Awaitable[RestorePlan | None]]
"""Gets later WAL from the primary or the witness, and returns a new plan, or None if there is no such WAL.

Raises MomentUnreachable.
"""


class RestoreSandbox(Protocol):
    """A directory for restored data, and its temporary server."""

    @property
    def data_dir(self) -> Path: ...

    @property
    def spool(self) -> Path: ...

    async def reset_directories(self) -> None: ...

    def check_free_space(self, needed: int) -> None: ...

    async def replay(
        self, target: RecoveryTarget, serve: Callable[[str], Awaitable[Path | str | None]]
    ) -> RecoveryOutcome: ...

    async def read_commits(self, segment: Path) -> list[WalCommit]: ...


class WitnessSegments(Protocol):
    """The segments that were fetched from the witness."""

    async def copy_segment(self, name: str, into: Path) -> None:
        """Write a segment to `into`, for the user of PostgreSQL.  Raises ArchiveError."""


class LookAhead(Protocol):
    """A caller that also inspects the data one record after an LSN target, from the same restored backup."""

    @property
    def shared(self) -> Lsn:
        """The WAL before this LSN is replayed once for both moments.  It is not after the target."""

    async def visit(self, replay: Callable[[], Awaitable[None]]) -> bool:
        """Inspect the later moment, to which `replay` takes the stopped data.

        Return whether the data directory is afterwards as it was before.
        """


@dataclass(frozen=True, slots=True)
class CompletedRestore:
    """A restore that is proven complete.  Its server is running."""

    backup: BaseBackup
    last_commit_wall_s: float | None
    """The time of the last transaction in the restored data, or None if that ended before the backup."""
    storage_notes: tuple[str, ...] = ()
    """What the operator must know about the choice between two storages."""
    is_first_unusable: bool = False
    """Whether the second storage was used because the first could not be."""
    used_witness: bool = False
    witness_note: str | None = None
    """What the witness has added, or why it has added nothing.  None if it was not asked."""
    used_second: bool = False

    @property
    def wall_s(self) -> float:
        """The moment of the restored data, as far as it is known."""
        return self.last_commit_wall_s or self.backup.began_wall_s


@dataclass(frozen=True, slots=True)
class _Attempt:
    """A restored backup, its plan, and how far its recovery has got."""

    plan: RestorePlan
    backup: BaseBackup
    outcome: RecoveryOutcome


@dataclass(frozen=True, slots=True)
class Recoverer:
    """Carries out the plan of a restore in `copy`, and tells the operator its progress through `report`."""

    archive: BackupArchive
    copy: RestoreSandbox
    report: Callable[[str], None]
    pause: Pause = asyncio.sleep
    witness: WitnessSegments | None = None
    look_ahead: LookAhead | None = None
    accepts_lost_commits: bool = False

    async def recover(self, plan: RestorePlan, renew: Renew | None = None) -> CompletedRestore:
        """Restore the planned moment, and leave the server running.  After a failure the caller deletes the copy.

        Raises MomentUnreachable, which names the last commit that was reached.  Also raises
        NoRoomForCopy, RequestRefused, ArchiveError and PostgresError.
        """
        attempt = await self._restore_base_backup(plan)
        self.report("replaying WAL up to that moment")
        if self.look_ahead is None:
            attempt = await self._replay_to_target(attempt, renew)
        else:
            attempt = await self._replay_with_look_ahead(attempt, self.look_ahead)
        self._check_lost_commits(attempt)
        if attempt.outcome.half_dropped and attempt.plan.target.wall_s is not None:
            attempt = await self._restore_to_before_drop(attempt)
        for database in attempt.outcome.half_dropped:
            self.report(f"the database {database} was being dropped at that moment, and is unusable")
        await self._keep_unstored_segments(attempt)
        used_witness = attempt.plan.witness is not None
        return CompletedRestore(attempt.backup, attempt.outcome.last_commit_wall_s, used_witness=used_witness)

    async def _restore_base_backup(self, plan: RestorePlan) -> _Attempt:
        """Restore the files of the plan's best backup that can be read.  No WAL is replayed yet."""
        for backup in plan.backups:
            # Clean up before checking the free space, which an earlier restore may still occupy.
            await self.copy.reset_directories()
            self.copy.check_free_space(backup.database_bytes)
            self.report(f"restoring {backup.database_bytes / 1e9:.2f} GB from backup {backup.label}")
            try:
                await self.archive.restore(self.copy.data_dir, backup.label)
            except ArchiveError as failure:
                if isinstance(failure, ArchiveUnreachable) or backup is plan.backups[-1]:
                    raise
                self.report(f"backup {backup.label} can't be read: {failure.message}")
            else:
                break
        return _Attempt(plan, backup, RecoveryOutcome(None))

    # Replaying WAL

    async def _replay_to_target(self, attempt: _Attempt, renew: Renew | None) -> _Attempt:
        """Replay to the target, or to the end of the WAL if that provably covers the target."""
        plan = attempt.plan
        outcome = attempt.outcome
        target = plan.target
        feed = self._build_wal_feed(plan)
        fetch_error = None
        has_stop_point = target != RecoveryTarget(target.timeline)
        if has_stop_point:
            outcome, fetch_error = await self._run_recovery(feed, target, outcome)
            if outcome.reached is not None:
                last_commit_wall_s = outcome.last_commit_wall_s or plan.backups[0].ended_wall_s
                if has_stopped_early(plan, outcome.reached, last_commit_wall_s):
                    raise _target_unreached_error(plan, outcome, ArchiveError(_WRONG_CLOCK))
                return replace(attempt, outcome=outcome)

        # Either the newest moment is wanted, or the WAL ended before a commit after the target.
        # The end of the WAL will do only if the plan knows a position that covers the target.
        required_end = required_end_lsn(plan, outcome.last_commit_wall_s)
        if required_end is None and fetch_error is None and renew is not None:
            # The archive ends too early, but the primary or the witness may have later WAL.
            try:
                renewed_plan = await renew()
            except MomentUnreachable as failure:
                message = f"{_target_unreached_error(plan, outcome, None).message}. {failure.message}"
                raise MomentUnreachable(message, hint=failure.hint_text) from None
            if renewed_plan is not None:
                attempt = await self._adopt_plan(replace(attempt, outcome=outcome), renewed_plan)
                return await self._replay_to_target(attempt, None)
        if required_end is None or target.before is not None:
            raise _target_unreached_error(plan, outcome, fetch_error)
        outcome = await self._promote_at_wal_end(plan, feed, outcome, required_end)
        return replace(attempt, outcome=outcome)

    async def _adopt_plan(self, attempt: _Attempt, renewed_plan: RestorePlan) -> _Attempt:
        """Continue with a later plan, after a recovery that has run out of WAL."""
        history = attempt.plan.branch.history
        if not keeps_commits(history, renewed_plan.branch.history):
            raise MomentUnreachable("that moment is in a history that the backups have only just got: try again")
        if renewed_plan.witness is not None and renewed_plan.branch.history != history:
            # The recovery may have passed the fork of a failover that only the witness knows, so start over.
            return await self._restore_base_backup(renewed_plan)
        return replace(attempt, plan=renewed_plan)

    async def _promote_at_wal_end(
        self, plan: RestorePlan, feed: WalFeed, earlier_outcome: RecoveryOutcome, required_end: Lsn
    ) -> RecoveryOutcome:
        """Recover without a target and promote at the end of the WAL, which a recovery with a target refuses.

        `feed` is the one that served the first recovery.  It withholds a segment that failed then,
        because that segment may have become available since, with commits after the target.
        """
        outcome, fetch_error = await self._run_recovery(feed, RecoveryTarget(plan.target.timeline), earlier_outcome)
        if outcome.reached is None or outcome.reached < required_end:
            raise _target_unreached_error(plan, outcome, fetch_error or _unexpected_end_error(plan, outcome))
        target_wall_s = plan.target.wall_s
        if target_wall_s is not None and is_after(outcome.last_commit_wall_s, target_wall_s):
            # The storage has served other content than in the first recovery.
            raise ArchiveUnreachable("the backup storage failed during the restore: try again")
        return outcome

    async def _replay_with_look_ahead(self, attempt: _Attempt, look_ahead: LookAhead) -> _Attempt:
        """Show `look_ahead` the moment after the record at the target, and then replay to the target."""
        plan = attempt.plan
        record = plan.target.before
        assert record is not None
        if look_ahead.shared > attempt.backup.stop:
            # This part needs no proof, because both recoveries continue from wherever it ends.
            shared_target = replace(plan.target, before=look_ahead.shared, promotes=False)
            outcome, _ = await self._run_recovery(self._build_wal_feed(plan), shared_target, attempt.outcome)
            attempt = replace(attempt, outcome=outcome)
        later_target = replace(plan.target, before=Lsn(record + 1))
        later_attempt = replace(attempt, plan=replace(plan, target=later_target))

        async def replay_record() -> None:
            _require_side_of_record(await self._replay_to_target(later_attempt, None), record, is_past=True)

        is_data_unchanged = await look_ahead.visit(replay_record)
        if not is_data_unchanged:
            attempt = await self._restore_base_backup(plan)
        self.report("replaying WAL up to the moment before the transaction")
        attempt = await self._replay_to_target(attempt, None)
        _require_side_of_record(attempt, record, is_past=False)
        return attempt

    async def _run_recovery(
        self, feed: WalFeed, target: RecoveryTarget, earlier_outcome: RecoveryOutcome
    ) -> tuple[RecoveryOutcome, ArchiveError | None]:
        """Run one recovery.  Return its outcome, and the error of a segment that could not be fetched."""
        async with aclosing(feed):
            outcome = await self.copy.replay(target, feed.provide_file)
        # A recovery that continues begins at a restartpoint, which may lie after the last commit.
        last_commit_wall_s = outcome.last_commit_wall_s or earlier_outcome.last_commit_wall_s
        return replace(outcome, last_commit_wall_s=last_commit_wall_s), feed.first_fetch_error

    def _build_wal_feed(self, plan: RestorePlan) -> WalFeed:
        return WalFeed(self.archive, plan, self.copy.spool, self.pause, self.witness)

    # After the replay

    def _check_lost_commits(self, attempt: _Attempt) -> None:
        """Raise RequestRefused if that moment may have had commits that never reached the backups.

        If the operator accepts the loss, only report it.
        """
        loss = find_missed_loss(attempt.plan, attempt.outcome)
        if loss is None:
            return
        last_commit = _format_local_time(attempt.outcome.last_commit_wall_s or attempt.backup.began_wall_s)
        loss_end = _format_local_time(ceil(loss.until_wall_s))
        lack = "lack the" if loss.has_fork and loss.is_dated else "may lack"
        message = (
            f"the backups {lack} commits after {last_commit} and before {loss_end}, "
            f"because the primary's disk has lost them. They were found in {loss.found_in}"
        )
        if not self.accepts_lost_commits:
            advice = "To do without them, give one of these times to --at, or add --drop-commits to the restore"
            raise RequestRefused(f"nothing was restored: {message}. {advice}", hint=StandbyWasAhead.hint)
        self.report(message)

    async def _restore_to_before_drop(self, first_attempt: _Attempt) -> _Attempt:
        """Restore again, and stop right after the last wanted commit.

        A target time only stops recovery at the next commit.  DROP DATABASE deletes its files before
        its commit, so the first recovery has replayed a drop that lies after the moment.  If the first
        attempt's backup has expired since, an older one is used.
        """
        plan = first_attempt.plan
        first_backup = first_attempt.backup
        self.report("a DROP DATABASE follows that moment: restoring again, to stop before it")
        target = RecoveryTarget(plan.target.timeline, before=await self._lsn_after_last_commit(first_attempt))
        older_backups = [backup for backup in plan.backups if backup.stop < first_backup.stop]
        attempt = await self._restore_base_backup(replace(plan, backups=(first_backup, *older_backups)))
        outcome, fetch_error = await self._run_recovery(self._build_wal_feed(attempt.plan), target, attempt.outcome)
        has_same_last_commit = first_attempt.outcome.last_commit_wall_s in (None, outcome.last_commit_wall_s)
        if outcome.reached is None or not has_same_last_commit:
            cause = fetch_error or ArchiveError("a DROP DATABASE lies at that moment")
            raise _target_unreached_error(plan, outcome, cause)
        return _Attempt(plan, attempt.backup, outcome)

    async def _lsn_after_last_commit(self, attempt: _Attempt) -> Lsn:
        """Return an LSN between the last commit that `attempt` has replayed and the next record."""
        reached = attempt.outcome.reached
        assert reached is not None
        segment_bytes = attempt.plan.segment_bytes
        backup_end = attempt.backup.stop
        feed = self._build_wal_feed(attempt.plan)
        first_number = backup_end // segment_bytes
        last_number = (reached - 1) // segment_bytes
        for number in reversed(range(first_number, last_number + 1)):
            commits = await self.copy.read_commits(await feed.fetch_segment(number))
            replayed_lsns = [commit.lsn for commit in commits if commit.lsn < reached]
            if replayed_lsns:
                return Lsn(max(replayed_lsns[-1] + 1, backup_end))
        return backup_end

    async def _keep_unstored_segments(self, attempt: _Attempt) -> None:
        """Keep the witness's segments from before the fork, so that the copy archives them if it becomes primary."""
        plan = attempt.plan
        assert attempt.outcome.reached is not None
        fork_number = attempt.outcome.reached // plan.segment_bytes
        for number in plan.witness_numbers:
            if number < fork_number:
                assert self.witness is not None
                name = _segment_name(plan, number)
                await self.witness.copy_segment(name, self.copy.spool / f"{name}{UNSTORED}")


class WalFeed:
    """Provides exactly the files of the planned history, each checked against its checksum.

    Left to itself, PostgreSQL would replace an unreadable segment by that of an older timeline.
    """

    def __init__(
        self,
        archive: BackupArchive,
        plan: RestorePlan,
        spool: Path,
        pause: Pause = asyncio.sleep,
        witness: WitnessSegments | None = None,
    ) -> None:
        self._archive = archive
        self._plan = plan
        self._spool = spool
        self._pause = pause
        self._witness = witness
        self._end_number = max(plan.end // plan.segment_bytes, max(plan.witness_numbers, default=-1) + 1)
        """The number of the first segment that is not provided."""
        self._downloads: dict[int, asyncio.Task[Path | ArchiveError]] = {}
        self._errors: dict[int, ArchiveError] = {}

    @property
    def first_fetch_error(self) -> ArchiveError | None:
        """The error of the first segment that the recovery asked for and did not get."""
        return self._errors[min(self._errors)] if self._errors else None

    async def provide_file(self, name: str) -> Path | str | None:
        """Return the path of a fetched segment or the text of a .history file, or None to refuse the file."""
        if name.endswith(".history"):
            return self._timeline_history_text(int(name[:8], 16))
        segment = WalSegment.parse(name, self._plan.segment_bytes)
        number = segment.number
        if segment != self._plan.segment_to_replay(number) or number >= self._end_number or number in self._errors:
            return None
        for upcoming in range(number, min(number + AT_ONCE, self._end_number)):
            if upcoming not in self._downloads:
                self._downloads[upcoming] = asyncio.create_task(self._fetch_with_retries(upcoming))
        result = await self._downloads.pop(number)
        if isinstance(result, ArchiveError):
            self._errors[number] = result
            return None
        return result

    def _timeline_history_text(self, timeline: int) -> str | None:
        """Return the text of a timeline's .history file, or None if that number is free.

        PostgreSQL gives the restored server the first number that has no .history file, so the
        numbers that other histories have taken get a placeholder.
        """
        history = self._plan.branch.history
        if timeline in history.timelines:
            return render_history_file(history.truncate_at(timeline))
        return _PLACEHOLDER_HISTORY if history.timeline < timeline <= self._plan.taken else None

    async def _fetch_with_retries(self, number: int) -> Path | ArchiveError:
        """Fetch a segment.  The error is returned, not raised, because the recovery may not need this segment."""
        name = _segment_name(self._plan, number)
        if number in self._plan.foreign:
            return ArchiveError(f"the stored segment {name} is another cluster's")
        remaining_pauses_s = list(_PAUSES_S)
        while True:
            try:
                return await self.fetch_segment(number)
            except ArchiveError as failure:
                if not remaining_pauses_s:
                    return failure
            await self._pause(remaining_pauses_s.pop(0))

    async def fetch_segment(self, number: int) -> Path:
        """Try once to get a segment from the witness or the storage, as planned.  Raises ArchiveError."""
        name = _segment_name(self._plan, number)
        path = self._spool / name
        if number in self._plan.witness_numbers:
            assert self._witness is not None
            await self._witness.copy_segment(name, path)
            return path
        file = self._plan.files.get(name)
        if file is None:
            # The segment may have been uploaded since the plan was made.
            folder_files = await self._archive.list_segments(name[:16])
            file = folder_files.get(name)
        if file is None:
            raise ArchiveError(f"the segment {name} is not stored")
        try:
            await self._archive.fetch_segment(name, path, file.checksum)
        except ArchiveError as failure:
            raise type(failure)(f"the segment {name} can't be read: {failure.message}") from None
        return path

    async def aclose(self) -> None:
        """Cancel the downloads that the recovery did not need."""
        for download in self._downloads.values():
            download.cancel()
        await asyncio.gather(*self._downloads.values(), return_exceptions=True)
        self._downloads.clear()


def _segment_name(plan: RestorePlan, number: int) -> str:
    return plan.segment_to_replay(number).file_name(plan.segment_bytes)


def _require_side_of_record(attempt: _Attempt, record: Lsn, *, is_past: bool) -> None:
    """Raise MomentUnreachable unless the recovery has ended on the required side of the record."""
    reached = attempt.outcome.reached
    if reached is None or (reached > record) != is_past:
        side = "after" if is_past else "before"
        cause = ArchiveError(f"it got to {reached}, but had to stop {side} the record at {record}")
        raise _target_unreached_error(attempt.plan, attempt.outcome, cause)


def _unexpected_end_error(plan: RestorePlan, outcome: RecoveryOutcome) -> ArchiveError:
    """Explain why a recovery ended early although it got every segment that it asked for."""
    if outcome.reached is None or outcome.reached < plan.end:
        return ArchiveError("the stored WAL has a damaged record")
    if plan.witness is not None:
        return ArchiveError(f"it got to {outcome.reached}, but the witness's WAL goes on to {plan.witness.end}")
    return ArchiveError(f"the WAL from {plan.end} to {plan.branch.until} is missing")


def _target_unreached_error(
    plan: RestorePlan, outcome: RecoveryOutcome, cause: ArchiveError | None
) -> MomentUnreachable:
    """Build the error of a recovery that ended early.  It names the last commit, and how to restore that."""
    if cause is not None:
        problem = f"the restore is incomplete: {cause.message}"
    elif plan.witness is not None:
        problem = "the stored WAL ends before that moment, and so does the witness's"
    else:
        problem = "the stored WAL ends before that moment"
    if outcome.last_commit_wall_s is None:
        return MomentUnreachable(f"{problem}. It reached no commit after the backup")

    last_commit = _format_local_time(outcome.last_commit_wall_s)
    if all(outcome.last_commit_wall_s <= backup.ended_wall_s for backup in plan.backups):
        advice = "The backup was still running then, so only an older backup can restore that moment"
    else:
        advice = f"To get the data of that moment, use {sh(t'--at {last_commit}')}"
    if plan.next_wall_s is not None:
        next_branch_start = _format_local_time(ceil(plan.next_wall_s))
        advice += (
            ". That is the history that a restore in place or a forced failover has abandoned, "
            f"or that a power cut has ended. The one after it begins at {next_branch_start}"
        )
    return MomentUnreachable(f"{problem}. Its last commit was at {last_commit}. {advice}")


def _format_local_time(wall_s: float) -> str:
    """Format a time in the local time zone, in a form that `--at` accepts."""
    return datetime.fromtimestamp(wall_s, UTC).astimezone().isoformat(" ")
