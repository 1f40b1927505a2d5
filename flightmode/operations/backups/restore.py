"""Restores the data of an earlier moment, beside the running cluster."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Final

from flightmode.backup.restorable import fitting, on_timeline
from flightmode.errors import ArchiveUnreachable, MomentUnreachable, PostgresError, RequestWrong
from flightmode.model.archive import AT_ONCE, Backup, Moment, expected
from flightmode.operations.local.progress import Report
from flightmode.postgres.restore.server import Scratch, Table
from flightmode.postgres.wal.retention import Archiving
from flightmode.repository.port import Archive

_STORED_S: Final = 120.0
_POLL_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class Taken:
    """A table that is back in the cluster."""

    table: Table
    rows: int


@dataclass(frozen=True, slots=True)
class Wanted:
    """What the operator wants to restore."""

    wall_s: float | None
    """The moment to restore.  None means the newest."""
    tables: tuple[str, ...] = ()
    """If empty, everything is restored into a server that stays for inspection."""
    database: str | None = None
    into: str | None = None
    """A schema that gets the tables' rows.  None: each table is restored as it was."""


@dataclass(frozen=True, slots=True)
class Restoring:
    """A restore on this node.

    Its methods raise MomentUnreachable, NoRoomForCopy, ArchiveError and PostgresError.
    """

    archive: Archive
    server: Archiving
    """This node's own server."""
    scratch: Scratch
    report: Report
    stored_s: float = _STORED_S
    """How long it waits until the last changes are stored."""
    mark: Callable[[float], Awaitable[None]] | None = None
    """Asks the primary for an end marker, with a timeout.  None if there is no cluster to ask."""

    async def bring_back(self, wanted: Wanted) -> list[Taken]:
        """Restore that moment in a temporary server, and copy the wanted tables into the cluster.

        With tables, the server is deleted afterwards.  Without, it keeps running.
        Raises RequestWrong.
        """
        if wanted.tables and not await _is_primary(self.server):
            text = (
                "tables can only be restored on the primary's machine, and this is not the primary"
            )
            raise RequestWrong(text, hint="flightmode status")
        if wanted.tables and wanted.into is None:
            await self.scratch.check_before(wanted.tables, wanted.database)
        await self.bring_up(wanted.wall_s)
        if not wanted.tables:
            return []
        try:
            return await _take(self.scratch, wanted)
        finally:
            await self.scratch.remove()

    async def from_nothing(self, wall_s: float | None) -> None:
        """Restore into this node's empty data directory, from which its agent starts a new cluster.

        Raises DataInTheWay.
        """
        self.scratch.check_empty()
        await replace(self, mark=None).bring_up(wall_s)
        await self.scratch.become_database()
        await self.scratch.remove()

    async def bring_up(self, wall_s: float | None) -> None:
        """Restore and start the temporary server.  A failure or a cancellation deletes it again."""
        backups = (await self.archive.contents()).backups
        backup = fitting(on_timeline(await self.archive.history(), backups), wall_s)
        if backup is None:
            raise MomentUnreachable("there is no backup from before that moment")
        is_primary = await _is_primary(self.server)
        if is_primary:
            self.report("archiving the latest changes")
            await self._stored(await self._last_segments(backup), wall_s)
        try:
            # Clean up before checking the space, which an earlier restore may still occupy.
            await self.scratch.make_room()
            self.scratch.check_room(backup.database_bytes)
            await self.scratch.with_room(self._fill(wall_s, backup, is_marked=is_primary))
        except BaseException:
            await self.scratch.remove()
            raise

    async def _fill(self, wall_s: float | None, backup: Backup, *, is_marked: bool) -> None:
        size = backup.database_bytes / 1e9
        self.report(f"restoring {size:.2f} GB from backup {backup.label}")
        await self.archive.restore(self.scratch.data_dir, Moment(wall_s), backup.label)
        self.scratch.check_apart(wall_s)
        self.report("replaying WAL up to that moment")
        try:
            await self.scratch.start()
        except MomentUnreachable as short:
            if is_marked or self.mark is None:
                raise
            # Ask the primary only now: for most moments, the storage already has a later commit.
            self.report(
                "no later commit is archived yet: asking the primary to archive its latest changes"
            )
            try:
                await self.mark(self.stored_s)
            except MomentUnreachable as failure:
                raise MomentUnreachable(
                    f"{short.message}. {failure.message}", hint=failure.hint
                ) from None
            await self.scratch.start()

    async def _last_segments(self, backup: Backup) -> set[str]:
        """Finish the current segment.

        Return its name, and those of earlier ones that may upload later.

        Recovery stops at the first missing segment,
        and without a target time it takes that for the end.
        """
        names = {await self.server.finish_segment()}
        if (written := await self.server.written()) is None:
            return names
        size = written.segment_bytes
        end = written.position // size
        last = expected(written.history, max(end - AT_ONCE, backup.start // size), end, size)
        beside = (self.server.wal / each.name(size) for each in last)
        return names | {each.name for each in beside if each.exists()}

    async def _stored(self, segments: set[str], wall_s: float | None) -> None:
        """Wait until the steward has archived these segments.

        On a timeout, raises ArchiveUnreachable only if there is no target time.  An earlier moment
        may not need them, and a full storage can still be read.
        Recovery then shows whether it is reached.
        """
        until_s = time.monotonic() + self.stored_s
        while segments := segments - await self._stored_beside(segments):
            if time.monotonic() > until_s:
                text = f"the latest changes were not archived within {self.stored_s:g} s"
                if wall_s is None:
                    raise ArchiveUnreachable(text, hint="flightmode logs --steward")
                self.report(f"{text}: continuing with the WAL that is already archived")
                return
            await asyncio.sleep(_POLL_S)

    async def _stored_beside(self, segments: set[str]) -> set[str]:
        """Return the stored names in the folders of these segments."""
        folders = {each[:16] for each in segments}
        return {name for folder in folders for name in await self.archive.segments(folder)}


async def _is_primary(server: Archiving) -> bool:
    """Whether this node's server writes, so that its last changes can be stored first."""
    try:
        return await server.written() is not None
    except PostgresError:
        return False


async def _take(scratch: Scratch, wanted: Wanted) -> list[Taken]:
    found = [await scratch.find(name, wanted.database) for name in wanted.tables]
    copies = [
        each if wanted.into is None else await scratch.copy_into(each, wanted.into)
        for each in dict.fromkeys(found)
    ]
    for each in copies:
        await scratch.check_gone(each)
    taken = list[Taken]()
    for database in dict.fromkeys(each.database for each in copies):
        tables = [each for each in copies if each.database == database]
        taken += map(Taken, tables, await scratch.take(tables))
    return taken
