"""The setup that `test_read_samples.py` shares with other tests."""

import struct

from flightmode.model.wal.lsn import WAL_PAGE_BYTES

SIZE = 1 << 20
SWITCH = struct.pack("=IIQBBxx4s", 24, 0, 2 * SIZE + 10, 0x40, 0, b"crc!")


def build_page(at: int) -> bytes:
    return (struct.pack("=QQ", 1, at) + b"x" * 60 + SWITCH).ljust(WAL_PAGE_BYTES, b"\0")
