"""What the applications have answered to an entry's customers, page by page.  It holds no path and no address."""

import operator
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import starmap, zip_longest
from typing import Final

CLIENT_GROUPS: Final = 32
"""Each client belongs to one group, by a hash of its address.  That is enough to tell one client from many."""
MOST_PAGES: Final = 24
OTHER_PAGES: Final = 0
"""Stands for all pages that are not among the `MOST_PAGES` busiest."""
SLICE_S: Final = 5.0
SLICES: Final = 12
"""They make up a minute."""
DURATIONS_MS: Final = (100, 200, 400, 800, 1600, 3200, 6400)
"""An entry counts the good answers whose headers took at least this long."""


@dataclass(frozen=True, slots=True)
class SlowAnswers:
    """The good answers that took at least 0.1 s, 0.2 s and so on up to 6.4 s.  Each list omits its last zeros."""

    counts: tuple[int, ...] = ()
    groups: tuple[int, ...] = ()
    """A bit for each group of clients that got such an answer."""
    slices: tuple[int, ...] = ()
    """A bit for each slice of the period in which at least half of the good answers were such."""

    def __add__(self, other: SlowAnswers) -> SlowAnswers:
        if not (self.counts and other.counts):
            return self if self.counts else other
        return SlowAnswers(
            _combine(operator.add, self.counts, other.counts),
            _combine(operator.or_, self.groups, other.groups),
            _combine(operator.or_, self.slices, other.slices),
        )


def _combine(operation: Callable[[int, int], int], one: tuple[int, ...], other: tuple[int, ...]) -> tuple[int, ...]:
    return tuple(starmap(operation, zip_longest(one, other, fillvalue=0)))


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
    slow: SlowAnswers = SlowAnswers()

    def __add__(self, other: AnswerCounts) -> AnswerCounts:
        return AnswerCounts(
            self.good + other.good,
            self.errors + other.errors,
            self.served_groups | other.served_groups,
            self.failed_groups | other.failed_groups,
            self.failed_slices | other.failed_slices,
            self.heaviest_errors + other.heaviest_errors,
            self.slow + other.slow,
        )

    @property
    def total(self) -> int:
        return self.good + self.errors

    @property
    def error_share(self) -> float:
        return self.errors / self.total if self.total else 0.0

    def mark_slice(self, index: int) -> AnswerCounts:
        """Return these counts as that slice of a longer period."""
        marked = replace(self, failed_slices=1 << index) if self.error_share >= 0.1 else self
        slow = self.slow
        if not slow.counts or 2 * slow.counts[0] < self.good:
            return marked
        slices = tuple(1 << index for count in slow.counts if 2 * count >= self.good)
        return replace(marked, slow=SlowAnswers(slow.counts, slow.groups, slices))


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
    is_timed: bool = False
    """Whether the counts have the slow answers.  An entry of an older release does not report them."""
