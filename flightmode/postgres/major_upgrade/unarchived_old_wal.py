"""The old version's pg_wal after a major upgrade, until its last segments are archived."""

import os
import shutil
from pathlib import Path
from typing import Final

from flightmode.model.backups.stanza import StanzaUpgrade
from flightmode.model.wal.lsn import WAL_PAGE_BYTES, Lsn
from flightmode.model.wal.timeline import TimelineHistory, history_file_name, parse_history_file
from flightmode.path_exists import path_exists
from flightmode.postgres.major_upgrade.workspace import UpgradeWorkspace, find_data_dir_major, old_wal_dir
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations

_PAGE_HEADER: Final = 24
_SEGMENT_HEADER: Final = 40


def last_record_end(upgrade: StanzaUpgrade) -> Lsn:
    """Return where the last record before the old version's shutdown checkpoint ends.  Pure."""
    if upgrade.end % upgrade.segment_bytes == _SEGMENT_HEADER:
        return Lsn(upgrade.end - _SEGMENT_HEADER)
    return Lsn(upgrade.end - _PAGE_HEADER if upgrade.end % WAL_PAGE_BYTES == _PAGE_HEADER else upgrade.end)


class OldWal:
    """The directory that `Directories.finish` leaves.  Its methods block, and raise OSError."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self.path = old_wal_dir(config.data_dir)

    def is_upgrade_uncommitted(self) -> bool:
        """Whether the data is upgraded, but nothing on this node shows the swap in etcd yet."""
        beside = UpgradeWorkspace(self._config).beside
        old, own = find_data_dir_major(beside), find_data_dir_major(self._config.data_dir)
        return old is not None and old < (own or 0) and path_exists(beside / "pg_wal")

    def read_history(self, timeline: int) -> TimelineHistory:
        if timeline == 1:
            return TimelineHistory(1)
        return parse_history_file(timeline, (self.path / history_file_name(timeline)).read_text())

    def copy_truncated_segment(self, name: str, keep_bytes: int) -> Path:
        """Return a copy of the last segment, with zeros after the first `keep_bytes`.

        The nodes differ there: pg_upgrade has written more, and a recycled file has older WAL.
        """
        room = self.path / "cut"
        durable_file_operations.create_empty_directory(self._config, room)
        copy = room / name
        durable_file_operations.copy(self.path / name, copy)
        size = copy.stat().st_size
        os.truncate(copy, keep_bytes)
        os.truncate(copy, size)
        durable_file_operations.chown_to_postgres(self._config, copy)
        return copy

    def remove(self) -> None:
        """Delete it.  After an interruption, the rest is found again."""
        if path_exists(self.path):
            shutil.rmtree(self.path)
