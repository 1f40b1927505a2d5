"""A data directory of PostgreSQL: its WAL records, segments, timelines and slot.

The data is a set of commits, kept as the bits of an integer.  Records don't point to their
predecessors, so a recovery replays another history's segment without complaint.
"""

import struct
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Final

from flightmode.model.backups.backup_archive import WalCommit, WalSegment, segment_in_history
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch, history_file_name, render_history_file

SIZE: Final = 1 << 20
STEP: Final = SIZE // 8
"""The length of each record."""
COMMIT, OTHER, SWITCH, DROP, DAMAGED = range(5)
"""The kinds of record.  DROP is the part of a DROP DATABASE that comes before its commit."""
_SLOT_LIMIT: Final = 20 * SIZE
"""`max_slot_wal_keep_size`"""
_RECORD: Final = struct.Struct("=QBId")

Record = tuple[int, int, int, float]
"""The LSN, kind, commit number and time.  A commit with the number 0 changes no data."""


@lru_cache(maxsize=1024)
def records(content: bytes) -> tuple[Record, ...]:
    """Decode a segment."""
    return tuple(_RECORD.iter_unpack(content))


def commits_in(content: bytes) -> list[WalCommit]:
    """Return what pg_waldump shows: the commits before the first damaged record."""
    found = []
    for lsn, kind, _, wall_s in records(content):
        if kind == DAMAGED:
            break
        if kind == COMMIT:
            found.append(WalCommit(Lsn(lsn), wall_s))
    return found


def with_damage(content: bytes, pick: int) -> bytes:
    """Return the segment with one damaged record.  It changes even a record that is damaged."""
    found = list(records(content))
    found[pick % len(found)] = (found[pick % len(found)][0], DAMAGED, 0, -1.0)
    return b"".join(_RECORD.pack(*each) for each in found)


@dataclass(slots=True)
class Data:
    """One server's data directory."""

    system: str
    history: TimelineHistory
    position: int
    commits: int = 0
    files: dict[str, bytes] = field(default_factory=dict)
    """pg_wal.  It also has unfinished segments, as the real one does."""
    redo: int = 0
    slot: int | None = None
    overrun_at: int = 0
    """The checkpoint that last gave up the slot, and with it all WAL before its segment."""
    xid: int = 1
    waits: bool = False
    """A commit waits for a standby that is gone."""
    damaged: bool = False
    """A page fails its checksum."""
    follower: Data | None = None
    """The standby that receives each record at once."""

    def name(self, number: int) -> str:
        """Return the file name of a segment of this history."""
        return segment_in_history(self.history, number, SIZE).file_name(SIZE)

    def write(self, kind: int, number: int = 0, wall_s: float = 0.0) -> None:
        """Append a record."""
        name = WalSegment(self.history.timeline, self.position // SIZE).file_name(SIZE)
        record = _RECORD.pack(self.position, kind, number, wall_s)
        self.files[name] = self.files.get(name, b"") + record
        self.position += SIZE - self.position % SIZE if kind == SWITCH else STEP
        if kind == COMMIT:
            self.commits |= 1 << number & ~1
            self.xid += 1
        if self.follower is not None:
            self.follower.write(kind, number, wall_s)

    def switch(self) -> None:
        """Finish the current segment, unless it is empty."""
        if self.position % SIZE:
            self.write(SWITCH)

    def checkpoint(self) -> None:
        """Write a checkpoint, and recycle old WAL here and on the standby."""
        redo = self.position
        self.write(OTHER)
        for each in (self, self.follower):
            if each is not None:
                each._recycle(redo)

    def _recycle(self, redo: int) -> None:
        if self.slot is not None and redo - self.slot > _SLOT_LIMIT:
            self.slot, self.overrun_at = None, redo
        self.redo, first = redo, min(redo, redo if self.slot is None else self.slot) // SIZE
        for name in [each for each in self.files if len(each) == 24]:
            if WalSegment.parse(name, SIZE).number < first:
                del self.files[name]

    def promote(self, timeline: int, last: bytes | None = None, reason: str = "switch") -> None:
        """Begin a timeline.  Its first segment starts with a copy of the `last` one."""
        number, parent = self.position // SIZE, self.history
        last = self.files.get(self.name(number), b"") if last is None else last
        switch = TimelineSwitch(parent.timeline, Lsn(self.position))
        self.history = TimelineHistory(timeline, (*parent.ancestors, switch))
        text = f"{render_history_file(parent)}{switch.timeline}\t{switch.end}\t{reason}\n"
        self.files[history_file_name(timeline)] = text.encode()
        self.files[self.name(number)] = last[: self.position % SIZE // STEP * _RECORD.size]
        self.follower, self.waits = None, False
        self.write(OTHER)

    def clone(self, *, with_wal: bool = False) -> Data:
        """Return a copy as pg_basebackup makes it.  pg_rewind also copies the older WAL."""
        current = self.name(self.position // SIZE)
        files = {
            name: content
            for name, content in self.files.items()
            if with_wal or name == current or name.endswith(".history")
        }
        new = replace(self, files=files, redo=self.position, slot=None, follower=None)
        return replace(new, waits=False, damaged=False)

    def catch_up(self, primary: Data) -> bool:
        """Stream what is missing.  Return False if the histories differ, or the WAL is gone."""
        numbers = range(self.position // SIZE, -(-primary.position // SIZE))
        names = [primary.name(each) for each in numbers]
        fits = primary.history.contains_position(self.history.timeline, Lsn(self.position))
        if not fits or not all(each in primary.files for each in names):
            return False
        names += [each for each in primary.files if each.endswith(".history")]
        self.files.update({each: primary.files[each] for each in names})
        self.history, self.position = primary.history, primary.position
        self.commits, self.xid = primary.commits, primary.xid
        self.follower, self.waits = None, False
        return True
