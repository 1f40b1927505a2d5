"""Committed transactions as the WAL shows them, and the IDs by which a user names them."""

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from flightmode.errors import RequestWrong
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory

_ID: Final = re.compile(r"([0-9]{1,9})-([0-9A-Fa-f]{1,16})")


@dataclass(frozen=True, slots=True)
class TransactionId:
    """The place of a commit record, written as `2-1A3F12C8`.  It is the same on every node."""

    timeline: int
    lsn: Lsn

    @classmethod
    def parse(cls, text: str) -> TransactionId:
        """The reverse of `str`.  Raises RequestWrong."""
        found = _ID.fullmatch(text.strip())
        if found is None:
            told = f"{text!r} is not the ID of a transaction: an ID looks like 1-1A3F12C8"
            raise RequestWrong(told, hint="flightmode changes")
        return cls(int(found[1]), Lsn(int(found[2], 16)))

    @classmethod
    def from_lsn(cls, history: TimelineHistory, lsn: Lsn) -> TransactionId:
        """Return the ID of the record that begins at `lsn` of this history."""
        ends = ((each, history.timeline_end_lsn(each)) for each in history.timelines)
        return cls(next(each for each, end in ends if end is None or lsn < end), lsn)

    def is_in_history(self, history: TimelineHistory, end: Lsn) -> bool:
        """Whether this place lies in the WAL of a history that has come as far as `end`."""
        return self.lsn < end and self.from_lsn(history, self.lsn) == self

    def __str__(self) -> str:
        return f"{self.timeline}-{self.lsn:X}"


class ObjectLoss(StrEnum):
    """What a transaction did to a whole object."""

    DROP_DATABASE = "DROP DATABASE"
    DROP_SCHEMA = "DROP SCHEMA"
    DROP_TABLE = "DROP TABLE"
    DROP_VIEW = "DROP VIEW"
    DROP_COLUMN = "DROP COLUMN"
    TRUNCATE = "TRUNCATE"
    REWRITE = "rewrite"
    UNKNOWN = "DROP, TRUNCATE or rewrite"
    """The WAL that names the object can't be read."""


@dataclass(frozen=True, slots=True)
class ObjectChange:
    """What one transaction did to one table, schema or database."""

    database: str
    name: str
    """A table's name includes its schema, and a column's name its table."""
    loss: ObjectLoss | None = None
    inserted: int = 0
    updated: int = 0
    deleted: int = 0

    @property
    def row_count(self) -> int:
        return self.inserted + self.updated + self.deleted


@dataclass(frozen=True, slots=True)
class TransactionSummary:
    """A committed transaction, with its subtransactions."""

    id: TransactionId
    wall_s: float
    changes: tuple[ObjectChange, ...]
    whole: bool = True
    """False: it may have begun before the oldest readable WAL, so the counts may be too low."""
