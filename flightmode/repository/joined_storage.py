"""A storage as a restore reads it, with the WAL that only the other storage has."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from flightmode.backup.join_storages import StorageJoin
from flightmode.model.backups.backup_archive import Lineage, StoredFile
from flightmode.model.backups.stored_files import ExtendedFiles
from flightmode.repository.port import BackupArchive


class JoinedStorage:
    """Implements `BackupArchive`.  All but the borrowed WAL and the lineage comes from `own`."""

    def __init__(self, own: BackupArchive, other: BackupArchive, join: StorageJoin) -> None:
        self._own, self._other, self._join = own, other, join

    def __getattr__(self, name: str) -> Any:
        return getattr(self._own, name)

    async def read_lineage(self) -> Lineage:
        return self._join.lineage

    async def list_segments(self, folder: str = "") -> Mapping[str, StoredFile]:
        borrowed = {name: file for name, file in self._join.borrowed.items() if name.startswith(folder)}
        return ExtendedFiles(await self._own.list_segments(folder), borrowed)

    async def fetch_segment(self, name: str, into: Path, checksum: str | None = None) -> None:
        await (self._other if name in self._join.borrowed else self._own).fetch_segment(name, into, checksum)
