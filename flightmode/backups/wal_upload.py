"""Uploads the primary's WAL, and keeps the lineage consistent with what the repository holds.

Most rounds only upload the new segments (`upload_new`).  An audit (`reconcile_repository`) also lists
the repository.  It runs after a change of leader, a backup or a failure, and once an hour.  Nothing
here depends on etcd, so archiving continues without it (B8).
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Protocol

import structlog

from flightmode.backups.port import BackupArchive, read_catalog
from flightmode.backups.rules.lineage import (
    advance_lineage,
    drop_future_times,
    lineage_fingerprint,
    new_branch_start_time,
    omit_expired_branches,
    replace_live_branch,
    resumes_branch,
)
from flightmode.backups.rules.restorable import (
    backups_on_timeline,
    find_missing_segments,
    gap_cause_by_segment,
    history_file_names,
)
from flightmode.backups.wal_verification import StoredWalAudit, oldest_needed_segment
from flightmode.errors import ArchiveError, ArchiveTaken, PostgresError, StoredFileDiffers
from flightmode.model.backups.backup_archive import (
    AT_ONCE,
    ArchiveGap,
    ArchiveGapCause,
    BackupCatalog,
    Lineage,
    LineageBranch,
    StoredFile,
    WalReport,
    WalSegment,
    expected_segments,
)
from flightmode.model.backups.stored_files import ExtendedFiles
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.path_exists import path_exists
from flightmode.postgres.wal.position_and_retention_slot import WalWritePosition

_log = structlog.get_logger("steward.upload_wal")

_SEEK_TIMEOUT_S: Final = 60.0
"""If no node has stored a missing segment for this long, the missing segments count as lost."""
_UPLOAD_WHILE_LISTING_S: Final = 5.0
"""How often new WAL is uploaded during a listing."""
_STORAGE_EMPTY_MESSAGE: Final = (
    "the backup storage has lost all files of this cluster. Check that it is mounted. To begin "
    "new backups there, restart the steward"
)

Inherit = Callable[[Sequence[str]], Awaitable[Sequence[str]]]
"""Copies the named segments from the stanza of the previous passphrase, and returns those that it found."""

ReadForced = Callable[[], Awaitable[tuple[float, ...] | None]]
"""Reads the times of the forced failovers from etcd.  Returns None if etcd is unreachable."""


async def read_no_forced() -> tuple[float, ...]:
    """Return no forced failovers, for a caller that has no etcd."""
    return ()


class LocalWalFiles(Protocol):
    """The local server's pg_wal."""

    @property
    def wal(self) -> Path: ...

    async def checksum(self, name: str) -> str | None: ...


@dataclass(frozen=True, slots=True)
class UploadRound:
    """What one round knows of the primary and the cluster."""

    written: WalWritePosition
    wall_s: float
    first_seen_wall_s: float
    """When this steward first saw the primary on its timeline."""
    backup_runs: bool
    """Whether a backup may be running, so that WAL is needed although no backup is stored."""
    can_seek: bool
    """Whether the other nodes can be asked, through etcd, for the segments that this node lacks."""
    newest_covered_time: Callable[[Lsn, float | None], float | None]
    """Returns the newest moment that the WAL before an LSN covers, given the one known so far."""
    refresh: Callable[[UploadRound], Awaitable[UploadRound]]
    """Samples the same primary again, and switches its segment if that is due."""
    backups_wall_s: float = 0.0
    """When the duty `backups` last published a report."""

    @property
    def current_segment_number(self) -> int:
        """The number of the segment that is being written."""
        return self.written.position // self.written.segment_bytes


@dataclass(slots=True)
class _UploadResult:
    """The segments of an upload, by outcome."""

    stored: list[WalSegment] = field(default_factory=list)
    absent: list[WalSegment] = field(default_factory=list)
    """These are not in the local pg_wal."""
    foreign: list[WalSegment] = field(default_factory=list)
    """The repository has files of these names with other content."""


