"""Makes a restored backup this node's standby, and keeps the old data directory (I10)."""

import shutil
from dataclasses import replace
from pathlib import Path

from flightmode.errors import StandbyIncomplete
from flightmode.postgres.datadir.relocate_tablespaces import move_restored_tablespaces, read_tablespace_dirs
from flightmode.postgres.datadir.swap_in_restored_dir import DataDirExchange
from flightmode.postgres.settings import SIGNAL, PostgresConfig
from flightmode.postgres.system import durable_file_operations, postmaster


def _locate_restored(config: PostgresConfig) -> Path:
    return config.data_dir.with_name(f"{config.data_dir.name}.rebuild") / "data"


def create_directory(config: PostgresConfig) -> PostgresConfig:
    """Return the configuration of an empty directory for the backup.  Raises StandbyIncomplete."""
    if (obstacle := durable_file_operations.find_rename_obstacle(config.data_dir)) is not None:
        raise StandbyIncomplete(f"{config.data_dir} {obstacle}")
    restored = _locate_restored(config)
    for each in (restored.parent, restored):
        durable_file_operations.create_empty_directory(config, each)
    return replace(config, data_dir=restored)


def turn_into_standby(config: PostgresConfig, restored: PostgresConfig) -> None:
    """Replace pgBackRest's recovery settings by this node's own settings.  Raises StandbyIncomplete."""
    if read_tablespace_dirs(config.data_dir).keys() - read_tablespace_dirs(restored.data_dir).keys():
        raise StandbyIncomplete("a tablespace is newer than the backup, and its replay would overwrite this node's")
    for own in config.data_dir.glob("*.conf"):
        durable_file_operations.write_durably(restored, restored.data_dir / own.name, own.read_text())
    durable_file_operations.remove(restored.data_dir / "recovery.signal")
    durable_file_operations.write_durably(restored, restored.data_dir / SIGNAL, "")


def swap_data_dir(config: PostgresConfig) -> Path:
    """Return the old data's new path.  Raises StandbyIncomplete if PostgreSQL runs."""
    restored = _locate_restored(config)
    move_restored_tablespaces(config, restored, config.data_dir)
    exchange = DataDirExchange(config.data_dir, restored)
    exchange.prepare()
    try:
        kept = None if postmaster.list_processes(config.data_dir) else exchange.swap_directories()
    finally:
        exchange.close()
    if kept is None:
        raise StandbyIncomplete("PostgreSQL was started during the rebuild")
    return kept


def remove_directory(config: PostgresConfig) -> None:
    """Delete what an unfinished rebuild has restored."""
    shutil.rmtree(_locate_restored(config).parent, ignore_errors=True)
