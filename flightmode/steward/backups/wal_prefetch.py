"""Fetches the WAL of one recovery from the repository, a few segments ahead."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final, Protocol

from flightmode.backup.restore_plan import RestorePlan
from flightmode.errors import ArchiveError
from flightmode.model.backups.backup_archive import AT_ONCE, WalSegment
from flightmode.model.wal.timeline import render_history_file
from flightmode.repository.port import BackupArchive

Pause = Callable[[float], Awaitable[None]]

_PAUSES_S: Final = (0.5, 2.0, 5.0)
"""The pauses before each new try.  A busy storage refuses for a moment, and an upload may lag."""
_PLACEHOLDER: Final = "# This timeline number is taken.\n"


class WitnessSegments(Protocol):
    """The segments that were fetched from the witness."""

    async def copy_segment(self, name: str, into: Path) -> None:
        """Write a segment to `into`, for the user of PostgreSQL.  Raises ArchiveError."""


class WalFeed:
    """Provides exactly the files of the planned history, each checked against its checksum.

    Left alone, PostgreSQL replaces an unreadable segment by that of an older timeline.
    """

    def __init__(
        self,
        archive: BackupArchive,
        recovery: RestorePlan,
        spool: Path,
        pause: Pause = asyncio.sleep,
        witness: WitnessSegments | None = None,
    ) -> None:
        self._witness = witness
        self._end = max(recovery.end // recovery.segment_bytes, max(recovery.witness_numbers, default=-1) + 1)
        self._archive, self._recovery, self._spool, self._pause = archive, recovery, spool, pause
        self._ahead: dict[int, asyncio.Task[Path | ArchiveError]] = {}
        self._failed: dict[int, ArchiveError] = {}

    @property
    def first_fetch_error(self) -> ArchiveError | None:
        """The error of the first segment that the recovery asked for and did not get."""
        return self._failed[min(self._failed)] if self._failed else None

    async def provide_file(self, name: str) -> Path | str | None:
        """Return a fetched segment, the text of a .history file, or None for any other name."""
        if name.endswith(".history"):
            return self._timeline_history_text(int(name[:8], 16))
        size = self._recovery.segment_bytes
        segment, end = WalSegment.parse(name, size), self._end
        number = segment.number
        if segment != self._recovery.segment_to_replay(number) or number >= end or number in self._failed:
            return None
        for each in range(number, min(number + AT_ONCE, end)):
            if each not in self._ahead:
                self._ahead[each] = asyncio.create_task(self._fetch_with_retries(each))
        found = await self._ahead.pop(number)
        if isinstance(found, ArchiveError):
            self._failed[number] = found
            return None
        return found

    def _timeline_history_text(self, timeline: int) -> str | None:
        """PostgreSQL gives the restored server the first number that has no .history file."""
        history = self._recovery.branch.history
        if timeline in history.timelines:
            return render_history_file(history.truncate_at(timeline))
        return _PLACEHOLDER if history.timeline < timeline <= self._recovery.taken else None

    async def _fetch_with_retries(self, number: int) -> Path | ArchiveError:
        name = self._recovery.segment_to_replay(number).file_name(self._recovery.segment_bytes)
        if number in self._recovery.foreign:
            return ArchiveError(f"the stored segment {name} is another cluster's")
        pauses_s = list(_PAUSES_S)
        while True:
            try:
                return await self.fetch_segment(number)
            except ArchiveError as failure:
                if not pauses_s:
                    return failure
            await self._pause(pauses_s.pop(0))

    async def fetch_segment(self, number: int) -> Path:
        """Try once to get a segment from where the plan says.  Raises ArchiveError."""
        name = self._recovery.segment_to_replay(number).file_name(self._recovery.segment_bytes)
        if number in self._recovery.witness_numbers:
            assert self._witness is not None
            await self._witness.copy_segment(name, self._spool / name)
            return self._spool / name
        file = self._recovery.files.get(name) or (await self._archive.list_segments(name[:16])).get(name)
        if file is None:
            raise ArchiveError(f"the segment {name} is not stored")
        try:
            await self._archive.fetch_segment(name, self._spool / name, file.checksum)
        except ArchiveError as failure:
            raise type(failure)(f"the segment {name} can't be read: {failure.message}") from None
        return self._spool / name

    async def aclose(self) -> None:
        """Cancel the downloads that the recovery did not need."""
        for each in self._ahead.values():
            each.cancel()
        await asyncio.gather(*self._ahead.values(), return_exceptions=True)
        self._ahead.clear()
