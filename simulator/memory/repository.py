"""An in-memory implementation of `port.Archive`, for tests.

One `MemoryRepository` is the storage, and each node reaches it through a `MemoryArchive`.
"""

import asyncio
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from flightmode.errors import (
    ArchiveError,
    ArchiveTaken,
    ArchiveUnreachable,
    BackupCutShort,
    MomentUnreachable,
)
from flightmode.model.archive import Backup, BackupKind, Contents, Moment, Trial
from flightmode.model.lsn import NOWHERE, Lsn
from flightmode.model.timeline import History, parse

HISTORY: Final = ".history"
_STORED: Final = re.compile(r"[0-9A-F]{24}|[0-9A-F]{8}\.history")


@dataclass(frozen=True, slots=True)
class _Copy:
    """A backup, and the files that it restores."""

    backup: Backup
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
    copies: list[_Copy] = field(default_factory=list)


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

    async def try_out(self) -> Trial:
        self._reach()
        return Trial(deletes=True, keeps_versions=None)

    async def prepare(self) -> None:
        self.prepared = False
        shared = self._reach()
        if shared.owner not in (None, self._system):
            raise ArchiveTaken("another cluster with the same name has its backups there")
        shared.owner = self._system
        self.prepared = True

    async def contents(self) -> Contents:
        shared = self._reach()
        return Contents(shared.owner, tuple(each.backup for each in shared.copies))

    async def segments(self, folder: str = "") -> dict[str, float]:
        stored = self._reach().stored
        return {name: came for name, (_, came) in stored.items() if name.startswith(folder)}

    async def history(self) -> History:
        stored = self._reach().stored
        newest = max((name for name in stored if name.endswith(HISTORY)), default=None)
        if newest is None:
            return History(1)
        return parse(int(newest[:8], 16), stored[newest][0].decode())

    async def push(self, path: Path) -> None:
        shared, content = self._reach(), await asyncio.to_thread(path.read_bytes)
        if shared.owner != self._system or not _STORED.fullmatch(path.name):
            raise ArchiveError(f"there is no room for {path.name}")
        before = shared.stored.setdefault(path.name, (content, self._wall_s()))
        if before[0] != content:
            raise ArchiveError(f"{path.name} is already stored with different content")

    async def fetch(self, name: str, into: Path) -> None:
        stored = self._reach().stored
        if name not in stored:
            raise ArchiveError(f"{name} is not stored")
        await asyncio.to_thread(into.write_bytes, stored[name][0])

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
        # The first backup is always a full one.
        kind = kind if shared.copies else BackupKind.FULL
        label = f"{len(shared.copies)}-{now_s:.3f}"
        backup = Backup(label, kind, now_s, now_s, at, at, size, size, damaged=shared.damaged)
        shared.copies.append(_Copy(backup, files))

    async def expire(self, keep_full: int) -> None:
        copies = self._reach().copies
        full = [at for at, each in enumerate(copies) if each.backup.kind is BackupKind.FULL]
        if len(full) > keep_full:
            del copies[: full[-keep_full]]

    async def size(self) -> int:
        shared = self._reach()
        backups = sum(each.backup.stored_bytes for each in shared.copies)
        return backups + sum(len(content) for content, _ in shared.stored.values())

    async def restore(self, into: Path, moment: Moment, backup: str | None = None) -> None:
        fits = [
            each
            for each in self._reach().copies
            if (moment.wall_s is None or each.backup.ended_wall_s < moment.wall_s)
            and backup in (None, each.backup.label)
        ]
        if not fits:
            raise MomentUnreachable("the first backup ended after that moment")
        for name, content in fits[-1].files.items():
            (into / name).parent.mkdir(parents=True, exist_ok=True)
            (into / name).write_bytes(content)
