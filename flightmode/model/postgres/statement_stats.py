"""The statements on which the primary has spent the most time, from pg_stat_statements."""

from dataclasses import dataclass
from typing import Final

PATH: Final = "/statements"
"""GET answers `TopStatements` of that node's own server."""


@dataclass(frozen=True, slots=True)
class StatementStats:
    """All runs of one statement in one database."""

    database: str
    text: str
    calls: int
    total_s: float
    longest_s: float
    share: float
    """Its part of the time of all statements, from 0 to 1."""


@dataclass(frozen=True, slots=True)
class TopStatements:
    """The most costly statements first."""

    is_counted: bool = True
    """Whether the server has loaded pg_stat_statements."""
    slowest: tuple[StatementStats, ...] = ()
