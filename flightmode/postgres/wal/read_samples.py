"""Reads the bytes of a `WalSample`, from the local pg_wal and from another node's."""

import asyncio
import hashlib
import os
import re
import struct
from bisect import bisect_left
from pathlib import Path
from typing import Final

from flightmode.errors import DataUnreadable, SourceNotReady
from flightmode.model.backups.backup_archive import WalSegment, segment_in_history
from flightmode.model.wal.longest_history import Copy
from flightmode.model.wal.lsn import WAL_PAGE_BYTES, Lsn
from flightmode.model.wal.timeline import TimelineHistory, history_file_name, parse_history_file
from flightmode.model.wal.wal_samples import PrimaryWal, SampleVerdict, WalMatch, WalSample, judge_sample
from flightmode.postgres.datadir.initdb_clone_rewind import connect_to_peer
from flightmode.postgres.datadir.timeline_history import received_timeline
from flightmode.postgres.settings import REWIND, PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows
from flightmode.postgres.system.password_files import OWN, read_password
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.postgres.wal.add_to_standby import read_segment_bytes
from flightmode.postgres.wal.spanning_record import PAGE_HEADER

_MATCH_TRIES: Final = 3
_MATCH_S: Final = 3.0
_PRIMARY: Final = """
SELECT system_identifier::text, pg_current_wal_flush_lsn()::text,
  ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int,
  pg_size_bytes(current_setting('wal_segment_size'))
FROM pg_control_system() WHERE NOT pg_is_in_recovery()
"""
_FILE: Final = "SELECT pg_read_binary_file('pg_wal/' || %s)"
_PIECE: Final = "SELECT pg_read_binary_file('pg_wal/' || %s, %s, %s, true)"
_SWITCH: Final = re.compile(struct.pack("=I", 24) + rb".{12}\x40\0\0\0.{4}", re.DOTALL)
"""The record of a WAL switch: its length, and its kind (xlogrecord.h)."""


