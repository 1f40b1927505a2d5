"""Fetches WAL that the leader no longer has from the backups, so that a standby keeps its data.

The files go where a WAL receiver would have written them.  A `restore_command` would make a
promotion wait for the storage.

After a forced failover, two timelines may have the same ID, and so the same segment names.  So the
last complete local segment must equal the archived one, and the following segments must have been
archived later, by the node that has led since.
"""

import asyncio
import re
import shutil
import struct
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol

import structlog

from flightmode.errors import ArchiveError, PostgresError
from flightmode.model.backups.backup_archive import StoredFile, WalSegment
from flightmode.model.wal.lsn import WAL_PAGE_BYTES, Lsn
from flightmode.path_exists import path_exists
from flightmode.polling import Poll
from flightmode.postgres.datadir import controldata
from flightmode.postgres.datadir import preserve_wal_across_rewind as segments
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import build_program_argv, durable_file_operations, password_files
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.postgres.wal.ask_leader_about_wal import LeaderQueries
from flightmode.postgres.wal.sync_standby_logical_slots import segment_number
from flightmode.process import durable_write

_log = structlog.get_logger("postgres.refilling")

_STORED_WITHIN_S: Final = 30.0
"""How long to wait for the newest segments, which may still be uploading."""
_POLL_S: Final = 1.0
_AT_ONCE: Final = 4
"""How many segments are fetched in parallel.  The steward uploads the same number in parallel."""
_LEAST_S: Final = 60.0
_BESIDE_S: Final = 2.0
"""How much earlier a segment may be stored than the one before it."""
_NAME: Final = re.compile(r"[0-9A-F]{24}|[0-9A-F]{8}\.history")
_WHOLE_NAME: Final = 24
_PIECE: Final = 1 << 20
_HEADER: Final = struct.Struct("=HHIQ")
"""The header of a WAL page.  The last field is the page's own address (XLogPageHeaderData)."""


class WalArchiveReader(Protocol):
    """The part of the backup repository's interface that this module uses."""

    async def list_segments(self, folder: str = "") -> Mapping[str, StoredFile]: ...

    async def fetch_segment(self, name: str, into: Path) -> None: ...


class UpstreamServer(Protocol):
    """The server that the standby will follow.

    Each call raises PostgresError without an answer.
    """

    async def read_timeline(self) -> int:
        """Return the timeline that it writes."""

    async def recreate_slot(self) -> Lsn:
        """Recreate this node's slot, and return the position from which it retains WAL."""

    async def database_bytes(self) -> int: ...


@dataclass(frozen=True, slots=True)
class _MissingWal:
    """The segments to fetch: from the last complete local one up to the leader's oldest."""

    segments: tuple[WalSegment, ...]
    size: int
    replayed: Lsn
    """The position up to which WAL has been replayed."""

    @property
    def segment_names(self) -> list[str]:
        return [each.file_name(self.size) for each in self.segments]

    @property
    def total_bytes(self) -> int:
        return len(self.segments) * self.size


