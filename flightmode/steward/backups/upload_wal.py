"""Uploads the primary's WAL, and keeps the lineage true to what the repository holds.

It needs no etcd (B8).  Most rounds only upload new segments.  An audit also lists the repository:
after a change of leader, a backup or a failure, and once an hour.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Protocol

from flightmode.backup import gaps
from flightmode.backup.lineage import advanced, as_of, date_new_branch, outline, with_live
from flightmode.backup.restorable import on_timeline
from flightmode.errors import ArchiveError, ArchiveTaken, StoredDiffers
from flightmode.model.archive import (
    AT_ONCE,
    Branch,
    Catalog,
    Cause,
    Gap,
    Lineage,
    Segment,
    StoredFile,
    WalReport,
    expected,
)
from flightmode.model.lsn import Lsn
from flightmode.postgres.wal.retention import Written
from flightmode.repository.catalog import read_catalog
from flightmode.repository.port import Archive
from flightmode.steward.backups.audit import Audit, first_needed
from flightmode.steward.backups.forced_failovers import ReadForced, read_no_forced

_GIVES_UP_S: Final = 60.0
"""If no node has stored a missing segment for this long, it counts as lost."""
_MEANWHILE_S: Final = 5.0
"""How often new WAL is uploaded during a listing."""
_EMPTY: Final = (
    "the backup storage has lost all files of this cluster. Check that it is mounted. To begin "
    "new backups there, restart the steward"
)


Inherit = Callable[[Sequence[str]], Awaitable[Sequence[str]]]
"""Copies these segments from the backups with the previous passphrase, and returns its finds."""


class Server(Protocol):
    """The local server's pg_wal."""

    @property
    def wal(self) -> Path: ...

    async def checksum(self, name: str) -> str | None: ...


@dataclass(frozen=True, slots=True)
class Round:
    """What one round knows of the primary and the cluster."""

    written: Written
    wall_s: float
    first_seen_wall_s: float
    """When this steward first saw the primary on its timeline."""
    backup_runs: bool
    """Whether a backup may be running, so that WAL is needed although no backup is stored."""
    can_seek: bool
    """Whether the other nodes hear of the segments that this node lacks."""
    newest: Callable[[Lsn, float | None], float | None]
    """Returns the newest moment that the WAL before an LSN covers, given the one known before."""
    later: Callable[["Round"], Awaitable["Round"]]
    """Looks at the same primary again, and ends its segment if that is due."""
    backups_wall_s: float = 0.0
    """When the duty `backups` last had news."""

    @property
    def last(self) -> int:
        """The number of the segment that is being written."""
        return self.written.position // self.written.segment_bytes


@dataclass(slots=True)
class _Pushed:
    """What has become of some segments."""

    stored: list[Segment] = field(default_factory=list)
    absent: list[Segment] = field(default_factory=list)
    foreign: list[Segment] = field(default_factory=list)


