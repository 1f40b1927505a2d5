"""Writes a pg_control that has only a system identifier and a valid checksum."""

import struct
from pathlib import Path

from flightmode.postgres.datadir.system_identifier import prefix_checksums


def write_control_file(data_dir: Path, identifier: int) -> Path:
    body = struct.pack("=Q", identifier).ljust(288, b"\x01")
    path = data_dir / "global" / "pg_control"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes((body + struct.pack("=I", prefix_checksums(body)[-1])).ljust(8192, b"\0"))
    return path
