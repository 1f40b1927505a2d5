"""Positions in the write-ahead log (Postgres manual, 8.20 pg_lsn type)."""

import struct
from typing import Final

from flightmode.errors import PostgresError

WAL_PAGE_BYTES: Final = 8192
PAGE_HEADER: Final = struct.Struct("=HHIQI")
"""A page's magic number, flags, timeline, address, and the length left of a continued record."""
_PAGE_HEADER_BYTES, _SEGMENT_HEADER_BYTES = 24, 40


class Lsn(int):
    """A byte position in WAL; prints as Postgres does, `0/16B3748`."""

    @classmethod
    def parse(cls, text: str) -> Lsn:
        """Parse an LSN of the form `X/X`. Raises PostgresError for any other text."""
        high, slash, low = text.partition("/")
        try:
            if not slash:
                raise ValueError(text)
            return cls((int(high, 16) << 32) | int(low, 16))
        except ValueError:
            raise PostgresError(f"not a WAL position: {text!r}") from None

    def __str__(self) -> str:
        return f"{self >> 32:X}/{self & 0xFFFFFFFF:X}"

    def __repr__(self) -> str:
        return f"Lsn({self!s})"


NOWHERE = Lsn(0)
"""The position before all WAL. It stands for an unknown position, or for no WAL at all."""


def skip_page_header(at: int, segment_bytes: int) -> int:
    """Return the first position from `at` on that can belong to a record."""
    if at % WAL_PAGE_BYTES:
        return at
    return at + (_PAGE_HEADER_BYTES if at % segment_bytes else _SEGMENT_HEADER_BYTES)


def find_record_end(at: int, length: int, segment_bytes: int, *, is_switch: bool) -> Lsn:
    """Return the replay position after a record.  Each further page begins with a header."""
    while length > (room := WAL_PAGE_BYTES - at % WAL_PAGE_BYTES):
        at, length = skip_page_header(at + room, segment_bytes), length - room
    unit = segment_bytes if is_switch else 8
    return Lsn(-(-(at + length) // unit) * unit)
