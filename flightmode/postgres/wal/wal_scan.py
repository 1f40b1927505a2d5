"""Runs pg_waldump over a range of WAL, a few segments at a time."""

import asyncio
import re
import struct
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

from flightmode import process
from flightmode.errors import PostgresCommandFailed
from flightmode.model.backups.backup_archive import AT_ONCE, WalSegment
from flightmode.model.wal.lsn import Lsn
from flightmode.path_exists import path_exists
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.wal.wal_record import WalRecord, read_wal_record
from flightmode.postgres.wal.waldump import WALDUMP_ENVIRONMENT

_BATCH_BYTES: Final = 64 << 20
_LSN: Final = re.compile(rb"lsn: ([^,]*),")

Provide = Callable[[int, Path], Awaitable[str | None]]
"""Writes the segment with a number to a file.  Returns None, or why it can't be had."""


class WaldumpReader(Protocol):
    """Takes the lines that pg_waldump prints."""

    @property
    def managers(self) -> Sequence[str]:
        """The kinds of records that it needs."""

    def begin_stretch(self, begin: Lsn, record_at: Callable[[Lsn], WalRecord]) -> None:
        """Begin a stretch of WAL without a gap.  `record_at` decodes a record whose line is being fed."""

    def feed(self, lines: bytes) -> None:
        """Take the next whole lines."""


@dataclass(frozen=True, slots=True)
class WalGap:
    """A range of WAL that could not be read."""

    begin: Lsn
    end: Lsn
    why: str


def last_lsn(lines: bytes) -> Lsn | None:
    """Return the LSN of the last record in these lines of pg_waldump."""
    match = _LSN.search(lines, max(lines.rfind(b"rmgr: "), 0))
    return None if match is None else Lsn.parse(match[1].decode())


def has_segment_begun(path: Path, begin: Lsn) -> bool:
    """Whether a file has the WAL from `begin` on, and not the old content of a recycled segment."""
    with path.open("rb") as file:
        header = file.read(16).ljust(16, b"\0")
    return struct.unpack_from("=Q", header, 8) == (begin,)


def copy_segment(config: PostgresConfig, source: Path, into: Path, begin: Lsn) -> bool:
    """Copy a file of pg_wal.  False: it is gone, or PostgreSQL uses it for other WAL."""
    try:
        durable_file_operations.copy(source, into)
    except FileNotFoundError:
        return False
    # PostgreSQL renames a file before it writes it again.
    if not has_segment_begun(into, begin) or not path_exists(source):
        into.unlink()
        return False
    durable_file_operations.chown_to_postgres(config, into)
    return True