class BackupWalRefiller:
    """Implements `port.WalRefiller`."""

    def __init__(
        self,
        config: PostgresConfig,
        backups: Callable[[], WalArchiveReader],
        leader: Callable[[PostgresConfig, str], UpstreamServer] = LeaderQueries,
        stored_within_s: float = _STORED_WITHIN_S,
        second: Callable[[], WalArchiveReader | None] = lambda: None,
    ) -> None:
        """`backups` and `second` are called for each use, because keys and flightmode.toml can change."""
        self._config, self._backups, self._second, self._leader = config, backups, second, leader
        self._stored_within_s = stored_within_s

    async def fetch_missing_wal(self, member: str) -> None:
        try:
            await self._fetch_and_install_wal(member)
        except OSError as failure:
            raise PostgresError(f"can't put the WAL in place: {failure}") from None
        finally:
            await run_in_thread(segments.remove_saved_segments, self._config.data_dir)

    async def _fetch_and_install_wal(self, member: str) -> None:
        config, leader = self._config, self._leader(self._config, member)
        backups = await run_in_thread(self._backups)
        await run_in_thread(password_files.write_pgpass, config)
        control = controldata.parse_fields(await run_as_postgres(config, build_program_argv.controldata_argv(config)))
        size, timeline = (int(control[name]) for name in ("Bytes per WAL segment", "Latest checkpoint's TimeLineID"))
        redo, replayed = (
            Lsn.parse(control[name])
            for name in ("Latest checkpoint's REDO location", "Minimum recovery ending location")
        )
        wal = config.data_dir / "pg_wal"
        last = await run_in_thread(_find_last_segment, wal, WalSegment(timeline, redo // size), size)
        # Check this first, because a new slot hides that WAL is missing.
        await _check_timeline(leader, timeline)
        begins = await leader.recreate_slot() // size
        if begins <= last.number:
            _log.info("no WAL is missing", leader=member)
            return
        numbers = range(last.number - 1, begins)
        lack = _MissingWal(tuple(WalSegment(timeline, number) for number in numbers), size, replayed)
        within_s = await self._estimate_clone_time_s(leader, lack)
        try:
            await self._install_from(backups, leader, lack, within_s)
        except ArchiveError as failure:
            if (second := await run_in_thread(self._second)) is None:
                raise
            _log.warning("the first storage can't serve the WAL: trying the second", why=failure.message)
            await self._install_from(second, leader, lack, within_s)

    async def _install_from(
        self, backups: WalArchiveReader, leader: UpstreamServer, lack: _MissingWal, within_s: float
    ) -> None:
        began_s = time.monotonic()
        try:
            async with asyncio.timeout(within_s):
                await self._fetch_segments(backups, leader, lack)
        except TimeoutError:
            raise ArchiveError(f"WAL did not arrive within {within_s:.0f} s: a copy is quicker") from None
        await run_in_thread(_verify_and_install, self._config, lack)
        took_s = round(time.monotonic() - began_s, 1)
        _log.info("fetched WAL from the backups", segments=len(lack.segments), took_s=took_s)

    async def _estimate_clone_time_s(self, leader: UpstreamServer, lack: _MissingWal) -> float:
        """Return the time limit, which is the time that a clone would take.

        Raises PostgresError if a clone is quicker.  WAL must be replayed too, so fetching more WAL
        than the size of the database never pays.
        """
        config, database = self._config, await leader.database_bytes()
        free = (await run_in_thread(shutil.disk_usage, config.data_dir / "pg_wal")).free
        if lack.total_bytes >= database or lack.total_bytes > free / 2:
            text = f"{lack.total_bytes >> 20} MB of WAL are missing, and the database has"
            raise PostgresError(f"{text} {database >> 20} MB: a copy is quicker")
        return _LEAST_S + database / (config.copy_mb_per_s << 20)

    async def _fetch_segments(self, backups: WalArchiveReader, leader: UpstreamServer, lack: _MissingWal) -> None:
        """Fetch the missing segments into a directory beside pg_wal."""
        stored = await _wait_until_archived(backups, lack.segment_names, self._stored_within_s)
        first, *others = lack.segment_names
        if any(stored[name] < stored[first] - _BESIDE_S for name in others):
            raise ArchiveError(f"WAL after {first} was stored before it: two timelines may have the ID {first[:8]}")
        place = segments.saved_wal_dir(self._config.data_dir)
        await run_in_thread(durable_file_operations.create_empty_directory, self._config, place)
        for begin in range(0, len(lack.segment_names), _AT_ONCE):
            await _check_timeline(leader, lack.segments[0].timeline)
            some = lack.segment_names[begin : begin + _AT_ONCE]
            ended = await asyncio.gather(
                *(backups.fetch_segment(name, place / name) for name in some), return_exceptions=True
            )
            for each in ended:
                if each is not None:
                    raise each


async def _check_timeline(leader: UpstreamServer, ours: int) -> None:
    """Raise PostgresError if the leader has another timeline or is gone.

    If it is gone, the operator may want this node to lead.
    """
    written = await leader.read_timeline()
    if written != ours:
        raise PostgresError(f"the leader is on timeline {written}, but this node is on {ours}")


async def _wait_until_archived(backups: WalArchiveReader, names: Sequence[str], within_s: float) -> dict[str, float]:
    """Return when each segment was archived, waiting for the newest ones.  Raises ArchiveError."""
    async for _ in Poll(within_s, _POLL_S):
        found: dict[str, float] = {}
        for folder in sorted({name[:16] for name in names}):
            found |= {name: file.wall_s for name, file in (await backups.list_segments(folder)).items()}
        missing = [name for name in names if name not in found]
        if not missing:
            return found
        later = sum(name > missing[0] for name in found)
        # Only the newest can still be uploading.  If none is stored, waiting won't help either.
        if not found or later >= _AT_ONCE:
            break
    raise ArchiveError(f"{missing[0]} is not in the backups")


def _page_lsn(page: bytes) -> int:
    """Return the WAL position in a page's header.  It exposes a recycled segment file."""
    return int(_HEADER.unpack_from(page)[3]) if len(page) >= _HEADER.size else -1


def _is_segment_written(wal: Path, segment: WalSegment, size: int) -> bool:
    """Whether the segment file holds its own WAL, and is not a recycled file."""
    path = wal / segment.file_name(size)
    if not path_exists(path):
        return False
    with path.open("rb") as file:
        return _page_lsn(file.read(_HEADER.size)) == segment.number * size


def _find_last_segment(wal: Path, redo: WalSegment, size: int) -> WalSegment:
    """Return the last local segment that holds WAL.

    Recovery starts in `redo`.  Raises PostgresError.
    """
    names = [each.name for each in wal.iterdir() if _NAME.fullmatch(each.name)]
    if max(names, default="")[:8] > f"{redo.timeline:08X}":
        raise PostgresError(f"{max(names)} is from a later timeline than this node's data")
    here = [
        WalSegment(redo.timeline, segment_number(name, size))
        for name in names
        if len(name) == _WHOLE_NAME and int(name[:8], 16) == redo.timeline
    ]
    last = max((each for each in here if _is_segment_written(wal, each, size)), default=redo)
    for number in range(min(redo.number, last.number - 1), last.number + 1):
        each = WalSegment(redo.timeline, number)
        if not _is_segment_written(wal, each, size):
            raise PostgresError(f"{each.file_name(size)} is missing on this node")
    return last


def _verify_and_install(config: PostgresConfig, lack: _MissingWal) -> None:
    """Verify the fetched segments, and move them into pg_wal.

    On ArchiveError nothing has changed.  After an interruption, recovery stops at the first missing
    segment, as it did before.
    """
    place, wal, size = (segments.saved_wal_dir(config.data_dir), config.data_dir / "pg_wal", lack.size)
    whole, cut, *_ = lack.segment_names
    for each in lack.segments:
        path = place / each.file_name(size)
        if path.stat().st_size != size or not _is_segment_written(place, each, size):
            raise ArchiveError(f"{path.name} in the backups is not a complete segment")
        # PostgreSQL uses 0600, but pgBackRest makes files readable by the group.
        path.chmod(0o600)
        durable_write.sync_path(path)
    written = _valid_wal_bytes(wal / cut, Lsn(lack.segments[1].number * size), lack.replayed)
    if not all(_have_same_prefix(wal / name, place / name, end) for name, end in ((whole, size), (cut, written))):
        raise ArchiveError(f"{whole} or {cut} differs between the backups and this node")
    for name in lack.segment_names[1:]:
        (place / name).replace(wal / name)
    durable_file_operations.sync_directory(wal)


def _valid_wal_bytes(cut: Path, begin: Lsn, replayed: Lsn) -> int:
    """Return how many bytes of this segment are certainly WAL,
    and must match the archive (I2, I10).

    The last page with WAL may end with the file's old content,
    so it counts only as far as it was replayed.
    """
    end = 0
    with cut.open("rb") as file:
        while True:
            file.seek(end + WAL_PAGE_BYTES)
            if _page_lsn(file.read(_HEADER.size)) != begin + end + WAL_PAGE_BYTES:
                break
            end += WAL_PAGE_BYTES
    return max(end, replayed - begin)


def _have_same_prefix(one: Path, other: Path, end: int) -> bool:
    """Whether the first `end` bytes are equal.  Reads in pieces, since a segment may be 1 GB."""
    with one.open("rb") as ours, other.open("rb") as theirs:
        pieces = (min(_PIECE, end - at) for at in range(0, end, _PIECE))
        return all(ours.read(piece) == theirs.read(piece) for piece in pieces)


__all__ = ["BackupWalRefiller"]
