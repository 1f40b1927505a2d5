"""Reads the state of a data directory while PostgreSQL is stopped."""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.errors import DataUnreadable, PostgresError
from flightmode.errors.base import ErrorCase
from flightmode.model.postgres.postgres_state import DataDirectory
from flightmode.path_exists import path_exists
from flightmode.postgres.datadir import controldata
from flightmode.postgres.settings import CONF, SIGNAL, PostgresConfig
from flightmode.postgres.system import build_program_argv
from flightmode.postgres.system.durable_file_operations import is_empty, unfinished_marker_path, write_durably
from flightmode.postgres.system.nonblocking_reads import NonblockingReader
from flightmode.postgres.system.run_program import run_as_postgres

_CONTROL_BYTES: Final = 8192
"""The size of pg_control in every version."""
_DAMAGE_WARNINGS: Final = ("CRC checksum does not match", "does not match the version understood")
"""From PostgreSQL 19 on, pg_controldata doesn't check the sum of a file whose version number is wrong."""
_DAMAGE_MARK: Final = "flightmode.damaged"
"""A file that says why this directory must be replaced, although PostgreSQL would start on it."""


@dataclass(frozen=True, slots=True)
class _Fingerprint:
    """A fingerprint that shows whether the directory has changed since the last read."""

    control: tuple[int, int, int]
    """Device, inode and mtime (ns) of pg_control.
    The directory may be swapped for an older one."""
    major: int
    signal: bool
    unfinished: str | None


class DataDirReader:
    """Reads a stopped data directory.  Runs pg_controldata only if something has changed."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._disk = NonblockingReader()
        self._last: tuple[_Fingerprint, DataDirectory] | None = None

    async def read(self) -> DataDirectory | None:
        """Return the directory's state, or None if it is empty or missing.

        Raises DataUnreadable.
        """
        found = await self._disk.read("the data directory", self._compute_fingerprint)
        if found is None:
            return None
        if self._last is not None and self._last[0] == found:
            return self._last[1]
        argv = build_program_argv.controldata_argv(self._config)
        try:
            # Since PostgreSQL 17, the warning about the checksum goes to standard error.
            text = await run_as_postgres(self._config, argv, with_stderr=True)
        except PostgresError as error:
            raise DataUnreadable(str(error)) from None
        # The file of another major version has another layout, and so never the right checksum.
        if found.major == self._config.pg_major and any(warning in text for warning in _DAMAGE_WARNINGS):
            raise DataUnreadable("global/pg_control is damaged", case=ErrorCase.DAMAGED)
        data = controldata.parse(text, pg_major=found.major, standby_signal=found.signal, unfinished=found.unfinished)
        self._last = (found, data)
        return data

    async def is_shut_down(self) -> bool:
        """Whether the shutdown checkpoint is written.  Works while the server is still running."""
        try:
            data = await self.read()
        except DataUnreadable:
            return False
        return data is not None and data.is_cleanly_shut_down

    def _compute_fingerprint(self) -> _Fingerprint | None:
        data_dir = self._config.data_dir
        if is_empty(data_dir):
            return None
        if path_exists(mark := data_dir / _DAMAGE_MARK):
            raise DataUnreadable(f"{mark.read_text(errors='replace')} (see {mark})", case=ErrorCase.DAMAGED)
        try:
            control = os.stat(data_dir / "global" / "pg_control")
        except FileNotFoundError:
            if path_exists(data_dir / CONF):
                raise DataUnreadable("global/pg_control is missing", case=ErrorCase.DAMAGED) from None
            raise DataUnreadable(f"{data_dir} is not empty and holds no PostgreSQL data") from None
        if control.st_size < _CONTROL_BYTES:
            raise DataUnreadable("global/pg_control is too short", case=ErrorCase.DAMAGED)
        marker = unfinished_marker_path(data_dir)
        begun = (marker.read_text(errors="replace").strip("\0 \n") or "rewind") if path_exists(marker) else None
        identity = (control.st_dev, control.st_ino, control.st_mtime_ns)
        return _Fingerprint(identity, read_major_version(data_dir), path_exists(data_dir / SIGNAL), begun)


def mark_standby_damaged(config: PostgresConfig, why: str) -> None:
    """Make a stopped standby's data unreadable for this and later agents.  Clones would inherit a primary's mark."""
    if path_exists(config.data_dir / SIGNAL):
        write_durably(config, config.data_dir / _DAMAGE_MARK, why)


def read_major_version(data_dir: Path) -> int:
    """The major version that a data directory belongs to.  Raises DataUnreadable."""
    try:
        return int((data_dir / "PG_VERSION").read_text().strip().partition(".")[0])
    except FileNotFoundError, ValueError:
        raise DataUnreadable(f"{data_dir}/PG_VERSION cannot be read", case=ErrorCase.DAMAGED) from None
