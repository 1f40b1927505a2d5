"""What the applications have answered to an entry's customers, page by page.  It holds no path and no address."""

from dataclasses import dataclass, replace
from typing import Final

CLIENT_GROUPS: Final = 32
"""Each client belongs to one group, by a hash of its address.  That is enough to tell one client from many."""
MOST_PAGES: Final = 24
OTHER_PAGES: Final = 0
"""Stands for all pages that are not among the `MOST_PAGES` busiest."""
SLICE_S: Final = 5.0
SLICES: Final = 12
"""They make up a minute."""


@dataclass(frozen=True, slots=True)
class AnswerCounts:
    """The answers in some period.  Those from 400 to 499 count neither as good nor as errors."""

    good: int = 0
    errors: int = 0
    served_groups: int = 0
    """A bit for each group of clients that got a good answer."""
    failed_groups: int = 0
    """A bit for each group of clients that got a server error."""
    failed_slices: int = 0
    """A bit for each slice of the period in which at least a tenth of the answers were errors."""
    heaviest_errors: int = 0
    """The errors of the group that got most, added up over the entry's looks."""

    def __add__(self, other: AnswerCounts) -> AnswerCounts:
        return AnswerCounts(
            self.good + other.good,
            self.errors + other.errors,
            self.served_groups | other.served_groups,
            self.failed_groups | other.failed_groups,
            self.failed_slices | other.failed_slices,
            self.heaviest_errors + other.heaviest_errors,
        )

    @property
    def total(self) -> int:
        return self.good + self.errors

    @property
    def error_share(self) -> float:
        return self.errors / self.total if self.total else 0.0

    def mark_slice(self, index: int) -> AnswerCounts:
        """Return these counts as that slice of a longer period."""
        return replace(self, failed_slices=1 << index) if self.error_share >= 0.1 else self


@dataclass(frozen=True, slots=True)
class MachineAnswers:
    """What one machine's application has answered for one page."""

    machine: str
    minute: AnswerCounts
    latest: AnswerCounts | None = None
    """Since the entry's previous look.  null: nothing."""


@dataclass(frozen=True, slots=True)
class PageAnswers:
    """One method and path, with all IDs in the path taken as equal."""

    page: int
    """A hash, which is the same at each entry."""
    machines: tuple[MachineAnswers, ...] = ()
    usual_error_share: float = 0.0
    """How much of it has been failing, also before this minute.  It is 0 after a run of good answers."""


@dataclass(frozen=True, slots=True)
class EntryAnswers:
    """One look at an entry's counters."""

    look: str
    """Differs from look to look."""
    latest_s: float
    """The time since the previous look."""
    pages: tuple[PageAnswers, ...] = ()
