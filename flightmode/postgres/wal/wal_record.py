"""Decodes single WAL records and heap pages (xlogrecord.h, bufpage.h).

pg_waldump finds and checks the records, but does not print their data.  The name of a dropped table
is only in that data.
"""

import ctypes
import struct
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

PAGE: Final = 8192
_HEADER: Final = struct.Struct("=IIQBB6x")
_SHORT_PAGE_HEADER, _LONG_PAGE_HEADER = 24, 40
_MAIN_SHORT, _MAIN_LONG, _ORIGIN, _TOP_XID = 255, 254, 253, 252
_FORK, _HAS_IMAGE, _SAME_FILE = 0x0F, 0x10, 0x80
_HAS_HOLE, _PGLZ, _LZ4, _ZSTD = 0x01, 0x04, 0x08, 0x10
_PGLZ_OF_14: Final = 0x02
_NORMAL_ITEM: Final = 1

File = tuple[int, int]
"""The OID of a database, which is 0 for shared catalogs, and a relfilenode."""


@dataclass(frozen=True, slots=True)
class WalBlock:
    """A page that a record changes."""

    file: File
    fork: int
    number: int
    page: bytes | None
    """The whole page after the change.  The first change after each checkpoint has it."""
    data: bytes


@dataclass(frozen=True, slots=True)
class WalRecord:
    """A WAL record."""

    xid: int
    manager: int
    info: int
    blocks: tuple[WalBlock, ...]
    main: bytes


def read_wal_record(lsn: int, read: Callable[[int, int], bytes], segment_bytes: int, major: int) -> WalRecord:
    """Return the record at `lsn`.  `read` returns so many bytes of one page, from an LSN on."""
    (length,) = struct.unpack("=I", read(lsn, 4))
    raw = b""
    while len(raw) < length:
        if lsn % PAGE == 0:
            lsn += _SHORT_PAGE_HEADER if lsn % segment_bytes else _LONG_PAGE_HEADER
        size = min(length - len(raw), PAGE - lsn % PAGE)
        raw += read(lsn, size)
        lsn += size
    return _decode_record(raw, major)


class _Cursor:
    def __init__(self, raw: bytes, at: int) -> None:
        self.raw, self.at = raw, at

    def read_bytes(self, size: int) -> bytes:
        self.at += size
        return self.raw[self.at - size : self.at]

    def read_numbers(self, layout: str) -> tuple[int, ...]:
        return struct.unpack(f"={layout}", self.read_bytes(struct.calcsize(f"={layout}")))


def _decode_record(raw: bytes, major: int) -> WalRecord:
    _, xid, _, info, manager = _HEADER.unpack_from(raw)
    cursor, payload, file, heads = _Cursor(raw, _HEADER.size), 0, (0, 0), []
    while len(raw) - cursor.at > payload:
        (kind,) = cursor.read_numbers("B")
        if kind in (_MAIN_SHORT, _MAIN_LONG):
            cursor.read_bytes(1 if kind == _MAIN_SHORT else 4)
            break
        if kind in (_ORIGIN, _TOP_XID):
            cursor.read_bytes(2 if kind == _ORIGIN else 4)
            continue
        flags, data_bytes = cursor.read_numbers("BH")
        image_bytes, hole_at, how = cursor.read_numbers("HHB") if flags & _HAS_IMAGE else (0, 0, 0)
        if major < 15:
            how = how & _HAS_HOLE | (_PGLZ if how & _PGLZ_OF_14 else 0)
        if how & _HAS_HOLE and how & (_PGLZ | _LZ4 | _ZSTD):
            cursor.read_bytes(2)
        if not flags & _SAME_FILE:
            _, database, node = cursor.read_numbers("III")
            file = (database, node)
        (number,) = cursor.read_numbers("I")
        heads.append((file, flags & _FORK, number, image_bytes, hole_at, how, data_bytes))
        payload += image_bytes + data_bytes
    blocks = []
    for file, fork, number, image_bytes, hole_at, how, data_bytes in heads:
        page = _restore_page_image(cursor.read_bytes(image_bytes), hole_at, how) if image_bytes else None
        blocks.append(WalBlock(file, fork, number, page, cursor.read_bytes(data_bytes)))
    return WalRecord(xid, manager, info, tuple(blocks), raw[cursor.at :])


def _restore_page_image(image: bytes, hole_at: int, how: int) -> bytes:
    """Undo `wal_compression`, and put back the page's free space."""
    if how & _PGLZ:
        image = _decompress_pglz(image)
    elif how & _ZSTD:
        # Imported here: the operator's Python may be built without it.
        from compression import zstd

        image = zstd.decompress(image)
    elif how & _LZ4:
        # PostgreSQL's packages depend on this library.
        page = ctypes.create_string_buffer(PAGE)
        length = ctypes.CDLL("liblz4.so.1").LZ4_decompress_safe(image, page, len(image), PAGE)
        image = page.raw[:length]
    return image[:hole_at] + bytes(PAGE - len(image)) + image[hole_at:]


def _decompress_pglz(packed: bytes) -> bytes:
    """Decompress PostgreSQL's own format.  Each bit of a control byte says: a byte, or a match."""
    made, cursor = bytearray(), _Cursor(packed, 0)
    while cursor.at < len(packed):
        (control,) = cursor.read_bytes(1)
        for bit in range(8):
            if not control >> bit & 1 or cursor.at >= len(packed):
                made += cursor.read_bytes(1)
                continue
            first, second = cursor.read_bytes(2)
            length, back = (first & 0x0F) + 3, (first & 0xF0) << 4 | second
            if first & 0x0F == 0x0F:
                length += cursor.read_bytes(1)[0]
            made += (made[-back:] * (length // back + 1))[:length]
    return bytes(made)


def parse_heap_rows(page: bytes) -> dict[int, bytes]:
    """Return the column data of each row version on a heap page, by its item number."""
    (lower,) = struct.unpack_from("=H", page, 12)
    found = {}
    for number, (item,) in enumerate(struct.iter_unpack("=I", page[24:lower]), 1):
        begin, length = item & 0x7FFF, item >> 17
        if item >> 15 & 3 == _NORMAL_ITEM:
            found[number] = page[begin + page[begin + 22] : begin + length]
    return found