@dataclass(slots=True)
class WalScan:
    """One pass over the WAL.  `room` is an empty directory that PostgreSQL's user can read."""

    config: PostgresConfig
    room: Path
    segment_bytes: int
    reader: WaldumpReader
    provide: Provide
    progress: Callable[[Lsn], None]
    holes: list[WalGap] = field(default_factory=list)
    _is_in_stretch: bool = False
    _last: Lsn | None = None
    """The last record that the reader has got."""
    _segment: tuple[int, bytes] = (-1, b"")
    """The number and content of the segment from which a record was last decoded."""

    async def read_segments(self, first: int, end: Lsn) -> None:
        """Read from the segment `first` to `end`, while the next segments are being fetched."""
        size, limit = self.segment_bytes, asyncio.Semaphore(AT_ONCE)
        numbers, step = range(first, -(-end // size)), max(_BATCH_BYTES // size, 1)

        async def provided(number: int) -> str | None:
            async with limit:
                return await self._fetch_whole_segment(number)

        tasks: dict[int, asyncio.Task[str | None]] = {}
        begin, kept = first, first
        try:
            for number in numbers:
                for each in range(number, min(number + step + 1, numbers.stop)):
                    tasks[each] = tasks.get(each) or asyncio.create_task(provided(each))
                why = await tasks.pop(number)
                until = number + (why is None)
                if why is not None or until - begin >= step or until == numbers.stop:
                    if begin < until:
                        await self._scan_range(Lsn(begin * size), Lsn(min(until * size, end)))
                    if why is not None:
                        self._record_gap(Lsn(number * size), Lsn((number + 1) * size), why)
                    begin = number + 1
                    needed = begin if self._last is None else self._last // size
                    for each in range(kept, needed):
                        self._segment_path(each).unlink(missing_ok=True)
                    kept = max(kept, needed)
                    self.progress(Lsn(min(begin * size, end)))
        finally:
            for task in tasks.values():
                task.cancel()
            await asyncio.gather(*tasks.values(), return_exceptions=True)

    async def _fetch_whole_segment(self, number: int) -> str | None:
        """Give the file its name last.  pg_waldump reads the segments' size from any one in the directory."""
        draft = self._segment_path(number).with_suffix(".draft")
        if (why := await self.provide(number, draft)) is None:
            draft.replace(self._segment_path(number))
        draft.unlink(missing_ok=True)
        return why

    def _segment_path(self, number: int) -> Path:
        """All files get the name of timeline 1, because pg_waldump follows no switch."""
        return self.room / WalSegment(1, number).file_name(self.segment_bytes)

    def _record_gap(self, begin: Lsn, end: Lsn, why: str) -> None:
        if self.holes and self.holes[-1].end >= begin:
            before = self.holes.pop()
            begin, why = before.begin, before.why
        self.holes.append(WalGap(begin, end, why))
        self._is_in_stretch = False
        self._last = None

    async def _scan_range(self, begin: Lsn, end: Lsn) -> None:
        """Read a range whose files are there.  After a damaged record, go on a segment later."""
        size = self.segment_bytes
        while begin < end and (complaint := await self._run_waldump(begin, end)) is not None:
            stop = self._last or begin
            begin = Lsn(min(max(begin, stop) // size * size + size, end))
            self._record_gap(stop, begin, complaint)

    async def _run_waldump(self, begin: Lsn, end: Lsn) -> str | None:
        """Return pg_waldump's complaint if it did not get to the end."""
        if not self._is_in_stretch:
            self.reader.begin_stretch(begin, self._read_record)
            self._is_in_stretch = True
        # Begin with the last record again, because the next one may cross the previous end.
        repeats, rest = self._last is not None, b""
        config, managers = self.config, self.reader.managers
        # PostgreSQL 14 obeys only the last --rmgr, so its records are chosen here.
        can_filter = config.pg_major >= 15
        filters = [f"--rmgr={manager}" for manager in managers if can_filter]
        wanted_line = re.compile(rb"^rmgr: (?:%b) .*\n" % "|".join(managers).encode(), re.MULTILINE)

        def take(output: bytes) -> None:
            nonlocal repeats, rest
            lines, newline, rest = (rest + output).rpartition(b"\n")
            if not can_filter:
                lines, newline, _ = b"".join(wanted_line.findall(lines + newline)).rpartition(b"\n")
            if repeats and newline:
                repeats, lines = False, lines.partition(b"\n")[2]
            self._last = last_lsn(lines) or self._last
            self.reader.feed(lines)

        where = (f"--path={self.room}", f"--start={self._last or begin}", f"--end={end}")
        argv = (str(config.bin_dir / "pg_waldump"), *where, *filters)
        user = process.ProgramUser(config.uid, config.gid)
        try:
            ended = await process.stream_program(argv, WALDUMP_ENVIRONMENT, take, user=user)
        except OSError as error:
            raise PostgresCommandFailed(f"{argv[0]}: {error}") from None
        return None if ended.status == 0 else ended.complaint.strip()

    def _read_record(self, lsn: Lsn) -> WalRecord:
        return read_wal_record(lsn, self._read_wal_bytes, self.segment_bytes, self.config.pg_major)

    def _read_wal_bytes(self, lsn: int, length: int) -> bytes:
        number, offset = divmod(lsn, self.segment_bytes)
        if self._segment[0] != number:
            self._segment = (number, self._segment_path(number).read_bytes())
        return self._segment[1][offset : offset + length]
