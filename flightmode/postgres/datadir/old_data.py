"""Judges, measures and deletes the data directory that a clone replaces."""

import shutil
from pathlib import Path

import structlog

from flightmode.errors import PostgresError
from flightmode.model.postgres.old_data import OldDataFate, OldDataJudge, build_ahead_suffix
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.datadir.offline_state import DataDirReader
from flightmode.postgres.datadir.relocate_tablespaces import read_tablespace_dirs
from flightmode.postgres.datadir.wal_end import read_local_copy
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations

_log = structlog.get_logger("postgres.copying")


async def find_old_data_fate(config: PostgresConfig, judge: OldDataJudge, leader_end: Lsn) -> tuple[OldDataFate, str]:
    """Read the stopped directory, and let `judge` decide.  Also return the suffix for its new name."""
    data = own = None
    try:
        if (data := await DataDirReader(config).read()) is not None:
            own, _ = await read_local_copy(config)
    except (PostgresError, OSError) as failure:
        _log.warning("could not read the old data", why=str(failure))
    fate = OldDataFate.KEPT if data is None else judge(data, own, leader_end)
    return fate, build_ahead_suffix(own.history.timeline) if own and fate is OldDataFate.AHEAD else ""


def _list_tablespaces(config: PostgresConfig) -> list[Path]:
    places = read_tablespace_dirs(config.data_dir).values()
    return [each for place in places for each in place.glob(f"PG_{config.pg_major}_*")]


def measure_old_data(config: PostgresConfig) -> int:
    """Return how many bytes `delete_old_data` frees on the disk of the data directory."""
    device = config.data_dir.stat().st_dev
    files = (each.lstat() for place in (config.data_dir, *_list_tablespaces(config)) for each in place.rglob("*"))
    return sum(each.st_blocks * 512 for each in files if each.st_dev == device and each.st_nlink == 1)


def delete_old_data(config: PostgresConfig, beside: Path) -> None:
    """Delete the data by way of the clone's empty directory, so that no half of it can ever start."""
    tablespaces = _list_tablespaces(config)
    durable_file_operations.cancel_data_dir_swap(config.data_dir)
    config.data_dir.rename(beside)
    durable_file_operations.sync_directory(beside.parent)
    for place in tablespaces:
        shutil.rmtree(place)
    durable_file_operations.create_empty_directory(config, beside)
    _log.warning("deleted the outdated data to make room for a new copy", path=str(config.data_dir))
