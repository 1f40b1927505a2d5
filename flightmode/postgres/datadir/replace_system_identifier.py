"""Gives a copy its own system identifier, so that nothing mistakes it for the cluster.

The method is that of pg_createsubscriber: change pg_control, then reset the WAL.
"""

import os
import struct
import time
from pathlib import Path
from typing import Final

from flightmode.errors import DataUnreadable
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system.run_program import run_as_postgres

_POLYNOMIAL: Final = 0x82F63B78
_WORD: Final = struct.Struct("=I")
_IDENTIFIER: Final = struct.Struct("=Q")
_LONGEST: Final = 512
"""PostgreSQL keeps its record within one sector (pg_control.h)."""


async def change_system_identifier(config: PostgresConfig) -> None:
    """Change the identifier of a cleanly stopped server.

    Raises DataUnreadable, PostgresCommandFailed.
    """
    path = config.data_dir / "global" / "pg_control"
    _overwrite_pg_control(path, _new_identifier())
    await run_as_postgres(config, (str(config.bin_dir / "pg_resetwal"), f"--pgdata={config.data_dir}"))


def _new_identifier() -> int:
    """Make an identifier from the time and the pid, as initdb does (xlog.c, BootStrapXLOG)."""
    now_us = time.time_ns() // 1000
    return (now_us // 1_000_000) << 32 | (now_us % 1_000_000) << 12 | os.getpid() & 0xFFF


def _overwrite_pg_control(path: Path, identifier: int) -> None:
    """Overwrite pg_control in place, as PostgreSQL does.  The record fits in one sector."""
    changed = replace_identifier(path.read_bytes(), identifier)
    with path.open("r+b") as file:
        file.write(changed)
        file.flush()
        os.fsync(file.fileno())


def replace_identifier(control: bytes, identifier: int) -> bytes:
    """Return the content of pg_control with a new system identifier, which is its first field.

    The last field is a checksum.  Its offset depends on the version, so it is found by searching
    for a matching checksum.  Raises DataUnreadable.
    """
    sums = prefix_checksums(control[:_LONGEST])
    ends = (at for at in range(8, _LONGEST, 4) if _WORD.unpack_from(control, at)[0] == sums[at])
    end = next(ends, None)
    if end is None:
        raise DataUnreadable("pg_control has no valid checksum")
    changed = _IDENTIFIER.pack(identifier) + control[_IDENTIFIER.size : end]
    return changed + _WORD.pack(prefix_checksums(changed)[end]) + control[end + _WORD.size :]


def prefix_checksums(data: bytes) -> list[int]:
    """Return the CRC-32C of each prefix of the data, starting with the empty prefix."""
    register, found = 0xFFFFFFFF, [0]
    for byte in data:
        register ^= byte
        for _ in range(8):
            register = register >> 1 ^ (_POLYNOMIAL if register & 1 else 0)
        found.append(register ^ 0xFFFFFFFF)
    return found
