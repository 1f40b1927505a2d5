"""Finds the record that begins in a WAL segment and ends in a later one (xlog_internal.h).

A recovery that runs out of WAL rightly stops before that record.  If it stops anywhere else, it has
met a damaged record.
"""

import struct
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.model.wal.lsn import PAGE_HEADER, WAL_PAGE_BYTES, Lsn

_LENGTH: Final = struct.Struct("=I")
_POINTER: Final = struct.Struct("=Q")
_RECORD_BYTES: Final = 24
"""The size of a record's header, which has its length and the LSN of the previous record."""
_CONTINUES: Final = 1
_LONG: Final = 2
_SHORT_BYTES: Final = 24
_LONG_BYTES: Final = 40


@dataclass(frozen=True, slots=True)
class WalTail:
    """The last page of the WAL that is more than the middle of one record."""

    address: Lsn
    page: bytes
    end: Lsn
    """The end of the last segment."""

    def is_next_record_cut_off(self, position: Lsn) -> bool:
        """Whether the next record after `position` is cut off by the end of the WAL."""
        offset = position - self.address
        if not 0 <= offset < WAL_PAGE_BYTES:
            return False
        offset = max(offset, page_header_bytes(self.page))
        (length,) = _LENGTH.unpack_from(self.page, offset)
        # A damaged length can look the same.  But then the next record points back to this one.
        is_last = _POINTER.pack(self.address + offset) not in self.page[offset + _RECORD_BYTES :]
        return bool(offset + length > WAL_PAGE_BYTES) and is_last


def find_wal_tail(segment: Path, before: WalTail | None) -> WalTail | None:
    """Return the tail of the WAL, given one more segment and the tail of the earlier ones."""
    size = segment.stat().st_size
    with segment.open("rb") as file:
        begin = PAGE_HEADER.unpack(file.read(PAGE_HEADER.size))[3]
        end = Lsn(begin + size)
        if before is not None and end <= before.end:
            return before
        for offset in range(size - WAL_PAGE_BYTES, -1, -WAL_PAGE_BYTES):
            file.seek(offset)
            page = file.read(WAL_PAGE_BYTES)
            _, flags, _, _, left = PAGE_HEADER.unpack_from(page)
            if not (flags & _CONTINUES and left > WAL_PAGE_BYTES - page_header_bytes(page)):
                return WalTail(Lsn(begin + offset), page, end)
    return None if before is None else WalTail(before.address, before.page, end)


def page_header_bytes(page: bytes) -> int:
    return _LONG_BYTES if PAGE_HEADER.unpack_from(page)[1] & _LONG else _SHORT_BYTES
