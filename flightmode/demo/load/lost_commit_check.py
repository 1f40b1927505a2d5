"""Checks for lost commits, by comparing what the clients were told with what the database has.

Each transaction writes one unique row: (client, sequence).  Four things can then be wrong: an
acknowledged row is missing, a row is there twice, a row is there that nobody wrote, or a row is
there whose transaction certainly failed.
A transaction whose COMMIT got no answer may be there or not.

Pure.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from itertools import pairwise


class CommitOutcome(Enum):
    """What a client knows of its transaction when it is over."""

    ACKNOWLEDGED = "acknowledged"
    """COMMIT was answered, and without a warning."""
    REJECTED = "rejected"
    """It failed before COMMIT left the client, or the server said that it rolled back."""
    UNKNOWN = "unknown"
    """COMMIT left, and no clear answer came back."""


@dataclass(frozen=True, slots=True)
class LedgerRow:
    """The row that one transaction writes."""

    client: int
    sequence: int


@dataclass(frozen=True, slots=True)
class CommitAttempt:
    """One transaction as its client saw it.  Times are CLOCK_BOOTTIME."""

    row: LedgerRow
    outcome: CommitOutcome
    began_s: float
    ended_s: float
    node: str
    error: str = ""


@dataclass(frozen=True, slots=True)
class LedgerVerdict:
    """The result of the ledger's check."""

    attempted: int
    acknowledged: int
    rejected: int
    unknown_present: int
    unknown_absent: int
    lost: tuple[LedgerRow, ...]
    duplicates: tuple[LedgerRow, ...]
    phantoms: tuple[LedgerRow, ...]
    resurrected: tuple[LedgerRow, ...]
    imbalance: int = 0
    """How much money the transfers made (or, negative, lost); each moves some, none makes any."""

    @property
    def is_consistent(self) -> bool:
        """Whether every promise was kept."""
        broken = (self.lost, self.duplicates, self.phantoms, self.resurrected)
        return not any(broken) and self.imbalance == 0

    @property
    def unknown_commit_count(self) -> int:
        """Transactions whose COMMIT got no clear answer."""
        return self.unknown_present + self.unknown_absent


def check_ledger(history: Iterable[CommitAttempt], rows: Iterable[LedgerRow], *, imbalance: int = 0) -> LedgerVerdict:
    """Compare what the clients were told with `rows`, which are all rows in the database."""
    told: dict[CommitOutcome, set[LedgerRow]] = {outcome: set() for outcome in CommitOutcome}
    for attempt in history:
        told[attempt.outcome].add(attempt.row)
    acknowledged, rejected, unknown = told.values()
    copies = Counter(rows)
    found = set(copies)
    return LedgerVerdict(
        attempted=sum(len(some) for some in told.values()),
        acknowledged=len(acknowledged),
        rejected=len(rejected),
        unknown_present=len(unknown & found),
        unknown_absent=len(unknown - found),
        lost=sort_rows(acknowledged - found),
        duplicates=sort_rows(row for row, times in copies.items() if times > 1),
        phantoms=sort_rows(found - acknowledged - rejected - unknown),
        resurrected=sort_rows(rejected & found),
        imbalance=imbalance,
    )


def sort_rows(rows: Iterable[LedgerRow]) -> tuple[LedgerRow, ...]:
    """Rows by client, then sequence."""
    return tuple(sorted(rows, key=lambda row: (row.client, row.sequence)))


@dataclass(frozen=True, slots=True)
class WriteGap:
    """A stretch in which no commit was acknowledged to anybody."""

    from_s: float
    to_s: float

    @property
    def length_s(self) -> float:
        """Its length in seconds."""
        return self.to_s - self.from_s


def longest_write_gap(history: Iterable[CommitAttempt], *, fault_s: float, until_s: float) -> WriteGap:
    """The longest stretch without an acknowledgement around and after a fault.

    It begins with the last acknowledgement before the fault, or with a later one: a planned
    switchover goes on acknowledging for a while.  When nothing is acknowledged until `until_s`
    the gap ends there, and is at least as long as it seems.
    """
    times = sorted(
        attempt.ended_s
        for attempt in history
        if attempt.outcome is CommitOutcome.ACKNOWLEDGED and attempt.ended_s <= until_s
    )
    before = [moment for moment in times if moment <= fault_s]
    after = [moment for moment in times if moment > fault_s]
    moments = [before[-1] if before else fault_s, *after, until_s]
    return max((WriteGap(a, b) for a, b in pairwise(moments)), key=lambda gap: gap.length_s)