class WalUploader:
    """Uploads WAL to one repository.  Its methods raise ArchiveError and ProgramMissing."""

    def __init__(
        self,
        server: LocalWalFiles,
        archive: BackupArchive,
        audit: StoredWalAudit,
        read_forced: ReadForced = read_no_forced,
        inherit: Inherit | None = None,
    ) -> None:
        self._server = server
        self._archive = archive
        self._audit = audit
        self._read_forced = read_forced
        self._inherit = inherit
        self.catalog: BackupCatalog | None = None
        """The last audit's catalog, with the current lineage."""
        self.is_provisional = False
        """Whether the lineage may lack a forced failover of release 0.1.0, because etcd was unreachable.
        Such a lineage is neither stored nor reported, so the next audit on any node asks etcd again."""
        self.with_fork_gap: Lineage | None = None
        """The lineage with a gap where a new timeline lacks its copy of WAL that used to be restorable.
        The duty clears this after it has published a complete report."""
        self.sought: tuple[WalSegment, ...] = ()
        """The segments that are neither stored nor in the local pg_wal, and that another node may have."""
        self._absent_count = 0
        self._absent_count_changed_wall_s = 0.0
        self._compared_until = WalSegment(0, 0)
        """The stored segments before this one are known to have the same content as ours."""
        self._backups_wall_s = 0.0
        """`UploadRound.backups_wall_s` at the last audit."""
        self._lineage_stored_after: str | None = None
        """The label of the newest full backup when this steward last stored the lineage."""

    async def upload_new(self, upload_round: UploadRound) -> bool:
        """Upload the segments that were completed since the last round.  Return False if an audit is needed."""
        assert self.catalog is not None
        live = self.catalog.lineage.live_branch
        segment_bytes = upload_round.written.segment_bytes
        current_number = upload_round.current_segment_number
        if not _needs_wal(self.catalog, upload_round):
            if upload_round.backups_wall_s != self._backups_wall_s:
                # A backup that is reported as failed may still be stored, if only its response was lost.
                return False
            live = _empty_branch(live, upload_round)
        elif any(gap.begin < current_number * segment_bytes and live.until < gap.end for gap in live.gaps):
            # Other files had the names of these segments.  Only a listing shows whether they still do.
            return False
        else:
            completed = expected_segments(live.history, live.until // segment_bytes, current_number, segment_bytes)
            result = _UploadResult()
            await self._upload_segments(tuple(completed), segment_bytes, result)
            if result.absent or result.foreign:
                return False
            live = _extend_branch(live, current_number, upload_round)
        self._compared_until = WalSegment(live.history.timeline, current_number)
        self.catalog = _with_live_branch(self.catalog, live)
        return True

    async def reconcile_repository(self, upload_round: UploadRound, report: WalReport | None) -> UploadRound:
        """List the repository, upload what it lacks, find the gaps, and store the lineage.

        `report` is this cluster's last report in etcd.  The caller must continue with the returned
        round, because WAL beyond `upload_round` may have been uploaded during the listing.
        """
        history = upload_round.written.history
        segment_bytes = upload_round.written.segment_bytes
        own_lineage = None if self.catalog is None or self.is_provisional else self.catalog.lineage
        reported_lineage = None if report is None else report.lineage
        catalog, upload_round = await self._list_while_uploading(upload_round, (own_lineage, reported_lineage))
        _require_writable_history(catalog, history)

        # After a promotion, the lineage gains the primary's timeline.
        resumes = resumes_branch(catalog.lineage.live_branch, history, upload_round.written.resumed)
        began_wall_s = new_branch_start_time(
            catalog.lineage, upload_round.first_seen_wall_s, upload_round.written.since_wall_s, resumes=resumes
        )
        lineage = advance_lineage(catalog.lineage, history, began_wall_s, segment_bytes)
        catalog = await self._fill_passphrase_gap(replace(catalog, lineage=lineage), upload_round)

        abandoned_gaps: tuple[ArchiveGap, ...] = ()
        if own_lineage is None and reported_lineage is None and (report is not None or catalog.recorded is None):
            # An older release, which kept no lineage, may have written this archive.
            catalog = await self._mark_gaps_before_lineage_lost(catalog, upload_round)
            lineage = catalog.lineage
            abandoned_gaps = () if report is None else report.gaps
        if drop_future_times(catalog.recorded, upload_round.wall_s) != catalog.recorded:
            # The stored lineage has times in the future.  Replace it before they become plausible.
            catalog = replace(catalog, recorded=None)

        if _needs_wal(catalog, upload_round):
            catalog = await self._upload_missing_segments(catalog, upload_round, abandoned_gaps)
        else:
            self.sought = ()
            empty_branch = _empty_branch(lineage.live_branch, upload_round)
            catalog = replace(catalog, lineage=replace_live_branch(lineage, empty_branch))

        # Earlier branches get no new WAL, but they may have lost some.
        earlier_branches = []
        for branch in lineage.branches[:-1]:
            causes = self._audit.unusable_segment_causes(branch, catalog, segment_bytes)
            audited = await self._audit.add_gaps_to_branch(branch, causes, catalog, segment_bytes, upload_round.wall_s)
            earlier_branches.append(audited)
        lineage = replace(lineage, branches=(*earlier_branches, catalog.lineage.live_branch))

        self.catalog = await self._store_lineage(replace(catalog, lineage=lineage))
        self._compared_until = WalSegment(history.timeline, upload_round.current_segment_number)
        self._backups_wall_s = upload_round.backups_wall_s
        self._audit.clear_results()
        return upload_round

    async def _list_while_uploading(
        self, upload_round: UploadRound, known_lineages: Sequence[Lineage | None]
    ) -> tuple[BackupCatalog, UploadRound]:
        """List the repository, and keep uploading new segments meanwhile.

        Over SFTP each file costs a request, so the WAL of a month takes minutes to list.
        """
        history = upload_round.written.history
        forced_times = () if any(known_lineages) else await self._read_forced()
        listing = asyncio.create_task(
            read_catalog(self._archive, history, known_lineages, upload_round.wall_s, forced_times or ())
        )
        try:
            while True:
                finished, _ = await asyncio.wait({listing}, timeout=_UPLOAD_WHILE_LISTING_S)
                if finished:
                    break
                # A new timeline must be recorded in the lineage before its WAL is uploaded.
                if self.catalog is not None and self.catalog.lineage.live_branch.history == history:
                    upload_round = await upload_round.refresh(upload_round)
                    await self.upload_new(upload_round)
            catalog = listing.result()
            has_failed_over = catalog.lineage.highest > 1
            self.is_provisional = forced_times is None and catalog.recorded is None and has_failed_over
            return catalog, upload_round
        finally:
            listing.cancel()
            await asyncio.gather(listing, return_exceptions=True)

    async def _fill_passphrase_gap(self, catalog: BackupCatalog, upload_round: UploadRound) -> BackupCatalog:
        """Close the gap between the first backup with a new passphrase and this node's WAL.

        Only a stanza without a lineage inherits WAL, because the previous passphrase may be compromised.
        """
        if self._inherit is None or catalog.recorded is not None:
            return catalog
        live = catalog.lineage.live_branch
        segment_bytes = upload_round.written.segment_bytes
        if not backups_on_timeline(live.history, catalog.contents.complete):
            return catalog
        first_number = oldest_needed_segment(live, catalog, segment_bytes)
        missing = find_missing_segments(
            live.history, first_number, upload_round.current_segment_number, segment_bytes, catalog.files
        )
        missing_names = (segment.file_name(segment_bytes) for segment in missing)
        copied_names = await self._inherit([name for name in missing_names if not path_exists(self._server.wal / name)])
        copied_files = dict.fromkeys(copied_names, StoredFile(upload_round.wall_s))
        return replace(catalog, files=ExtendedFiles(catalog.files, copied_files))

    async def _mark_gaps_before_lineage_lost(self, catalog: BackupCatalog, upload_round: UploadRound) -> BackupCatalog:
        """Count the segments that an older release left out as lost, which raises no alarm.

        That release did not record what it had stored, so nothing shows that they have disappeared.
        """
        segment_bytes = upload_round.written.segment_bytes
        branches = []
        for branch in catalog.lineage.branches:
            unusable_numbers = self._audit.unusable_segment_causes(branch, catalog, segment_bytes).keys()
            causes = dict.fromkeys(unusable_numbers, ArchiveGapCause.LOST)
            causes |= gap_cause_by_segment(branch.gaps, segment_bytes)
            audited = await self._audit.add_gaps_to_branch(branch, causes, catalog, segment_bytes, upload_round.wall_s)
            branches.append(audited)
        return replace(catalog, lineage=replace(catalog.lineage, branches=tuple(branches)))

    async def _upload_missing_segments(
        self, catalog: BackupCatalog, upload_round: UploadRound, abandoned_gaps: Sequence[ArchiveGap]
    ) -> BackupCatalog:
        """Upload every missing segment of the live branch, and bring that branch up to date.

        No other node is asked for the segments in `abandoned_gaps`.
        """
        live = catalog.lineage.live_branch
        segment_bytes = upload_round.written.segment_bytes
        current_number = upload_round.current_segment_number
        if not live.until and not backups_on_timeline(live.history, catalog.contents.complete):
            live = _empty_branch(live, upload_round)
        first_number = oldest_needed_segment(live, catalog, segment_bytes)
        missing = find_missing_segments(live.history, first_number, current_number, segment_bytes, catalog.files)
        catalog, result = await self._upload_around_fork(catalog, missing, upload_round)
        foreign = [*result.foreign, *await self._find_foreign_segments(catalog, upload_round)]
        uploaded = {segment.file_name(segment_bytes): StoredFile(upload_round.wall_s) for segment in result.stored}
        catalog = replace(catalog, files=ExtendedFiles(catalog.files, uploaded))

        # Find the cause for each segment that still can't be restored.
        causes = self._audit.unusable_segment_causes(live, catalog, segment_bytes)
        for segment in result.stored:
            causes.pop(segment.number, None)
        for segment in foreign:
            causes[segment.number] = ArchiveGapCause.FOREIGN

        # Another node may still have an absent segment.  While we wait for it, the branch ends
        # before it, so that the nodes keep their WAL.  Once we stop waiting, it becomes a gap.
        earlier_causes = gap_cause_by_segment((*abandoned_gaps, *live.gaps), segment_bytes)
        absent = [segment for segment in result.absent if segment.number not in causes]
        newly_absent = [segment for segment in absent if segment.number not in earlier_causes]
        self.sought = self._segments_still_awaited(newly_absent, upload_round)
        until_number = self.sought[0].number if self.sought else current_number
        for segment in absent:
            if segment.number < until_number:
                causes[segment.number] = earlier_causes.get(segment.number, ArchiveGapCause.LOST)

        causes = {number: cause for number, cause in causes.items() if number >= first_number}
        live = await self._audit.add_gaps_to_branch(live, causes, catalog, segment_bytes, upload_round.wall_s)
        live = replace(live, since=Lsn(min(live.since, first_number * segment_bytes)))
        return _with_live_branch(catalog, _extend_branch(live, until_number, upload_round))

    async def _upload_around_fork(
        self, catalog: BackupCatalog, missing: Sequence[WalSegment], upload_round: UploadRound
    ) -> tuple[BackupCatalog, _UploadResult]:
        """Upload the segments up to the start of the live timeline, then the lineage, and then the rest.

        A restore follows a new timeline as soon as the lineage has it, so its start must be stored first.
        """
        segment_bytes = upload_round.written.segment_bytes
        ancestors = catalog.lineage.live_branch.history.ancestors
        fork_number = ancestors[-1].end // segment_bytes if ancestors else 0
        result = _UploadResult()
        up_to_fork = [segment for segment in missing if segment.number <= fork_number]
        await self._upload_segments(up_to_fork, segment_bytes, result)
        try:
            await self._note_fork_gap(catalog, result.absent, upload_round)
        except (OSError, PostgresError) as failure:
            # The uploads must continue.  The audit reads the same WAL after them, and raises then.
            _log.warning("this node can't read stored WAL back", why=str(failure))
        catalog = await self._store_lineage(catalog)
        after_fork = [segment for segment in missing if segment.number > fork_number]
        await self._upload_segments(after_fork, segment_bytes, result)
        return catalog, result

    async def _upload_segments(self, segments: Sequence[WalSegment], segment_bytes: int, result: _UploadResult) -> None:
        """Upload those of the segments that are in pg_wal, oldest first, and add each outcome to `result`."""

        async def upload(segment: WalSegment) -> None:
            path = self._server.wal / segment.file_name(segment_bytes)
            if not path_exists(path):
                result.absent.append(segment)
                return
            try:
                await self._archive.push_segment(path)
            except StoredFileDiffers:
                result.foreign.append(segment)
            else:
                result.stored.append(segment)

        for batch_start in range(0, len(segments), AT_ONCE):
            batch = segments[batch_start : batch_start + AT_ONCE]
            await asyncio.gather(*(upload(segment) for segment in batch))

    async def _note_fork_gap(
        self, catalog: BackupCatalog, absent: Sequence[WalSegment], upload_round: UploadRound
    ) -> None:
        """Set `with_fork_gap` if the first segment of a timeline is absent, and its WAL was restorable before.

        Restores fail there once the timeline is recorded, so the duty must report the gap even if
        the rest of this audit fails (B6).
        """
        live = catalog.lineage.live_branch
        segment_bytes = upload_round.written.segment_bytes
        causes = gap_cause_by_segment(live.gaps, segment_bytes)
        fork_numbers = {ancestor.end // segment_bytes for ancestor in live.history.ancestors} - causes.keys()
        lost_numbers = [
            segment.number
            for segment in absent
            if segment.number in fork_numbers and live.since <= segment.start_lsn(segment_bytes) < live.until
        ]
        if lost_numbers and not self.is_provisional:
            causes = causes | dict.fromkeys(lost_numbers, ArchiveGapCause.MISSING)
            live = await self._audit.add_gaps_to_branch(live, causes, catalog, segment_bytes, upload_round.wall_s)
            lineage = replace_live_branch(catalog.lineage, live)
            self.with_fork_gap = omit_expired_branches(lineage, catalog.contents.complete)

    async def _store_lineage(self, catalog: BackupCatalog) -> BackupCatalog:
        """Store the lineage if it has changed, and upload the .history files that are missing.

        After a failover, every restore needs the lineage.  So it is also stored again after each
        full backup, because its object lock would otherwise end before that of the backup.
        """
        newest_full = max((backup.full_backup_label for backup in catalog.contents.complete), default=None)
        needs_new_lock = catalog.lineage.highest > 1 and newest_full != self._lineage_stored_after
        has_changed = lineage_fingerprint(catalog.lineage) != lineage_fingerprint(catalog.recorded)
        if not self.is_provisional and (has_changed or needs_new_lock):
            await self._archive.store_lineage(catalog.lineage)
            self._lineage_stored_after = newest_full
        uploaded = {}
        for name in history_file_names(catalog.lineage.live_branch.history):
            if name not in catalog.files and path_exists(self._server.wal / name):
                await self._archive.push_segment(self._server.wal / name)
                uploaded[name] = StoredFile(0.0)
        return replace(catalog, recorded=catalog.lineage, files=ExtendedFiles(catalog.files, uploaded))

    async def _find_foreign_segments(self, catalog: BackupCatalog, upload_round: UploadRound) -> list[WalSegment]:
        """Return the stored segments of our timeline that this server has not written (B3)."""
        written = upload_round.written
        foreign = []
        for name, file in catalog.files.items():
            if file.checksum is None or int(name[:8], 16) != written.history.timeline:
                continue
            segment = WalSegment.parse(name, written.segment_bytes)
            if segment.number >= upload_round.current_segment_number:
                # This server has not completed that segment yet.
                foreign.append(segment)
            elif segment >= self._compared_until and path_exists(self._server.wal / name):
                local_checksum = await self._server.checksum(name)
                if local_checksum not in (None, file.checksum):
                    foreign.append(segment)
        return foreign

    def _segments_still_awaited(
        self, absent: Iterable[WalSegment], upload_round: UploadRound
    ) -> tuple[WalSegment, ...]:
        """Return the segments that another node may still upload, or none once progress has stopped."""
        segments = tuple(sorted(absent, key=lambda segment: segment.number))
        is_clock_set_back = upload_round.wall_s < self._absent_count_changed_wall_s
        # Time without etcd does not count, because the other nodes can't see our request then.
        if len(segments) != self._absent_count or not upload_round.can_seek or is_clock_set_back:
            self._absent_count = len(segments)
            self._absent_count_changed_wall_s = upload_round.wall_s
        if upload_round.wall_s - self._absent_count_changed_wall_s > _SEEK_TIMEOUT_S:
            return ()
        return segments


def _require_writable_history(catalog: BackupCatalog, history: TimelineHistory) -> None:
    """Raise ArchiveError if the repository has lost its stanza, or ArchiveTaken if it follows a later timeline."""
    if catalog.contents.system_identifier is None:
        # Without this error no backup would seem to need the WAL, and the nodes would discard it.
        raise ArchiveError(_STORAGE_EMPTY_MESSAGE)
    archived_timeline = catalog.lineage.live_branch.history.timeline
    if archived_timeline > history.timeline:
        message = f"the backups follow timeline {archived_timeline}, but this primary has {history.timeline}"
        raise ArchiveTaken(message, hint="flightmode status")


def _needs_wal(catalog: BackupCatalog, upload_round: UploadRound) -> bool:
    """Return whether a stored or running backup needs WAL.  WAL from before the first backup is useless."""
    if upload_round.backup_runs:
        return True
    return bool(backups_on_timeline(upload_round.written.history, catalog.contents.complete))


def _empty_branch(live: LineageBranch, upload_round: UploadRound) -> LineageBranch:
    """Return the live branch without any WAL, positioned at the start of the open segment."""
    segment_start = Lsn(upload_round.current_segment_number * upload_round.written.segment_bytes)
    return LineageBranch(live.history, live.began_wall_s, since=segment_start, until=segment_start)


def _extend_branch(live: LineageBranch, until_number: int, upload_round: UploadRound) -> LineageBranch:
    """Return the live branch with all WAL before the segment `until_number` counted as archived."""
    until = Lsn(max(live.until, until_number * upload_round.written.segment_bytes))
    gaps = []
    for gap in live.gaps:
        # A gap may have been found before the cluster reached it, so its start time can still advance.
        from_wall_s = upload_round.newest_covered_time(gap.begin, gap.from_wall_s) or 0.0
        gaps.append(replace(gap, from_wall_s=from_wall_s))
    newest_wall_s = upload_round.newest_covered_time(until, live.newest_wall_s)
    return replace(live, until=until, newest_wall_s=newest_wall_s, gaps=tuple(gaps))


def _with_live_branch(catalog: BackupCatalog, live: LineageBranch) -> BackupCatalog:
    return replace(catalog, lineage=replace_live_branch(catalog.lineage, live))
