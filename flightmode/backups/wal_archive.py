"""Archives the cluster's WAL without gaps, and publishes how far the archive reaches.

PostgreSQL's own archiver is not used, because a promoted standby never archives what the old primary
left, and because a stopping server waits for its archiver, which waits for the storage.  Instead the
leader's steward uploads complete segments from pg_wal, where a slot retains them (`retention.py`).

The steward also decides when to switch to a new segment.  PostgreSQL's `archive_timeout` would switch
every minute for the agent's probes alone, and providers count each upload.

`WalArchiveDuty`, the duty `archive`, does the main work.  Four small duties follow it in this file:
`lend`, `pad`, `timeline` and `restorable`.
"""

import time
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, Protocol

from flightmode.backups.port import BackupArchive
from flightmode.backups.rules.lineage import SKEW_S, add_losses, omit_expired_branches
from flightmode.backups.rules.restorable import (
    WalPositionSample,
    earliest_restore_time,
    list_restorable_copies,
    newest_restorable_time,
    restorable_spans,
)
from flightmode.backups.rules.restore_plan import list_losses
from flightmode.backups.rules.second_storage import is_first_storage_failing
from flightmode.backups.wal_upload import Inherit, LocalWalFiles, ReadForced, UploadRound, WalUploader, read_no_forced
from flightmode.backups.wal_verification import StoredWalAudit, WalSegmentReader
from flightmode.errors import ArchiveError, ProgramMissing
from flightmode.model.backups.backup_archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    BackupCatalog,
    BackupReport,
    EndMarkerRequest,
    RehearsalRequest,
    WalReport,
)
from flightmode.model.backups.second_storage import SECOND_DUTY, SecondStorageReport
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.latency_timing_rules import NEAR_S, longest_round_trip_s
from flightmode.model.wal.longest_history import Copy
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.restorable_wal import RestorableWal
from flightmode.model.wal.timeline import StoredTimeline, TimelineHistory
from flightmode.path_exists import path_exists
from flightmode.postgres.wal.gradual_segment_padding import SegmentDeadline
from flightmode.postgres.wal.position_and_retention_slot import WalReplayPosition, WalWritePosition
from flightmode.steward.duty import DutyContext
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Put, Store

LEND_DUTY: Final = "lend"
LEND_EVERY_S: Final = 5.0
PAD_DUTY: Final = "pad"
TIMELINE_DUTY: Final = "timeline"
TIMELINE_EVERY_S: Final = 5.0
RESTORABLE_DUTY: Final = "restorable"
RESTORABLE_EVERY_S: Final = 5.0

_AUDIT_EVERY_S: Final = 3600.0
_WRITE_EVERY_S: Final = 600.0
"""The longest time that an idle cluster goes without a write to the storage."""
_DAY_S: Final = 86400
_ROUND_S: Final = 5.0
"""A segment is switched up to one round early, so that it is never switched late."""
_MAX_SOUGHT_SEGMENTS: Final = 100
"""How many missing segments are requested from the other nodes at a time."""


class PrimaryWalSource(LocalWalFiles, Protocol):
    """The WAL operations that the duty `archive` needs from the local server."""

    async def read_wal_position(self) -> WalWritePosition | None: ...

    async def end_segment(self) -> None: ...

    async def finish_segment(self) -> str: ...


class StandbyWalSource(Protocol):
    """The WAL operations that the duty `lend` needs from the local server."""

    @property
    def wal(self) -> Path: ...

    async def read_replay_position(self) -> WalReplayPosition | None: ...


@dataclass(frozen=True, slots=True)
class _CachedReports:
    """What was last read from etcd.  Archiving continues with it while etcd is unreachable."""

    term: int = 0
    wal_report: WalReport | None = None
    backup_report: BackupReport | None = None
    rehearsal_request_id: str | None = None


@dataclass(frozen=True, slots=True)
class _Primary:
    """Identifies the primary whose WAL a round archives."""

    system_identifier: str
    history: TimelineHistory
    term: int


@dataclass(frozen=True, slots=True)
class _OpenSegment:
    """The segment that is being written, and the earliest time at which it may have begun."""

    number: int
    began_wall_s: float