class Uploader:
    """Stores WAL.  Its methods raise ArchiveError and ProgramMissing."""

    def __init__(
        self,
        server: Server,
        archive: Archive,
        audit: Audit,
        read_forced: ReadForced = read_no_forced,
        inherit: Inherit | None = None,
    ) -> None:
        self._read_forced, self._inherit = read_forced, inherit
        self._server, self._archive, self._audit = server, archive, audit
        self.catalog: Catalog | None = None
        """The last audit's catalog, with the current lineage."""
        self.is_provisional = False
        """The lineage may lack a forced failover of 0.1.0, because etcd was silent.  It is then
        neither recorded nor reported, so the next audit on any node asks etcd again."""
        self.sought: tuple[Segment, ...] = ()
        """The segments that are neither stored nor here, and that another node may have."""
        self._seeking: tuple[int, float] = (0, 0.0)
        """The number of sought segments, and when that number last changed."""
        self._compared = Segment(0, 0)
        """The stored segments before this one are known to have the content of ours."""
        self._backups_wall_s = 0.0
        """`Round.backups_wall_s` of the last audit."""
        self._recorded_full: str | None = None
        """The newest full backup when this steward last stored the lineage."""

    async def upload_new(self, now: Round) -> bool:
        """Upload the segments that were finished since.  Return False if an audit is needed."""
        assert self.catalog is not None
        live, size = self.catalog.lineage.live, now.written.segment_bytes
        if not _needs_wal(self.catalog, now):
            if now.backups_wall_s != self._backups_wall_s:
                # A backup that is reported as failed may be stored: only its answer was lost.
                return False
            live = _without_wal(live, now)
        elif any(gap.begin < now.last * size and live.until < gap.end for gap in live.gaps):
            # These names were taken.  Only a listing shows whether they still are.
            return False
        else:
            new = expected(live.history, live.until // size, now.last, size)
            pushed = await self._push(tuple(new), size)
            if pushed.absent or pushed.foreign:
                return False
            live = _stored_until(live, now.last, now)
        self._compared = Segment(live.history.timeline, now.last)
        self.catalog = replace(self.catalog, lineage=with_live(self.catalog.lineage, live))
        return True

    async def audit(self, now: Round, reported: WalReport | None) -> Round:
        """List the repository, upload what it lacks, find the gaps, and record the lineage.

        `reported` is the last report of this cluster in etcd.  The result replaces `now`: WAL may
        have been stored beyond that.
        """
        history, size = now.written.history, now.written.segment_bytes
        mine = None if self.catalog is None or self.is_provisional else self.catalog.lineage
        told = None if reported is None else reported.lineage
        catalog, now = await self._listed(now, (mine, told))
        if catalog.contents.system_identifier is None:
            # Without this error nothing would need the WAL, and the nodes would discard it.
            raise ArchiveError(_EMPTY)
        theirs = catalog.lineage.live.history.timeline
        if theirs > history.timeline:
            text = f"the backups follow timeline {theirs}, but this primary has {history.timeline}"
            raise ArchiveTaken(text, hint="flightmode status")
        began_s = date_new_branch(catalog.lineage, now.first_seen_wall_s, now.written.since_wall_s)
        lineage = advanced(catalog.lineage, history, began_s, size)
        catalog = await self._inherit_wal(replace(catalog, lineage=lineage), now)
        given_up: tuple[Gap, ...] = ()
        if mine is None and told is None and (reported is not None or catalog.recorded is None):
            catalog = await self._taken_over(catalog, now)
            lineage, given_up = catalog.lineage, () if reported is None else reported.gaps
        if as_of(catalog.recorded, now.wall_s) != catalog.recorded:
            # Replace the record before its times look plausible.
            catalog = replace(catalog, recorded=None)
        if _needs_wal(catalog, now):
            catalog = await self._complete(catalog, now, given_up)
        else:
            self.sought = ()
            catalog = replace(catalog, lineage=with_live(lineage, _without_wal(lineage.live, now)))
        earlier = []
        for each in lineage.branches[:-1]:
            causes = self._audit.causes(each, catalog, size)
            earlier.append(await self._audit.with_gaps(each, causes, catalog, size, now.wall_s))
        lineage = replace(lineage, branches=(*earlier, catalog.lineage.live))
        self.catalog = await self._recorded(replace(catalog, lineage=lineage))
        self._compared = Segment(history.timeline, now.last)
        self._backups_wall_s = now.backups_wall_s
        self._audit.forget()
        return now

    async def _listed(self, now: Round, known: Iterable[Lineage | None]) -> tuple[Catalog, Round]:
        """List the repository, and keep uploading meanwhile.

        Over SFTP each file costs a request, so the WAL of a month takes minutes to list.
        """
        history = now.written.history
        known = tuple(known)
        forced_s = () if any(known) else await self._read_forced()
        listing = asyncio.create_task(
            read_catalog(self._archive, history, known, now.wall_s, forced_s or ())
        )
        try:
            while not (await asyncio.wait({listing}, timeout=_MEANWHILE_S))[0]:
                # A new timeline must be recorded before its WAL is stored.
                if self.catalog is not None and self.catalog.lineage.live.history == history:
                    now = await now.later(now)
                    await self.upload_new(now)
            found = listing.result()
            has_failed_over = found.lineage.highest > 1
            self.is_provisional = forced_s is None and found.recorded is None and has_failed_over
            return found, now
        finally:
            listing.cancel()
            await asyncio.gather(listing, return_exceptions=True)

    async def _inherit_wal(self, catalog: Catalog, now: Round) -> Catalog:
        """Close the gap between the first backup with a new passphrase and this node's WAL.

        Only a stanza without a lineage inherits: a thief may have the previous passphrase.
        """
        if self._inherit is None or catalog.recorded is not None:
            return catalog
        live, size = catalog.lineage.live, now.written.segment_bytes
        if not on_timeline(live.history, catalog.contents.complete):
            return catalog
        first = first_needed(live, catalog, size)
        missing = gaps.missing(live.history, first, now.last, size, catalog.files)
        names = (each.name(size) for each in missing)
        copied = await self._inherit([x for x in names if not (self._server.wal / x).exists()])
        files = dict.fromkeys(copied, StoredFile(now.wall_s))
        return replace(catalog, files={**catalog.files, **files})

    async def _taken_over(self, catalog: Catalog, now: Round) -> Catalog:
        """Count the segments that an older release has left out as lost, which is no alarm.

        It did not record what it had stored, so nothing shows that they have disappeared.
        """
        size, branches = now.written.segment_bytes, []
        for each in catalog.lineage.branches:
            causes = dict.fromkeys(self._audit.causes(each, catalog, size), Cause.LOST)
            causes |= gaps.causes_of(each.gaps, size)
            branches.append(await self._audit.with_gaps(each, causes, catalog, size, now.wall_s))
        return replace(catalog, lineage=replace(catalog.lineage, branches=tuple(branches)))

    async def _recorded(self, catalog: Catalog) -> Catalog:
        """Store the lineage if it has changed, and the .history files that are missing.

        After a failover, a restore needs the lineage.  So it is stored again after each full
        backup, or its object lock would end before that of the backup.
        """
        full = max((each.full for each in catalog.contents.complete), default=None)
        is_old = catalog.lineage.highest > 1 and full != self._recorded_full
        has_changed = outline(catalog.lineage) != outline(catalog.recorded)
        if not self.is_provisional and (has_changed or is_old):
            await self._archive.record(catalog.lineage)
            self._recorded_full = full
        files = dict(catalog.files)
        for name in gaps.history_files(catalog.lineage.live.history):
            if name not in files and (self._server.wal / name).exists():
                await self._archive.push(self._server.wal / name)
                files[name] = StoredFile(0.0)
        return replace(catalog, recorded=catalog.lineage, files=files)

    async def _complete(self, catalog: Catalog, now: Round, given_up: Sequence[Gap]) -> Catalog:
        """Upload every missing segment of the live branch, and bring that branch up to date.

        No node is asked for the segments in `given_up`.
        """
        live, size = catalog.lineage.live, now.written.segment_bytes
        if not live.until and not on_timeline(live.history, catalog.contents.complete):
            live = _without_wal(live, now)
        first = first_needed(live, catalog, size)
        missing = gaps.missing(live.history, first, now.last, size, catalog.files)
        # A restore follows a new timeline as soon as it is recorded, so store its start before.
        begins = max((each.end // size for each in live.history.ancestors[-1:]), default=0)
        pushed = await self._push([each for each in missing if each.number <= begins], size)
        catalog = await self._recorded(catalog)
        await self._push([each for each in missing if each.number > begins], size, pushed)
        foreign = [*pushed.foreign, *await self._foreign(catalog, now)]
        ours = {each.name(size): StoredFile(now.wall_s) for each in pushed.stored}
        catalog = replace(catalog, files={**catalog.files, **ours})

        causes = self._audit.causes(live, catalog, size)
        for each in pushed.stored:
            causes.pop(each.number, None)
        causes |= dict.fromkeys((each.number for each in foreign), Cause.FOREIGN)
        inherited = gaps.causes_of((*given_up, *live.gaps), size)
        new = [each for each in pushed.absent if each.number not in causes]
        self.sought = self._still_sought([x for x in new if x.number not in inherited], now)
        until = self.sought[0].number if self.sought else now.last
        causes |= {x.number: inherited.get(x.number, Cause.LOST) for x in new if x.number < until}
        causes = {number: cause for number, cause in causes.items() if number >= first}
        live = await self._audit.with_gaps(live, causes, catalog, size, now.wall_s)
        live = _stored_until(replace(live, since=Lsn(min(live.since, first * size))), until, now)
        return replace(catalog, lineage=with_live(catalog.lineage, live))

    async def _foreign(self, catalog: Catalog, now: Round) -> list[Segment]:
        """Return the stored segments of our timeline that this server has not written (B3)."""
        size, timeline, found = now.written.segment_bytes, now.written.history.timeline, []
        for name, file in catalog.files.items():
            if file.checksum is None or int(name[:8], 16) != timeline:
                continue
            segment = Segment.parse(name, size)
            if segment.number >= now.last:
                found.append(segment)
            elif segment >= self._compared and (self._server.wal / name).exists():
                differs = await self._server.checksum(name) not in (None, file.checksum)
                found += [segment] if differs else []
        return found

    async def _push(
        self, segments: Sequence[Segment], size: int, pushed: _Pushed | None = None
    ) -> _Pushed:
        """Upload those of the segments that exist here, oldest first."""
        pushed = pushed or _Pushed()

        async def one(segment: Segment) -> None:
            path = self._server.wal / segment.name(size)
            if not path.exists():
                pushed.absent.append(segment)
                return
            try:
                await self._archive.push(path)
            except StoredDiffers:
                pushed.foreign.append(segment)
            else:
                pushed.stored.append(segment)

        for begin in range(0, len(segments), AT_ONCE):
            await asyncio.gather(*map(one, segments[begin : begin + AT_ONCE]))
        return pushed

    def _still_sought(self, absent: Iterable[Segment], now: Round) -> tuple[Segment, ...]:
        """Return the segments that another node may still store, until progress stops."""
        found = tuple(sorted(absent, key=lambda each: each.number))
        count, since_s = self._seeking
        # The last condition: the clock was set back.
        if len(found) != count or not now.can_seek or now.wall_s < since_s:
            count, since_s = self._seeking = (len(found), now.wall_s)
        return () if now.wall_s - since_s > _GIVES_UP_S else found


def _needs_wal(catalog: Catalog, now: Round) -> bool:
    """Nothing needs the WAL from before the first backup."""
    return now.backup_runs or bool(on_timeline(now.written.history, catalog.contents.complete))


def _without_wal(live: Branch, now: Round) -> Branch:
    at = Lsn(now.last * now.written.segment_bytes)
    return Branch(live.history, live.began_wall_s, since=at, until=at)


def _stored_until(live: Branch, number: int, now: Round) -> Branch:
    until = Lsn(max(live.until, number * now.written.segment_bytes))
    # A gap may have been found before the cluster reached it.
    later = tuple(
        replace(gap, from_wall_s=now.newest(gap.begin, gap.from_wall_s) or 0.0) for gap in live.gaps
    )
    newest_s = now.newest(until, live.newest_wall_s)
    return replace(live, until=until, newest_wall_s=newest_s, gaps=later)