def _find_begin(end: int, size: int) -> int:
    """A sample begins with the page before its last one, if that is in the same segment."""
    return max(((end - 1) // WAL_PAGE_BYTES - 1) * WAL_PAGE_BYTES, (end - 1) // size * size)


def _is_page_at(content: bytes, at: int) -> bool:
    """A page's header has its position (xlp_pageaddr).  In a recycled file, that is an older one."""
    return content[8:16] == struct.pack("=Q", at)


def _digest(content: bytes | None) -> str | None:
    return hashlib.sha256(content).hexdigest() if content else None


def _locate_segment(data_dir: Path, timeline: int, end: int, size: int) -> Path:
    return data_dir / "pg_wal" / WalSegment(timeline, (end - 1) // size).file_name(size)


def _read_bytes(segment: Path, begin: int, end: int, size: int) -> bytes:
    """Read from the start of a page on.  Empty: that page is not here."""
    try:
        with segment.open("rb", 0) as file:
            content = os.pread(file.fileno(), end - begin, begin % size)
    except FileNotFoundError:
        return b""
    return content if _is_page_at(content, begin) and len(content) == end - begin else b""


def read_local_digest(data_dir: Path, timeline: int, end: int, size: int) -> str | None:
    """Return the digest of a sample's place, or None if its WAL is not here.  Raises OSError."""
    return _digest(_read_bytes(_locate_segment(data_dir, timeline, end, size), _find_begin(end, size), end, size))


def _cut_padding(segment: Path, end: int, size: int) -> int:
    """Return `end`, or an earlier position if it may lie in the padding of a WAL switch.  0: the WAL is not here."""
    # The replay of a WAL switch jumps over its padding.  That has no headers, and may not have arrived.
    pages = range((end - 1) // size * size, end, WAL_PAGE_BYTES)
    used = bisect_left(pages, True, key=lambda at: not _read_bytes(segment, at, at + 16, size))
    if not used:
        return 0
    last = pages[used - 1]
    # No checksum covers what follows the switch.  A power cut or a refill may leave a recycled file's bytes there.
    if switch := _SWITCH.search(_read_bytes(segment, last, min(end, last + WAL_PAGE_BYTES), size)):
        return last + switch.end()
    return end if end % size and used == len(pages) else last + PAGE_HEADER.size


def do_samples_differ(own: Path, other: Path, end: int, size: int) -> bool:
    """Whether two files of a segment have other WAL before `end`.  Raises OSError, DataUnreadable."""
    if end := min(_cut_padding(each, end, size) for each in (own, other)):
        ours, theirs = (_read_bytes(each, _find_begin(end, size), end, size) for each in (own, other))
        if ours and theirs:
            return ours != theirs
    raise DataUnreadable("that segment is gone, or was not fetched")


async def fetch_peer_segment(config: PostgresConfig, member: str, name: str, length: int, within_s: float) -> bytes:
    """Return the start of a segment in another node's pg_wal.  Empty: it is gone.  Raises SourceNotReady."""
    if member not in (each.name for each in config.peers):
        raise SourceNotReady(f"this node's flightmode.toml lacks {member}")
    return await _fetch_piece(config, member, (name, 0, length), tries=1, within_s=within_s)


def take_sample(data_dir: Path, system: str, history: TimelineHistory, end: int, size: int) -> WalSample | None:
    """Sample the WAL before a replay position.  None: it is gone, or two files may have it.  Raises OSError."""
    timeline = history.timeline
    if any(end <= each.end for each in history.ancestors[-1:]):
        return None
    if received_timeline(data_dir, Lsn(end), size) != timeline:
        return None
    if end % size == 0 and not (end := _cut_padding(_locate_segment(data_dir, timeline, end, size), end, size)):
        return None
    digest = read_local_digest(data_dir, timeline, end, size)
    return None if digest is None else WalSample(system, timeline, Lsn(end), digest)


async def fetch_verdicts(
    config: PostgresConfig, member: str, samples: tuple[WalSample, ...], within_s: float
) -> dict[WalSample, SampleVerdict]:
    """Judge the samples by the WAL of `member`.  Empty: it is no primary.  Raises SourceNotReady."""
    verdicts = {}
    async with connect_to_peer(config, member, REWIND) as source:
        for system, flushed, timeline, size in await fetch_rows(source, _PRIMARY, within_s=within_s):
            text = b""
            if timeline > 1:
                ((text,),) = await fetch_rows(source, _FILE, (history_file_name(timeline),), within_s=within_s)
            history = parse_history_file(timeline, text.decode(errors="replace"))
            for each in samples:
                begin = _find_begin(each.end, size)
                name = segment_in_history(history, begin // size, size).file_name(size)
                place = (name, begin % size, each.end - begin)
                ((content,),) = await fetch_rows(source, _PIECE, place, within_s=within_s)
                verdicts[each] = judge_sample(each, PrimaryWal(system, history, Lsn.parse(flushed)), _digest(content))
    return verdicts


async def match_wal(config: PostgresConfig, standby: str, own: Copy, history: TimelineHistory) -> WalMatch:
    """Compare the last bytes of `own` with those of a longer standby on `history`.  Raises PostgresError, OSError."""
    size = await read_segment_bytes(config)
    sample = await run_in_thread(take_sample, config.data_dir, "", own.history, own.end, size)
    if sample is None:
        raise DataUnreadable(f"can't read this node's WAL before {own.end}")
    begin = _find_begin(sample.end, size)
    name, length = segment_in_history(history, begin // size, size).file_name(size), sample.end - begin
    content = await _fetch_piece(config, standby, (name, begin % size, length))
    if len(content) != length or not _is_page_at(content, begin):
        raise SourceNotReady(f"{standby} no longer has the WAL before {own.end}")
    return WalMatch(standby, _digest(content) == sample.digest)


async def _fetch_piece(
    config: PostgresConfig,
    member: str,
    place: tuple[str, int, int],
    tries: int = _MATCH_TRIES,
    within_s: float = _MATCH_S,
) -> bytes:
    # Just after a boot, the agent has not written pgpass yet.
    password = await run_in_thread(read_password, config, OWN[REWIND])
    try:
        async with connect_to_peer(config, member, REWIND, password=password) as source:
            ((content,),) = await fetch_rows(source, _PIECE, place, within_s=within_s)
    except SourceNotReady:
        if tries == 1:
            raise
        await asyncio.sleep(1)
        return await _fetch_piece(config, member, place, tries - 1, within_s)
    return content or b""
