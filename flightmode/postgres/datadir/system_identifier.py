"""A system identifier of its own for a copy, so that nothing takes it for the cluster.

As pg_createsubscriber gives one: a new number in pg_control, and new WAL that bears it.
"""

import os
import struct
import time
from pathlib import Path
from typing import Final

from flightmode.errors import DataUnreadable
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system.run import run

_POLYNOMIAL: Final = 0x82F63B78
_WORD: Final = struct.Struct("=I")
_IDENTIFIER: Final = struct.Struct("=Q")
_LONGEST: Final = 512
"""PostgreSQL keeps its record within one sector (pg_control.h)."""


async def change_identity(config: PostgresConfig) -> None:
    """Of a server that was stopped cleanly.  Raises DataUnreadable, PostgresCommandFailed."""
    path = config.data_dir / "global" / "pg_control"
    _rewrite(path, _new_identifier())
    await run(config, (str(config.bin_dir / "pg_resetwal"), f"--pgdata={config.data_dir}"))


def _new_identifier() -> int:
    """Made as initdb does: the time, and the number of this process (xlog.c, BootStrapXLOG)."""
    now_us = time.time_ns() // 1000
    return (now_us // 1_000_000) << 32 | (now_us % 1_000_000) << 12 | os.getpid() & 0xFFF


def _rewrite(path: Path, identifier: int) -> None:
    """In place, as PostgreSQL itself does: the record lies in one sector."""
    changed = with_identifier(path.read_bytes(), identifier)
    with path.open("r+b") as file:
        file.write(changed)
        file.flush()
        os.fsync(file.fileno())


def with_identifier(control: bytes, identifier: int) -> bytes:
    """The content of pg_control with another system identifier, which is its first field.

    Its last field is the checksum of all before it: where that stands depends on the version, and
    is found by it.  Raises DataUnreadable.
    """
    sums = checksums(control[:_LONGEST])
    ends = (at for at in range(8, _LONGEST, 4) if _WORD.unpack_from(control, at)[0] == sums[at])
    end = next(ends, None)
    if end is None:
        raise DataUnreadable("pg_control has no valid checksum")
    changed = _IDENTIFIER.pack(identifier) + control[_IDENTIFIER.size : end]
    return changed + _WORD.pack(checksums(changed)[end]) + control[end + _WORD.size :]


def checksums(data: bytes) -> list[int]:
    """CRC-32C of each beginning of the data, the empty one first."""
    register, found = 0xFFFFFFFF, [0]
    for byte in data:
        register ^= byte
        for _ in range(8):
            register = register >> 1 ^ (_POLYNOMIAL if register & 1 else 0)
        found.append(register ^ 0xFFFFFFFF)
    return found
