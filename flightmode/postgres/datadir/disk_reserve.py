"""The reserve file beside the data directory, and the settings that stop clients from writing."""

import os
import re
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.first_aid.disk_reserve import ReserveState
from flightmode.path_exists import path_exists
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations

_STOPPED: Final = """# The disk is full.  Flightmode empties this file when there is space again.
# reserve: {}
default_transaction_read_only = on
log_min_messages = log
"""
"""A client that retries in a loop would otherwise fill the reserve with its errors in the log."""
_STOPPED_WITH: Final = re.compile(r"^# reserve: (\d+)$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class DataDisk:
    """The file system of the data directory."""

    state: ReserveState
    free_bytes: int
    total_bytes: int


def reserve_path(data_dir: Path) -> Path:
    return data_dir.with_name(f"{data_dir.name}.reserve")


def measure_data_disk(config: PostgresConfig) -> DataDisk:
    """Raises OSError, and blocks while the disk hangs."""
    usage = shutil.disk_usage(config.data_dir if path_exists(config.data_dir) else config.data_dir.parent)
    try:
        reserve_bytes = reserve_path(config.data_dir).lstat().st_size
    except FileNotFoundError:
        reserve_bytes = 0
    return DataDisk(ReserveState(reserve_bytes, read_write_stop(config)), usage.free, usage.total)


def resize_reserve(data_dir: Path, size_bytes: int) -> None:
    """Raises OSError.  The content doesn't matter, so nothing is flushed."""
    if path_exists(data_dir) and data_dir.stat().st_dev != data_dir.parent.stat().st_dev:
        # The file would be on another disk.
        return
    handle = os.open(reserve_path(data_dir), os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    try:
        if size_bytes > os.fstat(handle).st_size:
            os.posix_fallocate(handle, 0, size_bytes)
        else:
            os.ftruncate(handle, size_bytes)
    finally:
        os.close(handle)


def read_write_stop(config: PostgresConfig) -> int | None:
    """Return `ReserveState.stopped_with_bytes`.  Raises OSError."""
    try:
        match = _STOPPED_WITH.search(config.full_disk_conf.read_text(errors="replace"))
    except FileNotFoundError:
        return None
    return None if match is None else int(match[1])


def save_write_stop(config: PostgresConfig, stopped_with_bytes: int | None) -> None:
    """Write the settings, which take effect at the next reload or start.  Raises OSError."""
    text = "" if stopped_with_bytes is None else _STOPPED.format(stopped_with_bytes)
    if not path_exists(config.socket_dir):
        # After a boot with a full disk, nothing has tried to start PostgreSQL yet.
        config.socket_dir.mkdir(mode=0o700, exist_ok=True)
        durable_file_operations.chown_to_postgres(config, config.socket_dir)
    durable_file_operations.write_for_postgres(config, config.full_disk_conf, text)
