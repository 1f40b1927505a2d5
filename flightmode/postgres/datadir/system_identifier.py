"""Reads the system identifier, and gives a copy its own, so that nothing mistakes it for the cluster.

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
from flightmode.process import durable_write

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
        durable_write.sync_file(file)


def read_system_identifier(data_dir: Path) -> str | None:
    """Return that of the data, also while the server is down.

    None if pg_control is missing or damaged: a node needs its backups most then.
    """
    try:
        control = (data_dir / "global" / "pg_control").read_bytes()
    except OSError:
        return None
    return None if _find_checksum(control) is None else str(_IDENTIFIER.unpack_from(control)[0])


def _find_checksum(control: bytes) -> int | None:
    """Return the offset of pg_control's last field, which depends on the version.  None: no checksum fits."""
    sums = prefix_checksums(control[:_LONGEST])
    offsets = range(_IDENTIFIER.size, min(len(control), _LONGEST) - _WORD.size + 1, _WORD.size)
    return next((at for at in offsets if _WORD.unpack_from(control, at)[0] == sums[at]), None)


def replace_identifier(control: bytes, identifier: int) -> bytes:
    """Return the content of pg_control with a new system identifier, which is its first field.

    Raises DataUnreadable.
    """
    if (end := _find_checksum(control)) is None:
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
