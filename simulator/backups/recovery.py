"""PostgreSQL's recovery of a restored backup (xlogrecovery.c), with the traps of the real one.

It asks for the newest timeline first, and falls back to older ones.  It takes a missing file or a
damaged record for the end of the WAL.  It stops at the first commit after the target time.  It then
takes the first timeline without a .history file, and names the target timeline as its parent.
"""

import json
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from flightmode.errors import MomentUnreachable, PostgresCommandFailed, PostgresError
from flightmode.model.backups.backup_archive import RecoveryOutcome, RecoveryTarget, WalCommit, WalSegment
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, history_file_name, parse_history_file
from simulator.backups import wal
from simulator.backups.files import directory
from simulator.backups.wal import SIZE, STEP, Data

Serve = Callable[[str], Awaitable[Path | str | None]]

LABEL: Final = "backup_label"


@dataclass(slots=True)
class Image:
    """The files of a backup, and how far a recovery has changed them."""

    system: str
    commits: int
    timeline: int
    redo: int
    """Where a recovery begins."""
    least: int
    """A recovery that ends before this LSN leaves inconsistent data."""
    damaged: bool

    def files(self) -> dict[str, bytes]:
        values = (self.system, hex(self.commits), self.timeline, self.redo, self.least)
        return {LABEL: json.dumps([*values, self.damaged]).encode()}

    @classmethod
    def read(cls, files: dict[str, bytes]) -> Image:
        system, commits, *others = json.loads(files[LABEL])
        return cls(system, int(commits, 16), *others)


@dataclass(slots=True)
class _Redo:
    """The progress of one recovery."""

    position: int
    previous: int = 0
    """Where the last replayed record begins."""
    timeline: int = 0
    """The timeline of the last file."""
    last: bytes = b""
    last_commit_wall_s: float | None = None
    at_target: bool = False


class Copy:
    """A directory for restored data, and its server.  It stands in for `Scratch`."""

    def __init__(self) -> None:
        self._restored: dict[str, bytes] = {}
        self._fetched: dict[str, bytes] = {}
        self._pg_wal: dict[str, bytes] = {}
        self.data_dir, self.spool = directory(self._restored), directory(self._fetched)
        self._image: Image | None = None
        self.data: Data | None = None
        """The data of the server, once it runs."""
        self.half_dropped = False
        self.met_damaged_record = False
        self.has_stopped_at_target = False

    async def reset_directories(self) -> None:
        for each in (self._restored, self._fetched, self._pg_wal):
            each.clear()
        self._image, self.data, self.half_dropped = None, None, False

    remove = reset_directories

    def check_free_space(self, needed: int) -> None:
        """The disk is never full."""

    async def run_with_disk_guard[T](self, work: Coroutine[Any, Any, T]) -> T:
        return await work

    async def read_commits(self, segment: Path) -> list[WalCommit]:
        return wal.commits_in(self._fetched.pop(segment.name))

    async def verify_all_data(self) -> None:
        assert self.data is not None
        if self.data.damaged:
            raise PostgresCommandFailed("pg_checksums: checksum verification failed")

    async def replay(self, target: RecoveryTarget, serve: Serve) -> RecoveryOutcome:
        assert self.data is None, "a server that was promoted can't recover again"
        image = self._image = self._image or Image.read(self._restored)
        history = await self._history(target.timeline, serve)
        if _timeline_at(history, image.least - 1) != image.timeline:
            raise PostgresError(f"requested timeline {target.timeline} is not a child of ours")
        redo = _Redo(image.redo)
        while await self._next_file(redo, history, serve) and self._apply(redo, image, target):
            pass
        if redo.at_target and redo.position < image.least:
            raise MomentUnreachable("there is no backup from before that moment")
        if not redo.at_target and (redo.position < image.least or target != RecoveryTarget(target.timeline)):
            if redo.position > image.least:
                # Another recovery continues from a restartpoint, which may lie after each commit.
                image.redo, image.least = redo.previous, redo.position
                image.timeline = _timeline_at(history, image.least - 1)
            return RecoveryOutcome(None, redo.last_commit_wall_s)
        timeline = target.timeline + 1
        while await serve(history_file_name(timeline)) is not None:
            timeline += 1
        data = Data(image.system, history, redo.position, image.commits, dict(self._pg_wal))
        data.redo, data.slot, data.damaged = redo.position, redo.position, image.damaged
        data.promote(timeline, redo.last, "before then" if redo.at_target else "no target")
        self.data, self.has_stopped_at_target = data, redo.at_target
        dropped = ("shop",) if self.half_dropped else ()
        return RecoveryOutcome(Lsn(redo.position), redo.last_commit_wall_s, dropped)

    async def _history(self, timeline: int, serve: Serve) -> TimelineHistory:
        if timeline == 1:
            return TimelineHistory(1)
        text = await serve(history_file_name(timeline))
        if not isinstance(text, str):
            raise PostgresError(f"recovery target timeline {timeline} does not exist")
        self._pg_wal[history_file_name(timeline)] = text.encode()
        return parse_history_file(timeline, text)

    async def _next_file(self, redo: _Redo, history: TimelineHistory, serve: Serve) -> bool:
        """Get the segment of `redo.position`, from the archive or else from pg_wal."""
        number = redo.position // SIZE
        begins = (0, *(each.end // SIZE for each in history.ancestors))
        for timeline, begin in zip(history.timelines[::-1], begins[::-1], strict=True):
            if timeline < redo.timeline or number < begin:
                continue
            name = WalSegment(timeline, number).file_name(SIZE)
            found = await serve(name)
            if found is not None:
                assert not isinstance(found, str)
                self._pg_wal[name] = self._fetched.pop(found.name)
            if name in self._pg_wal:
                redo.timeline, redo.last = timeline, self._pg_wal[name]
                return True
        return False

    def _apply(self, redo: _Redo, image: Image, target: RecoveryTarget) -> bool:
        """Replay one segment.  Return whether the recovery needs the next one."""
        end = (redo.position // SIZE + 1) * SIZE
        for lsn, kind, number, wall_s in wal.records(redo.last):
            if lsn < redo.position:
                continue
            if kind == wal.DAMAGED:
                self.met_damaged_record = True
                return False
            is_late = kind == wal.COMMIT and target.wall_s is not None and wall_s > target.wall_s
            if is_late or (target.before is not None and lsn >= target.before):
                redo.at_target = True
                return False
            if kind == wal.COMMIT:
                image.commits |= 1 << number & ~1
                redo.last_commit_wall_s, self.half_dropped = wall_s, False
            elif kind == wal.DROP:
                self.half_dropped = True
            redo.previous = lsn
            redo.position = end if kind == wal.SWITCH else lsn + STEP
        return redo.position == end


def _timeline_at(history: TimelineHistory, lsn: int) -> int:
    """Return the timeline of an LSN, as tliOfPointInHistory does."""
    begins = (0, *(each.end for each in history.ancestors))
    return max(x for x, begin in zip(history.timelines, begins, strict=True) if begin <= lsn)
