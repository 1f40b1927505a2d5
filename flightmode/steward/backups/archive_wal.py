"""The leader's duty `archive`: stores all WAL of the cluster's history, without gaps.

PostgreSQL's own archiver is not used.  A promoted standby never archives what the old primary left,
and a stopping server waits for its archiver, which waits for the storage.  So the steward uploads
complete segments from pg_wal, where a slot retains them (the duty `hold`).  A freshly cloned leader
lacks older WAL, and asks the other nodes to store it (the duty `lend`).
"""

import asyncio
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, Protocol

import structlog

from flightmode.backup import gaps
from flightmode.backup.restorable import Sample, newest, on_timeline
from flightmode.errors import ArchiveError, ProgramMissing
from flightmode.model.archive import (
    ARCHIVE_DUTY,
    AT_ONCE,
    BACKUP_DUTY,
    BackupReport,
    EndMarkerRequest,
    Gap,
    Segment,
    WalReport,
    expected,
)
from flightmode.model.lsn import Lsn
from flightmode.postgres.wal.retention import Written
from flightmode.repository.port import Archive
from flightmode.steward.duty import DutyContext

_log = structlog.get_logger("steward.archiving")

_WHOLE_EVERY_S: Final = 86400.0
_SOUGHT: Final = 100
"""How many missing segments are published to the other nodes at a time."""
_GIVES_UP_S: Final = 60.0
"""If no node has stored a missing segment for this long, they count as lost."""


class Server(Protocol):
    """The WAL operations that this duty needs from the local server."""

    @property
    def wal(self) -> Path: ...

    async def written(self) -> Written | None: ...

    async def end_segment(self) -> None: ...

    async def finish_segment(self) -> str: ...


