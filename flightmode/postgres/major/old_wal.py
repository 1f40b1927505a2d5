"""The old version's pg_wal after a major upgrade, until its last segments are archived."""

import os
import shutil
from pathlib import Path
from typing import Final

from flightmode.model.lsn import Lsn
from flightmode.model.stanza import Upgraded
from flightmode.model.timeline import History, file_name, parse
from flightmode.postgres.major.workspace import Workspace, major_in, old_wal
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import files

_PAGE: Final = 8192
_PAGE_HEADER: Final = 24
_SEGMENT_HEADER: Final = 40


def end_of(upgrade: Upgraded) -> Lsn:
    """Return where the last record before the old version's shutdown checkpoint ends.  Pure."""
    if upgrade.end % upgrade.segment_bytes == _SEGMENT_HEADER:
        return Lsn(upgrade.end - _SEGMENT_HEADER)
    return Lsn(upgrade.end - _PAGE_HEADER if upgrade.end % _PAGE == _PAGE_HEADER else upgrade.end)


class OldWal:
    """The directory that `Directories.finish` leaves.  Its methods block, and raise OSError."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self.path = old_wal(config.data_dir)

    def is_undecided(self) -> bool:
        """Whether the data is upgraded, but nothing on this node shows the swap in etcd yet."""
        beside = Workspace(self._config).beside
        old, own = major_in(beside), major_in(self._config.data_dir)
        return old is not None and old < (own or 0) and (beside / "pg_wal").exists()

    def history(self, timeline: int) -> History:
        if timeline == 1:
            return History(1)
        return parse(timeline, (self.path / file_name(timeline)).read_text())

    def cut(self, name: str, keep_bytes: int) -> Path:
        """Return a copy of the last segment, with zeros after the first `keep_bytes`.

        The nodes differ there: pg_upgrade has written more, and a recycled file has older WAL.
        """
        room = self.path / "cut"
        files.fresh_directory(self._config, room)
        copy = room / name
        files.copy(self.path / name, copy)
        size = copy.stat().st_size
        os.truncate(copy, keep_bytes)
        os.truncate(copy, size)
        files.own(self._config, copy)
        return copy

    def remove(self) -> None:
        """Delete it.  After an interruption, the rest is found again."""
        if self.path.exists():
            shutil.rmtree(self.path)