@dataclass(frozen=True, slots=True)
class _StorageWrite:
    """How far the WAL was archived at a write to the storage, and when that write was."""

    until: Lsn
    wall_s: float


@dataclass(frozen=True, slots=True)
class _ReadBack:
    """The occasion for reading archived WAL back: a new day, or a new request for a rehearsal."""

    day: int
    rehearsal_request_id: str | None


class WalArchiveDuty:
    """The leader's duty `archive`: uploads WAL, and reports which moments can be restored."""

    def __init__(
        self,
        server: PrimaryWalSource,
        archive: BackupArchive,
        reader: WalSegmentReader,
        wall_s: Callable[[], float] = time.time,
        every_s: float = 60.0,
        place: str = "",
        read_forced: ReadForced = read_no_forced,
        try_write: Callable[[], Awaitable[None]] | None = None,
        inherit: Inherit | None = None,
    ) -> None:
        """`every_s` is the longest time that a change may wait for its segment to be switched.

        `place` changes when flightmode.toml names another storage.  `try_write` stores a test file.
        """
        self._server = server
        self._archive = archive
        self._reader = reader
        self._wall_s = wall_s
        self._every_s = every_s
        self._place = place
        self._try_write = try_write
        self._audit = StoredWalAudit(archive, reader)
        self._make_uploader = partial(WalUploader, server, archive, read_forced=read_forced, inherit=inherit)
        self._uploader = self._make_uploader(self._audit)
        self._cached = _CachedReports()

        self._primary: _Primary | None = None
        self._primary_first_seen_wall_s = 0.0
        self._samples = deque[WalPositionSample](maxlen=1000)
        self._last_settled: str | None = None
        """`WalWritePosition.settled` at the last sample."""
        self._open_segment = _OpenSegment(0, 0.0)
        self.ending: SegmentDeadline | None = None
        """The deadline of the open segment, if that contained a change at the last sample."""
        self._backup_labels: tuple[str, ...] = ()
        """The reported backups at the last segment switch."""

        self._audited_wall_s: float | None = None
        """When the last audit began, or None if the next round needs one."""
        self._last_write: _StorageWrite | None = None
        self._last_read_back: _ReadBack | None = None
        self._last_end_marker: tuple[int, str] | None = None
        """The term and the id of the `EndMarkerRequest` for which a marker was last committed."""

    @property
    def catalog(self) -> BackupCatalog | None:
        """What the last round knew of the repository."""
        return self._uploader.catalog

    def request_audit(self) -> None:
        """Make the next round list the repository, for example because another duty has changed it."""
        self._audited_wall_s = None

    async def work(self, context: DutyContext) -> None:
        """Run one round: switch the segment if that is due, upload, and publish a `WalReport`."""
        if await self._is_upgrade_undecided(context.state):
            return
        term = context.state.term
        reports = context.reports
        previous = self._note_losses(await reports.read_report(WalReport, ARCHIVE_DUTY), context)
        backup_report = await reports.read_report(BackupReport, BACKUP_DUTY)
        rehearsal_request = await reports.read_request(RehearsalRequest, REHEARSAL_DUTY)
        rehearsal_request_id = None if rehearsal_request is None else rehearsal_request.id
        self._cached = _CachedReports(term, previous, backup_report, rehearsal_request_id)

        # A restore to a recent moment needs a later commit in the archive, and asks for one.
        marker_request = await reports.read_request(EndMarkerRequest, ARCHIVE_DUTY)
        if marker_request is not None and (previous is None or previous.wish != marker_request.id):
            await self._write_end_marker(term, marker_request)

        written = await self._sample_and_end_segment(context.wall_s)
        if written is None:
            return
        if previous is None or previous.system_identifier != written.system_identifier:
            segment_start = Lsn(written.position // written.segment_bytes * written.segment_bytes)
            previous = WalReport(context.me, context.wall_s, written.system_identifier, segment_start)
        report = replace(previous, node=context.me, wall_s=context.wall_s, problem=None, sought=())
        try:
            await self._upload_or_audit_wal(written, context.wall_s, can_seek=True)
            await self._probe_storage_if_idle(context.wall_s)
        except (ArchiveError, ProgramMissing) as failure:
            # `until` stays where it was, so every node keeps the WAL that is not archived.
            report = self._add_fork_gap(report, written.history)
            await reports.publish(replace(report, problem=str(failure)))
            raise

        report = replace(report, emptied_wall_s=self._storage_emptied_wall_s(previous, context.wall_s))
        report = self._add_archive_progress(report)
        if marker_request is not None and self._last_end_marker == (term, marker_request.id) and not report.sought:
            report = replace(report, wish=marker_request.id)
        await reports.publish(replace(report, term=term))
        self._uploader.with_fork_gap = None

    async def work_without_etcd(self) -> None:
        """Archive WAL without etcd, if this node runs a primary (B8).

        The WAL of a primary that was replaced does no harm, because no later branch uses its file names.
        """
        wall_s = self._wall_s()
        written = await self._sample_and_end_segment(wall_s)
        if written is not None:
            await self._upload_or_audit_wal(written, wall_s, can_seek=False)

    async def _is_upgrade_undecided(self, state: ClusterState) -> bool:
        """Return whether the server comes from a major upgrade that the cluster may still roll back."""
        upgrade = state.upgrade
        if upgrade is None or upgrade.old_identifier != state.system_identifier:
            return False
        written = await self._server.read_wal_position()
        return written is None or written.system_identifier != state.system_identifier

    def _note_losses(self, report: WalReport | None, context: DutyContext) -> WalReport | None:
        """Add the lost commits that the nodes report to the report's lineage.

        An audit then stores them in the repository, so that they outlive both the alarm and etcd.
        """
        if report is None or report.lineage is None:
            return report
        losses = list_losses(context.state, context.members, report.lineage.live_branch.history)
        lineage = add_losses(report.lineage, losses)
        if lineage != report.lineage:
            self.request_audit()
        return replace(report, lineage=lineage)

    async def _write_end_marker(self, term: int, request: EndMarkerRequest) -> None:
        """Commit the end marker, only once per request because each marker switches the segment."""
        if self._last_end_marker != (term, request.id) and await self._server.read_wal_position() is not None:
            await self._server.finish_segment()
            self._last_end_marker = (term, request.id)

    # Switching segments

    async def _sample_and_end_segment(self, wall_s: float) -> WalWritePosition | None:
        """Sample the primary's position, and switch the segment if the archive needs it.

        The archive needs it in a new term, after a backup, and when it has held a change for long
        enough.  Return the position after any switch, or None if this node is not that primary.
        """
        written = await self._server.read_wal_position()
        if written is None:
            return None
        primary = _Primary(written.system_identifier, written.history, self._cached.term)
        # If the clock was set back, the times of the earlier samples are wrong.
        is_clock_set_back = bool(self._samples) and wall_s < self._samples[-1].wall_s - SKEW_S
        starts_over = primary != self._primary or is_clock_set_back
        if starts_over:
            self._reset_for_new_primary(written)
        self._record_wal_position(wall_s, written)

        backup_labels = self._list_backup_labels(wall_s)
        if starts_over or backup_labels != self._backup_labels:
            self.request_audit()
        elif not self._is_segment_overdue(written, wall_s):
            return written
        await self._server.end_segment()
        self._primary = primary
        self._backup_labels = backup_labels
        after_switch = await self._server.read_wal_position()
        if after_switch is None or after_switch.history != written.history:
            return None
        self._open_segment = _OpenSegment(after_switch.position // after_switch.segment_bytes, wall_s)
        return after_switch

    def _reset_for_new_primary(self, written: WalWritePosition) -> None:
        """Forget what was known of an earlier primary, whose WAL positions may be reused."""
        self._samples.clear()
        self._last_settled = None
        previous = self._primary
        is_other_system = previous is None or previous.system_identifier != written.system_identifier
        is_other_history = previous is None or previous.history != written.history
        if is_other_system or is_other_history:
            # The round's own time is too early: the history may have begun while the position was read.
            self._primary_first_seen_wall_s = self._wall_s()
        if is_other_system:
            self._archive.prepared = False
            self._audit = StoredWalAudit(self._archive, self._reader)
            self._uploader = self._make_uploader(self._audit)

    def _record_wal_position(self, wall_s: float, written: WalWritePosition) -> None:
        """Record the WAL position that covers this moment.

        An idle server writes a little WAL that changes no data.  So if no transaction has changed
        anything since the last sample, that sample's position still covers this moment.
        """
        is_idle = written.settled is not None and written.settled == self._last_settled
        position = self._samples[-1].position if is_idle else written.position
        self._last_settled = written.settled
        self._samples.append(WalPositionSample(wall_s, position))

    def _list_backup_labels(self, wall_s: float) -> tuple[str, ...]:
        """Return the labels of the reported backups.  A change in them causes a switch and an audit."""
        report = self._cached.backup_report or BackupReport("", wall_s)
        if report.backups and 0 < earliest_restore_time(report.backups[-1]) - wall_s <= 2:
            # Wait for a sample that is late enough to make the first moment after the backup restorable.
            return self._backup_labels
        return (*(backup.label for backup in report.backups), report.damaged or "")

    def _is_segment_overdue(self, written: WalWritePosition, wall_s: float) -> bool:
        """Return whether the open segment contains a change, and is as old as `every_s` allows.

        This also updates `ending`, which the duty `pad` reads.
        """
        number = written.position // written.segment_bytes
        if number != self._open_segment.number:
            # The segment may have begun right after the previous sample.
            self._open_segment = _OpenSegment(number, self._samples[-2].wall_s)
        began_wall_s = self._open_segment.began_wall_s
        has_change = self._samples[-1].position > number * written.segment_bytes
        max_age_s = self._every_s - _ROUND_S
        self.ending = SegmentDeadline(number, began_wall_s, began_wall_s + max_age_s) if has_change else None
        return has_change and not 0 <= wall_s - began_wall_s < max_age_s

    # Uploading

    async def _upload_or_audit_wal(self, written: WalWritePosition, wall_s: float, *, can_seek: bool) -> None:
        """Upload the new segments, audit the repository if that is due, and read some WAL back."""
        audited_wall_s = self._audited_wall_s
        upload_round = self._begin_round(written, wall_s, can_seek=can_seek)
        # If this round fails, the next one must list the storage, because some uploads may have succeeded.
        self._audited_wall_s = None
        if not self._archive.prepared:
            await self._archive.prepare()

        read_back = _ReadBack(int(wall_s // _DAY_S), self._cached.rehearsal_request_id)
        # A steward that has just started reads nothing back, or a crash loop would cost many requests.
        last_read_back = self._last_read_back or read_back
        is_read_back_due = last_read_back != read_back
        is_audit_fresh = audited_wall_s is not None and 0 <= wall_s - audited_wall_s <= _AUDIT_EVERY_S
        if can_seek and self._uploader.is_provisional:
            # etcd answers again, so an audit can now confirm the lineage.
            is_audit_fresh = False
        if is_read_back_due or not is_audit_fresh or not await self._uploader.upload_new(upload_round):
            upload_round = await self._uploader.reconcile_repository(upload_round, self._last_own_report(written))
            audited_wall_s = wall_s

        assert self._uploader.catalog is not None
        if is_read_back_due:
            is_requested = last_read_back.rehearsal_request_id != read_back.rehearsal_request_id
            self._audit.queue_daily_segments(self._uploader.catalog, read_back.day, asked=is_requested)
        elif not is_audit_fresh:
            self._audit.queue_damaged_segments(self._uploader.catalog)
        self._last_read_back = read_back
        if await self._audit.verify_next_segments(self._uploader.catalog):
            # A segment has become unreadable, or readable again.  Record that in the lineage.
            await self._uploader.reconcile_repository(upload_round, None)
            self._audit.queue_damaged_segments(self._uploader.catalog)
        # Only a listing shows whether the other nodes have stored the segments that we asked for.
        self._audited_wall_s = None if self._uploader.sought else audited_wall_s

    def _begin_round(self, written: WalWritePosition, wall_s: float, *, can_seek: bool) -> UploadRound:
        """Collect what the uploader needs to know of the primary and the cluster."""
        backup_report = self._cached.backup_report
        return UploadRound(
            written,
            wall_s,
            first_seen_wall_s=self._primary_first_seen_wall_s,
            # Without etcd, nothing shows that no backup is running.
            backup_runs=not can_seek or (backup_report is not None and backup_report.running is not None),
            can_seek=can_seek,
            newest_covered_time=partial(newest_restorable_time, self._samples),
            refresh=self._refresh_round,
            backups_wall_s=0.0 if backup_report is None else backup_report.wall_s,
        )

    async def _refresh_round(self, upload_round: UploadRound) -> UploadRound:
        """Sample the primary again during a long round, and switch the segment if it is overdue.

        A new primary, or a clock that was set back, is left to the next round.
        """
        wall_s = self._wall_s()
        if wall_s < upload_round.wall_s:
            return upload_round
        before = upload_round.written
        written = await self._server.read_wal_position()
        if written is None or written.system_identifier != before.system_identifier:
            return upload_round
        if written.history != before.history:
            return upload_round
        self._record_wal_position(wall_s, written)
        if self._is_segment_overdue(written, wall_s):
            await self._server.end_segment()
        return replace(upload_round, written=written, wall_s=wall_s)

    def _last_own_report(self, written: WalWritePosition) -> WalReport | None:
        """Return the last report from etcd, unless it describes another database system."""
        report = self._cached.wal_report
        if report is not None and report.system_identifier == written.system_identifier:
            return report
        return None

    async def _probe_storage_if_idle(self, wall_s: float) -> None:
        """Write a test file if nothing was uploaded for a while, to find an outage before a change does.

        After a failure, the next round tries again.
        """
        assert self._uploader.catalog is not None
        until = self._uploader.catalog.lineage.live_branch.until
        if self._try_write is not None and self._last_write is not None and self._last_write.until == until:
            if 0 <= wall_s - self._last_write.wall_s < _WRITE_EVERY_S:
                return
            await self._try_write()
        self._last_write = _StorageWrite(until, wall_s)

    # Reporting

    def _add_fork_gap(self, report: WalReport, history: TimelineHistory) -> WalReport:
        """Add a gap at the start of a new timeline that a round found before it failed (B6)."""
        lineage = self._uploader.with_fork_gap
        if lineage is None or lineage.live_branch.history != history:
            return report
        losses = report.lineage.losses if report.lineage else ()
        return replace(report, lineage=add_losses(lineage, losses))

    def _storage_emptied_wall_s(self, previous: WalReport, wall_s: float) -> float | None:
        """Return when the storage lost all its backups, or None if it has not.

        The report must remember this, because a new steward prepares an emptied storage like a new one.
        """
        assert self._uploader.catalog is not None
        if previous.place != self._place:
            return None
        backups = self._uploader.catalog.contents.complete
        has_earlier_backup = any(backup.began_wall_s <= previous.wall_s for backup in backups)
        if has_earlier_backup or previous.newest_wall_s is None:
            return previous.emptied_wall_s
        return wall_s

    def _add_archive_progress(self, report: WalReport) -> WalReport:
        """Add how far the archive reaches, which gaps it has, and which segments are sought."""
        catalog = self._uploader.catalog
        assert catalog is not None
        live = catalog.lineage.live_branch
        spans = restorable_spans(catalog.contents.usable_backups, (live,))
        lineage = omit_expired_branches(catalog.lineage, catalog.contents.complete)
        return replace(
            report,
            until=live.until,
            newest_wall_s=spans[-1].to_wall_s if spans else None,
            # A reported gap causes a full backup, but no backup can close a gap that lies ahead.
            gaps=tuple(gap for gap in live.gaps if gap.end <= live.until),
            sought=self._uploader.sought[:_MAX_SOUGHT_SEGMENTS],
            lineage=None if self._uploader.is_provisional else lineage,
            place=self._place,
        )


class StandbyArchiveDuty:
    """Each database node's duty `lend`: uploads the segments that the leader lacks.

    A freshly cloned standby has no older WAL.  If it becomes the leader at once, it lists the
    unarchived segments in `WalReport.sought`, and the old leader still has them in its slot.
    """

    def __init__(self, server: StandbyWalSource, archive: BackupArchive) -> None:
        self._server = server
        self._archive = archive

    async def work(self, context: DutyContext) -> None:
        """Upload the sought segments that this standby has.  Raises ArchiveError and PostgresError."""
        wal_report = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
        if context.is_leader or wal_report is None or not wal_report.sought:
            return
        replayed = await self._server.read_replay_position()
        if replayed is None:
            return
        segment_bytes = replayed.segment_bytes
        for segment in wal_report.sought:
            path = self._server.wal / segment.file_name(segment_bytes)
            # A file beyond the replay position may be a recycled one that still holds older WAL.
            if segment.end_lsn(segment_bytes) <= replayed.position and path_exists(path):
                await self._archive.push_segment(path)


async def pad_ending_segment(
    ending: Callable[[], SegmentDeadline | None],
    pad: Callable[[SegmentDeadline], Awaitable[None]],
    context: DutyContext,
) -> None:
    """Pad the segment that the duty `archive` will switch, if the synchronous standby is distant.

    This is the leader's duty `pad`.  It keeps the switch from delaying commits over a long distance.
    """
    own_round_trips = next((member.round_trips for member in context.members if member.name == context.me), ())
    sync_round_trips = (trip for trip in own_round_trips if trip.to in context.state.sync)
    if context.is_leader and longest_round_trip_s(sync_round_trips) >= NEAR_S:
        deadline = ending()
        if deadline is not None:
            await pad(deadline)


async def publish_highest_timeline(cluster: str, store: Store, context: DutyContext) -> None:
    """Tell the agents the highest timeline in the repository (B3).  Raises StoreError.

    This is the leader's duty `timeline`.  The duty `archive` finds the number, but agents don't read
    its report, which is large and lies outside the keys that they read before each decision.  The
    number in etcd never decreases.
    """
    if not context.is_leader:
        return
    wal_report = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
    if wal_report is None or wal_report.lineage is None:
        return
    key = keys.archived_timeline(cluster)
    reported = StoredTimeline(wal_report.system_identifier, wal_report.lineage.highest)
    snapshot = await store.read(key)
    published = codec.load_from_snapshot(StoredTimeline, snapshot, key)
    if (
        published is not None
        and published.system_identifier == reported.system_identifier
        and published.highest >= reported.highest
    ):
        return
    entry = snapshot.entries.get(key)
    unchanged = Compare(key, 0 if entry is None else entry.mod_revision)
    await store.commit((unchanged,), (Put(key, codec.dump(reported)),))


async def publish_restorable_wal(cluster: str, store: Store, context: DutyContext) -> None:
    """Tell the agents how far the backups can restore, if that has changed (S13).  Raises StoreError.

    This is the leader's duty `restorable`.  The witness keeps all later WAL.  The slot `archive_hold`
    can't provide this position: after it has overflowed, a new slot begins past WAL that was never archived.
    """
    system_identifier = context.state.system_identifier
    if not context.is_leader or system_identifier is None:
        return
    wal_report = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
    backup_report = await context.reports.read_report(BackupReport, BACKUP_DUTY)
    second_report = await context.reports.read_report(SecondStorageReport, SECOND_DUTY)
    in_second = None if second_report is None else second_report.restorable
    record = codec.dump(summarize_storages(system_identifier, wal_report, backup_report, in_second))
    key = keys.restorable_wal(cluster)
    entry = (await store.read(key)).entries.get(key)
    if entry is None or entry.value != record:
        unchanged = Compare(key, 0 if entry is None else entry.mod_revision)
        await store.commit((unchanged,), (Put(key, record),))


def summarize_storages(
    system_identifier: str,
    wal_report: WalReport | None,
    backup_report: BackupReport | None,
    in_second: RestorableWal | None,
) -> RestorableWal:
    """Return what the two storages can restore.  A failing one is left out, because it may have lost its files."""
    copies: tuple[Copy, ...] = ()
    if (
        not is_first_storage_failing(wal_report, backup_report)
        and wal_report is not None
        and backup_report is not None
        and wal_report.lineage is not None
        and wal_report.system_identifier == system_identifier
    ):
        copies += list_restorable_copies("the first storage", wal_report.lineage.live_branch, backup_report.backups)
    if in_second is not None and in_second.system_identifier == system_identifier:
        copies += in_second.copies
    return RestorableWal(system_identifier, copies)