class KeepArchive:
    """Stores WAL, and reports the latest time that can be restored."""

    def __init__(self, server: Server, archive: Archive) -> None:
        self._server = server
        self._archive = archive
        self._samples = deque[Sample](maxlen=1000)
        self._settled: str | None = None
        """The next transaction ID at the last sample, if no transaction was open."""
        self._begun = 0
        """The term in which samples are taken."""
        self._prepared = ""
        self._whole: tuple[int, float] = (0, 0.0)
        """The term and the time of the last full comparison with the stored WAL."""
        self._seeking: tuple[int, float] = (0, 0.0)
        """The number of missing segments, and when that number last changed."""
        self._marked: tuple[int, str] | None = None
        """In which term the last commit for a `EndMarkerRequest` was made, and for which."""

    async def work(self, context: DutyContext) -> None:
        before = await context.reports.report(WalReport, ARCHIVE_DUTY)
        kept = await context.reports.report(BackupReport, BACKUP_DUTY)
        wish = await context.reports.wish(EndMarkerRequest, ARCHIVE_DUTY)
        if wish is not None and (before is None or before.wish != wish.id):
            await self._mark(context.state.term, wish)
        written = await self._server.written()
        if written is None:
            return
        if self._begun != context.state.term:
            # An idle server would not finish its current segment until the next write.
            await self._server.end_segment()
            self._begun, self._settled = context.state.term, None
        self._sample(context.wall_s, written)
        at = Lsn(written.position // written.segment_bytes * written.segment_bytes)
        if before is None or before.system_identifier != written.system_identifier:
            before = WalReport(context.me, context.wall_s, written.system_identifier, at)
        known = replace(before, node=context.me, wall_s=context.wall_s, problem=None, sought=())
        try:
            if self._prepared != written.system_identifier or not self._archive.prepared:
                await self._archive.prepare()
                self._prepared = written.system_identifier
            if kept is None:
                # etcd may be new, and the backups older than it.
                backups = on_timeline(written.history, (await self._archive.contents()).backups)
                kept = BackupReport(context.me, context.wall_s, backups)
            if not kept.backups and kept.running is None and kept.damaged is None:
                # Nothing needs the WAL from before the first backup.  A damaged one does need its
                # WAL: it may be the last copy of all the other pages.
                known = replace(known, until=at, newest_wall_s=None)
            else:
                known = await self._go_on(context, written, known, kept)
        except (ArchiveError, ProgramMissing) as failure:
            # Make the next round list the storage, because some uploads may have succeeded.
            self._whole = (0, 0.0)
            await context.reports.publish(replace(known, problem=str(failure)))
            raise
        if wish is not None and self._marked == (context.state.term, wish.id) and not known.sought:
            known = replace(known, wish=wish.id)
        await context.reports.publish(replace(known, term=context.state.term))

    async def _mark(self, term: int, wish: EndMarkerRequest) -> None:
        """Write the end marker once per request, even if the storage is down:
        each one ends a segment."""
        if self._marked != (term, wish.id) and await self._server.written() is not None:
            await self._server.finish_segment()
            self._marked = (term, wish.id)

    def _sample(self, wall_s: float, written: Written) -> None:
        """Record the WAL position that covers this moment.

        An idle server writes a little WAL that changes no data, and doesn't finish a segment for
        it.  So if no transaction ran since the last sample,
        that sample's position covers this moment too.
        """
        rests = written.settled is not None and written.settled == self._settled
        position = self._samples[-1].position if rests else written.position
        self._settled = written.settled
        self._samples.append(Sample(wall_s, position))

    async def _go_on(
        self, context: DutyContext, written: Written, known: WalReport, kept: BackupReport
    ) -> WalReport:
        size = written.segment_bytes
        last = written.position // size
        term, looked_s = self._whole
        whole = term != context.state.term or not 0 <= context.wall_s - looked_s <= _WHOLE_EVERY_S
        if whole and kept.backups:
            stored = await self._archive.segments()
            await self._store_histories(written, stored)
            first = kept.backups[0].start // size
            missing = gaps.missing(written.history, first, last, size, stored)
            self._whole = (context.state.term, context.wall_s)
        else:
            stored = {}
            missing = tuple(expected(written.history, known.until // size, last, size))
        lost = await self._store(missing, size)
        new = tuple(each for each in lost if not _given_up(each, size, known))
        sought = self._sought(new, context)
        if sought:
            known = replace(known, until=Lsn(sought[0].number * size), sought=sought[:_SOUGHT])
        else:
            known = replace(known, gaps=() if stored else known.gaps)
            for each in lost:
                known = replace(known, gaps=_with(known.gaps, each, size, known, stored))
            known = replace(known, until=Lsn(last * size))
        fit = [each for each in kept.backups if each.stop <= known.until]
        told_s = newest(self._samples, known.until, known.gaps, fit, known.newest_wall_s)
        return replace(known, newest_wall_s=told_s)

    async def _store_histories(self, written: Written, stored: Mapping[str, float]) -> None:
        for name in gaps.history_files(written.history):
            if name not in stored and (self._server.wal / name).exists():
                await self._archive.push(self._server.wal / name)

    async def _store(self, missing: Sequence[Segment], size: int) -> list[Segment]:
        """Upload the segments that exist here, and return the others, oldest first."""
        here = [each for each in missing if (self._server.wal / each.name(size)).exists()]
        for begin in range(0, len(here), AT_ONCE):
            some = [self._server.wal / each.name(size) for each in here[begin : begin + AT_ONCE]]
            await asyncio.gather(*map(self._archive.push, some))
        return sorted(set(missing) - set(here), key=lambda each: each.number)

    def _sought(self, lost: tuple[Segment, ...], context: DutyContext) -> tuple[Segment, ...]:
        """Return the lost segments that another node may still store.

        Empty once progress has stopped.
        """
        count, since_s = self._seeking
        if len(lost) != count or context.wall_s < since_s:  # The clock was set back.
            count, since_s = self._seeking = (len(lost), context.wall_s)
        if not lost or context.wall_s - since_s > _GIVES_UP_S:
            return ()
        # Only a listing of the storage shows what the other nodes have stored.
        self._whole = (0, 0.0)
        return lost


def _given_up(lost: Segment, size: int, known: WalReport) -> bool:
    """Whether the segment lies in a gap that was already reported."""
    return any(gap.begin < lost.end(size) <= gap.end for gap in known.gaps)


def _with(
    before: tuple[Gap, ...], lost: Segment, size: int, known: WalReport, stored: Mapping[str, float]
) -> tuple[Gap, ...]:
    """Add a lost segment to the gaps: extend the last gap, or start a new one."""
    begin, end = Lsn(lost.number * size), lost.end(size)
    if before and before[-1].end == begin:
        return (*before[:-1], replace(before[-1], end=end))
    _log.error(
        "WAL is lost: it is neither in the backups nor on this node", segment=lost.name(size)
    )
    earlier = [came_s for name, came_s in stored.items() if name[8:] < lost.name(size)[8:]]
    from_s = max(earlier, default=0.0)
    if known.newest_wall_s is not None:
        from_s = min(from_s or known.newest_wall_s, known.newest_wall_s)
    return (*before, Gap(begin, end, from_s))
