"""An in-memory implementation of `port.Archive`, for tests and the simulator.

One `MemoryRepository` is the storage, and each node reaches it through a `MemoryArchive`.
"""

import hashlib
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from pathlib import Path
from typing import Final

from flightmode.errors import ArchiveError, ArchiveTaken, ArchiveUnreachable, BackupCutShort, StoredFileDiffers
from flightmode.model.backups.backup_archive import (
    BackupKind,
    BaseBackup,
    Lineage,
    RepositoryContents,
    StorageTrial,
    StoredFile,
    WalSegment,
)
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import history_file_name

HISTORY: Final = ".history"
_STORED: Final = re.compile(r"[0-9A-F]{24}|[0-9A-F]{8}\.history")


@dataclass(frozen=True, slots=True)
class _Copy:
    """A backup, and the files that it restores."""

    backup: BaseBackup
    files: dict[str, bytes]


@dataclass(slots=True)
class MemoryRepository:
    """The storage that all nodes share."""

    owner: str | None = None
    """The system identifier of the cluster that it belongs to."""
    answers: bool = True
    """False simulates an outage of the storage."""
    cut_short: int = 0
    """How many of the next backups are interrupted."""
    damaged: bool = False
    """True: the database has a damaged page, and each new backup is flagged."""
    spreads_s: list[float | None] = field(default_factory=list)
    """The `spread_s` of each backup that was started."""
    stored: dict[str, tuple[bytes, float]] = field(default_factory=dict)
    lineages: dict[int, Lineage] = field(default_factory=dict)
    segment_bytes: int = 4 << 20
    copies: list[_Copy] = field(default_factory=list)
    corrupt: dict[str, bytes] = field(default_factory=dict)
    """What a damaged segment reads as.  Its listing still shows the original's checksum."""
    unreadable: set[str] = field(default_factory=set)
    """The labels of the backups that have a damaged or missing file."""
    made: int = 0
    """How many backups were ever completed."""

    def add(self, backup: BaseBackup, files: dict[str, bytes]) -> BaseBackup:
        """Store a finished backup under a new label.  The first one is always a full one."""
        kind = backup.kind if self.copies else BackupKind.FULL
        label = f"{self.made}-{backup.began_wall_s:.3f}"
        if kind is BackupKind.INCREMENTAL:
            label = f"{self.copies[-1].backup.full_backup_label}_{label}"
        self.made += 1
        self.copies.append(_Copy(replace(backup, label=label, kind=kind), files))
        return self.copies[-1].backup

    def expire(self, labels: Sequence[str]) -> None:
        """Remove these full backups, and then the WAL before the oldest backup that is left.

        pgBackRest compares file names.  So all files of a lower timeline go, whatever their LSN.
        """
        for label in labels:
            left = [each for each in self.copies if each.backup.full_backup_label != label]
            if self.copies and not left:
                raise ArchiveError(f"{label} can't expire until there is another full backup")
            self.copies = left
        for oldest in (each.backup for each in self.copies[:1]):
            size = self.segment_bytes
            first = WalSegment(oldest.timeline, oldest.start // size).file_name(size)
            for name in list(self.stored):
                if name[:8] < first[:8] if name.endswith(HISTORY) else name < first:
                    del self.stored[name]

    def can_restore(self, backup: BaseBackup) -> bool:
        """Whether the files of a backup, and of those that it builds on, can be read."""
        chain = [each.backup.label for each in self.copies if each.backup.full_backup_label == backup.full_backup_label]
        return self.unreadable.isdisjoint(chain[: chain.index(backup.label) + 1])


class MemoryArchive:
    """One node's client of a `MemoryRepository`."""

    def __init__(
        self,
        repository: MemoryRepository,
        system_identifier: str,
        data_dir: Path,
        wall_s: Callable[[], float],
        position: Callable[[], Lsn] = lambda: NOWHERE,
    ) -> None:
        """`position`: how far the server has written WAL."""
        self._shared = repository
        self._system = system_identifier
        self._data_dir = data_dir
        self._wall_s = wall_s
        self._position = position
        self.prepared = False

    def _reach(self) -> MemoryRepository:
        if not self._shared.answers:
            raise ArchiveUnreachable("the backup storage does not answer")
        return self._shared

    async def check_read_write(self) -> StorageTrial:
        self._reach()
        return StorageTrial(deletes=True)

    async def prepare(self) -> None:
        self.prepared = False
        shared = self._reach()
        if shared.owner not in (None, self._system):
            raise ArchiveTaken("another cluster with the same name has its backups there")
        shared.owner = self._system
        self.prepared = True

    async def read_contents(self) -> RepositoryContents:
        shared = self._reach()
        backups = tuple(each.backup for each in shared.copies)
        return RepositoryContents(shared.owner, backups, shared.segment_bytes)

    async def list_segments(self, folder: str = "") -> dict[str, StoredFile]:
        return {
            name: StoredFile(came_s, None if name.endswith(HISTORY) else _checksum(content))
            for name, (content, came_s) in self._reach().stored.items()
            if name.startswith(folder)
        }

    async def read_timeline_history(self, timeline: int) -> str:
        found = self._reach().stored.get(history_file_name(timeline))
        if found is None:
            raise ArchiveError(f"{history_file_name(timeline)} is not stored")
        return found[0].decode()

    async def read_lineage(self) -> Lineage | None:
        records = self._reach().lineages
        return records[max(records)] if records else None

    async def store_lineage(self, lineage: Lineage) -> None:
        self._reach().lineages[lineage.live_branch.history.timeline] = lineage

    async def push_segment(self, path: Path) -> None:
        shared, content = self._reach(), _read(path)
        if shared.owner != self._system or not _STORED.fullmatch(path.name):
            raise ArchiveError(f"there is no room for {path.name}")
        if path.name not in shared.stored or path.name.endswith(HISTORY):
            shared.stored.pop(path.name, None)
            shared.corrupt.pop(path.name, None)
        before = shared.stored.setdefault(path.name, (content, self._wall_s()))
        if before[0] != content:
            raise StoredFileDiffers(f"{path.name} is already stored with different content")

    async def fetch_segment(self, name: str, into: Path, checksum: str | None = None) -> None:
        shared = self._reach()
        if name not in shared.stored:
            raise ArchiveError(f"{name} is not stored")
        content = shared.corrupt.get(name, shared.stored[name][0])
        if checksum not in (None, _checksum(content)):
            raise ArchiveError(f"the stored segment {name} does not match its checksum")
        _write(into, content)

    async def back_up(self, kind: BackupKind, spread_s: float | None = None) -> None:
        shared, now_s = self._reach(), self._wall_s()
        shared.spreads_s.append(spread_s)
        if shared.cut_short:
            shared.cut_short -= 1
            raise BackupCutShort("the server closed the connection")
        files = {
            str(path.relative_to(self._data_dir)): path.read_bytes()
            for path in self._data_dir.rglob("*")
            if path.is_file()
        }
        at = self._position()
        size = sum(map(len, files.values()))
        shared.add(BaseBackup("", kind, now_s, now_s, at, at, size, size, 1, shared.damaged), files)

    async def expire_backups(self, labels: Sequence[str]) -> None:
        self._reach().expire(labels)

    async def total_bytes(self) -> int:
        shared = self._reach()
        backups = sum(each.backup.stored_bytes for each in shared.copies)
        return backups + sum(len(content) for content, _ in shared.stored.values())

    async def restore(self, into: Path, backup: str, *, over: bool = False) -> None:
        shared = self._reach()
        found = next((each for each in shared.copies if each.backup.label == backup), None)
        if found is None:
            raise ArchiveError(f"there is no backup {backup}")
        if not shared.can_restore(found.backup):
            raise ArchiveError(f"a file of the backup {backup} can't be read")
        for name, content in found.files.items():
            (into / name).parent.mkdir(parents=True, exist_ok=True)
            _write(into / name, content)


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        raise ArchiveError(f"there is no file {path.name}") from None


def _write(path: Path, content: bytes) -> None:
    """Write without a thread, which the simulator's loop does not have."""
    path.write_bytes(content)


@lru_cache(maxsize=512)
def _checksum(content: bytes) -> str:
    return hashlib.sha1(content, usedforsecurity=False).hexdigest()
