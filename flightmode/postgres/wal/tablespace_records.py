"""Finds the records of CREATE TABLESPACE in WAL segments, and can end the WAL before one.

Replay makes the tablespace at the path in the record, even among live data.  pg_waldump can't do
this job: it misses a record that spans two segments.
"""

import os
import re
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from flightmode.model.backups.backup_archive import WalSegment
from flightmode.model.wal.lsn import NOWHERE, PAGE_HEADER, WAL_PAGE_BYTES, Lsn
from flightmode.postgres.datadir.backup_label import read_label_start
from flightmode.postgres.wal.spanning_record import page_header_bytes

_CREATE: Final = re.compile(rb"\x05(?<=\0\x05)\0\0.{4}(?:\xff.|\xfe.{4}).{4}(/[^\0]{0,1024})\0", re.DOTALL)
"""The operation, the resource manager, padding, the checksum, the data's length, the OID, and the path."""
_MANAGER_AT: Final = 17
"""The offset of the resource manager in a record's header (xlogrecord.h)."""
_LONGEST: Final = 1100
_LENGTH: Final = struct.Struct("=I")
_ALIGNED: Final = 8


def read_replay_start(data_dir: Path) -> Lsn:
    """Return the LSN at which a restored backup's replay begins.  The first recovery renames the label."""
    for label in (data_dir / "backup_label", data_dir / "backup_label.old"):
        if (start := read_label_start(label)) is not None:
            return start
    return NOWHERE


class TablespaceGate:
    """Lets one recovery see only the tablespaces whose directories `claim` gets for it."""

    def __init__(self, claim: Callable[[Path], bool], start: Lsn = NOWHERE, pg_wal: Path | None = None) -> None:
        """A record before `start` is never replayed: the backup has its tablespace."""
        self._claim, self._start, self._pg_wal = claim, start, pg_wal
        self._page_before: dict[int, bytes] = {}
        """The page before the last segment and the next, by their addresses.  A server may ask twice."""
        self.refused: Path | None = None
        """The directory of the first tablespace before which the WAL was ended."""

    def cut_segment(self, segment: Path) -> None:
        """Erase a fetched segment from the first refused record on.  Segments must come in the order of replay."""
        with segment.open("r+b") as file:
            address, size = PAGE_HEADER.unpack(file.read(PAGE_HEADER.size))[3], file.seek(0, os.SEEK_END)
            before = self._page_before.get(address) or self._read_kept_page(address, size)
            self._page_before = {address: before}
            file.seek(0)
            for begin in range(0, size, WAL_PAGE_BYTES):
                page = file.read(WAL_PAGE_BYTES)
                if PAGE_HEADER.unpack_from(page)[3] != address + begin:
                    # PostgreSQL reads no further.  The rest is zeros, or left over in a recycled file.
                    return
                for offset, place in _find_created_tablespaces(before, page):
                    if address + begin + offset >= self._start and not self._claim(place):
                        self.refused = self.refused or place
                        file.truncate(max(begin + offset, 0))
                        file.truncate(size)
                        return
                before = page
            self._page_before[address + size] = before

    def _read_kept_page(self, address: int, size: int) -> bytes:
        """Return the page before a segment from pg_wal.  After a failed fetch, the server uses its earlier copy."""
        number = WalSegment(0, address // size - 1).file_name(size)[8:]
        kept = sorted(self._pg_wal.glob(f"????????{number}")) if self._pg_wal else []
        return kept[-1].read_bytes()[-WAL_PAGE_BYTES:] if kept else b""


def _find_created_tablespaces(before: bytes, page: bytes) -> Iterator[tuple[int, Path]]:
    """Yield the offset and the directory of each such record that ends in `page`.  Negative: it begins in `before`."""
    # After a crash, a page can begin with a new record although the one before it is unfinished.
    is_continued = PAGE_HEADER.unpack_from(page)[4] > 0
    carried, header = before[-_LONGEST:] if is_continued else b"", page_header_bytes(page)
    for match in _CREATE.finditer(carried + page[header:]):
        start = match.start() - _MANAGER_AT - len(carried)
        if start >= 0 and _is_record_start(page, header + start):
            yield header + start, Path(os.fsdecode(match[1]))
        elif start < 0 and match.end() > len(carried) > 0 and _is_record_start(before, WAL_PAGE_BYTES + start):
            yield start, Path(os.fsdecode(match[1]))


def _is_record_start(page: bytes, offset: int) -> bool:
    """A row can have the same bytes as a record."""
    at = page_header_bytes(page) + PAGE_HEADER.unpack_from(page)[4]
    while (at := at + -at % _ALIGNED) < offset and (length := _LENGTH.unpack_from(page, at)[0]):
        at += length
    return bool(at == offset)
