"""Reads the file `backup_label`, which a restored backup and pg_rewind leave in a data directory."""

import re
from pathlib import Path
from typing import Final

from flightmode.model.wal.lsn import Lsn
from flightmode.path_exists import path_exists

_START: Final = re.compile(rb"^START WAL LOCATION: (\S+)", re.MULTILINE)


def read_label_start(label: Path) -> Lsn | None:
    """Return the position at which replay begins.  None if the file or its line is missing."""
    found = _START.search(label.read_bytes()) if path_exists(label) else None
    return None if found is None else Lsn.parse(found[1].decode())
