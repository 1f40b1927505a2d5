"""A repository and a recovering server in memory, for tests of what a restore proves.

A segment is a list of records.  The server treats them as PostgreSQL does: a missing file or a
damaged record is the end of the WAL.
"""

import json
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

from flightmode.backups.port import BackupArchive
from flightmode.errors import ArchiveError, ArchiveRefused, PostgresError
from flightmode.model.backups.backup_archive import (
    BackupCatalog,
    BackupKind,
    BaseBackup,
    Lineage,
    LineageBranch,
    RecoveryOutcome,
    RecoveryTarget,
    RepositoryContents,
    StoredFile,
    WalCommit,
    WalSegment,
)
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.steward.duty import DutyContext

SIZE = 1 << 20
DAMAGED, DROP = "damaged", "drop"
Record = float | str
"""The time of a commit, `DAMAGED`, or `DROP` for the start of a DROP DATABASE."""


def name_of(number: int, timeline: int = 1) -> str:
    return WalSegment(timeline, number).file_name(SIZE)


def backup(number: int, ended_s: float, timeline: int = 1) -> BaseBackup:
    """Return a full backup that lies at the start of a segment."""
    at = Lsn(number * SIZE + 10)
    return BaseBackup(f"b{number}", BackupKind.FULL, ended_s - 1, ended_s, at, at, 1, 1, timeline)


@dataclass
class Storage:
    """The reading half of `BackupArchive`."""

    wal: dict[str, list[Record]]
    backups: tuple[BaseBackup, ...] = (backup(1, 5.0),)
    branches: tuple[LineageBranch, ...] = (LineageBranch(TimelineHistory(1)),)
    refusals: Counter[str] = field(default_factory=Counter)
    """How many of the next requests for a segment are refused."""
    unreadable: dict[str, ArchiveError] = field(default_factory=dict)
    """The errors of backups that can't be restored, by label."""
    restored: list[str] = field(default_factory=list)
    uploads: dict[str, float] = field(default_factory=dict)
    """When a segment was stored, by the storage's clock."""

    @property
    def archive(self) -> BackupArchive:
        return cast(BackupArchive, self)

    def catalog(self) -> BackupCatalog:
        lineage = Lineage(self.branches, max(each.history.timeline for each in self.branches))
        files = {x: StoredFile(self.uploads.get(x, 0.0), f"sum of {x}") for x in self.wal}
        return BackupCatalog(RepositoryContents("1", self.backups, SIZE), files, lineage, lineage)

    async def read_contents(self) -> RepositoryContents:
        return self.catalog().contents

    async def read_lineage(self) -> Lineage:
        return self.catalog().lineage

    async def list_segments(self, folder: str = "") -> dict[str, StoredFile]:
        return {name: at for name, at in self.catalog().files.items() if name.startswith(folder)}

    async def fetch_segment(self, name: str, into: Path, checksum: str | None = None) -> None:
        assert checksum == f"sum of {name}", "a segment must be checked against its checksum"
        if self.refusals[name] > 0:
            self.refusals[name] -= 1
            raise ArchiveRefused("access denied")
        _write(into, self.wal[name])

    async def restore(self, into: Path, label: str, *, over: bool = False) -> None:
        self.restored.append(f"{label} over" if over else label)
        if label in self.unreadable:
            raise self.unreadable[label]
        _write(into, next(each.start // SIZE for each in self.backups if each.label == label))


def _write(path: Path, content: object) -> None:
    path.write_text(json.dumps(content))


def _records(segment: Path) -> list[tuple[Lsn, Record]]:
    begin = WalSegment.parse(segment.name, SIZE).start_lsn(SIZE)
    found = enumerate(json.loads(segment.read_text()), 1)
    return [(Lsn(begin + 100 * at), record) for at, record in found]


@dataclass
class Server:
    """Implements the `Copy` of a restore, and the `Scratch` of a rehearsal."""

    spool: Path
    replayed: list[float] = field(default_factory=list)
    """The commits of the last recovery."""
    damaged: bool = False
    did: list[str] = field(default_factory=list)

    @property
    def data_dir(self) -> Path:
        return self.spool / "data"

    async def reset_directories(self) -> None:
        self.did.append("emptied")

    def check_free_space(self, needed: int) -> None:
        self.did.append("room")

    async def replay(
        self, target: RecoveryTarget, serve: Callable[[str], Awaitable[Path | str | None]]
    ) -> RecoveryOutcome:
        self.did.append("recovered")
        self.replayed, dropped, number = [], tuple[str, ...](), int(self.data_dir.read_text())
        while (segment := await _any_timeline(serve, number, target.timeline)) is not None:
            for lsn, record in _records(segment):
                if record == DAMAGED:
                    return self._ran_out(target, lsn, dropped)
                late = isinstance(record, float) and record > (target.wall_s or record)
                if late or (target.before is not None and lsn >= target.before):
                    return RecoveryOutcome(lsn, max(self.replayed, default=None), dropped)
                dropped = ("shop",) if record == DROP else ()
                self.replayed += [record] if isinstance(record, float) else []
            number += 1
        return self._ran_out(target, Lsn(number * SIZE), dropped)

    def _ran_out(self, target: RecoveryTarget, at: Lsn, dropped: tuple[str, ...]) -> RecoveryOutcome:
        last_s = max(self.replayed, default=None)
        if target != RecoveryTarget(target.timeline):
            return RecoveryOutcome(None, last_s)
        return RecoveryOutcome(at, last_s, dropped)

    async def read_commits(self, segment: Path) -> list[WalCommit]:
        return [WalCommit(lsn, at) for lsn, at in _records(segment) if isinstance(at, float)]

    async def run_with_disk_guard[T](self, work: Coroutine[Any, Any, T]) -> T:
        return await work

    async def verify_all_data(self) -> None:
        if self.damaged:
            raise PostgresError("an index is damaged")
        self.did.append("sound")

    async def remove(self) -> None:
        self.did.append("removed")


async def _any_timeline(serve: Callable[[str], Awaitable[Path | str | None]], number: int, newest: int) -> Path | None:
    """PostgreSQL takes an older timeline's segment if the right one can't be had."""
    for timeline in range(newest, 0, -1):
        if isinstance(found := await serve(name_of(number, timeline)), Path):
            return found
    return None


@dataclass
class Reports:
    """The reports and requests in etcd, by their type."""

    known: dict[type, Any]

    async def read_report[T](self, kind: type[T], _: str) -> T | None:
        return self.known.get(kind)

    read_request = read_report

    async def publish(self, report: object) -> None:
        self.known[type(report)] = report

    def context(self, wall_s: float) -> DutyContext:
        return cast(DutyContext, SimpleNamespace(me="fra", wall_s=wall_s, reports=self))
