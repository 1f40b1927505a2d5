"""Compares the errors of each page with those of an earlier time, or of another machine.  Pure.

A sum over all requests would not do, because one fast bot on a broken page outweighs all customers.  The entries
report no paths and no addresses.  A page is a hash, and all but the busiest count as one (`OTHER_PAGES`).  Clients
are hashed into 32 groups, which is enough to tell one client from many.

A page is *suspect* if its share of errors has risen by at least 20 percentage points, unless only one or two clients
get them while it works for as many others.  Suspect pages are *harm* if one has ten errors, and either fails for five
clients or was busy before.  So are errors of eight clients that are spread over many quiet pages.
"""

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from flightmode.model.app.release_watch import PageBaseline
from flightmode.model.web.entry_overview import EntryOverview, LatestEntryReport
from flightmode.model.web.page_answers import (
    CLIENT_GROUPS,
    DURATIONS_MS,
    MOST_PAGES,
    OTHER_PAGES,
    AnswerCounts,
    MachineAnswers,
    PageAnswers,
)
from flightmode.parts.entry.state.rules.overview import REPORT_FRESH_S

ENOUGH_ERRORS: Final = 10
"""Fewer errors on a page prove nothing."""
NOTHING: Final = AnswerCounts()
_CLEAR_RISE: Final = 0.2
_FEW_CLIENTS: Final = 2
"""One bot may have an IPv4 and an IPv6 address."""
_MANY_CLIENTS: Final = 5
_CROWD: Final = 8
_NEW_ERRORS: Final = 3
"""This many errors that only the previous release has are no coincidence."""
_ENOUGH_SPARED: Final = 6
"""It is no coincidence if this many expected errors don't occur."""
_CLEARLY_FEWER: Final = 4
"""If both releases fail, the previous one must cause this many times fewer errors."""
_BUSY_ANSWERS: Final = 10
_MOST_GROWTH: Final = 30
"""If a few clients get this many errors for each good answer of the minute before, they are new to the page."""

Tally = Mapping[int, AnswerCounts]
"""The counts of each page."""
Baseline = Mapping[int, PageBaseline]
"""How each page did at the time that it is compared with."""


@dataclass(frozen=True, slots=True)
class Harm:
    """Pages that clearly fail more than they did."""

    pages: frozenset[int]
    counts: AnswerCounts


# ------------------------------------------------------------------------- reading the reports


def list_fresh_entries(overview: EntryOverview) -> list[LatestEntryReport]:
    """Return the running entries whose report is recent."""
    return [entry for entry in overview.entries if entry.ago_s <= REPORT_FRESH_S and entry.report.is_running]


def _list_pages(entry: LatestEntryReport) -> tuple[PageAnswers, ...]:
    answers = entry.report.answers
    return () if answers is None else answers.pages[: MOST_PAGES + 1]


def _is_plausible(counts: AnswerCounts) -> bool:
    """Whether the numbers are in range.  A machine may lie, and that must not break the arithmetic."""
    numbers = (counts.good, counts.errors, counts.served_groups, counts.failed_groups, counts.failed_slices)
    slow = counts.slow
    if len(slow.counts) > len(DURATIONS_MS) or max(slow.counts, default=0) > counts.good:
        return False
    slow_numbers = (*slow.counts, *slow.groups, *slow.slices)
    return all(0 <= number < 1 << CLIENT_GROUPS for number in (*numbers, counts.heaviest_errors, *slow_numbers))


def _list_plausible(page: PageAnswers) -> Iterator[MachineAnswers]:
    return (row for row in page.machines if _is_plausible(row.minute) and _is_plausible(row.latest or NOTHING))


def list_answers(entry: LatestEntryReport) -> Iterator[tuple[int, MachineAnswers]]:
    """Yield what one entry reports, each with its page."""
    return ((page.page, row) for page in _list_pages(entry) for row in _list_plausible(page))


def tally_minute(entries: Iterable[LatestEntryReport], machines: Container[str]) -> Tally:
    """Sum up the last minute's answers of these machines."""
    tally: dict[int, AnswerCounts] = defaultdict(AnswerCounts)
    for entry in entries:
        for page, row in list_answers(entry):
            if row.machine in machines:
                tally[page] += row.minute
    return dict(tally)


def read_baseline(overview: EntryOverview) -> Baseline:
    """Return how each page does now.  The entries' shares of errors are weighted by their numbers of answers."""
    good: dict[int, int] = defaultdict(int)
    weights: dict[int, int] = defaultdict(int)
    errors: dict[int, float] = defaultdict(float)
    for entry in list_fresh_entries(overview):
        for page in _list_pages(entry):
            if 0 <= page.usual_error_share <= 1 and 0 <= page.page < 1 << 32:
                minute = sum((row.minute for row in _list_plausible(page)), NOTHING)
                good[page.page] += minute.good
                weights[page.page] += minute.total + 1
                errors[page.page] += (minute.total + 1) * page.usual_error_share
    return {page: PageBaseline(page, good[page], round(errors[page] / weights[page], 3)) for page in good}


def sum_pages(tally: Tally, pages: Iterable[int]) -> AnswerCounts:
    return sum((tally.get(page, NOTHING) for page in pages), NOTHING)


# ------------------------------------------------------------------------- worse than before


def _fails_only_for_few_clients(counts: AnswerCounts) -> bool:
    """Whether one or two clients get nearly all errors, while the page works for at least as many others."""
    failing_clients = counts.failed_groups.bit_count()
    if (counts.served_groups & ~counts.failed_groups).bit_count() < failing_clients:
        return False
    return failing_clients <= _FEW_CLIENTS or counts.errors - counts.heaviest_errors < counts.good / 10


def list_suspect_pages(tally: Tally, baseline: Baseline) -> dict[int, AnswerCounts]:
    """Return the pages whose share of errors has risen, however few answers they have."""
    suspects = {}
    for page, counts in tally.items():
        earlier_share = baseline[page].error_share if page in baseline else 0.0
        if counts.error_share >= 1.5 * earlier_share + _CLEAR_RISE and not _fails_only_for_few_clients(counts):
            suspects[page] = counts
    return suspects


def _is_broken(page: int, counts: AnswerCounts, baseline: Baseline) -> bool:
    """Whether a suspect page is proof enough: it fails for many clients, or for those who used it before."""
    if counts.errors < ENOUGH_ERRORS:
        return False
    if counts.failed_groups.bit_count() >= _MANY_CLIENTS:
        return True
    earlier_good = baseline[page].good if page in baseline and page != OTHER_PAGES else 0
    return earlier_good >= max(_BUSY_ANSWERS, counts.errors / _MOST_GROWTH)


def find_harmed_pages(tally: Tally, baseline: Baseline) -> Harm | None:
    """Return the pages that clearly do worse than in the baseline, or None."""
    suspects = list_suspect_pages(tally, baseline)
    broken = frozenset(page for page, counts in suspects.items() if _is_broken(page, counts, baseline))
    if broken:
        return Harm(broken, sum_pages(tally, broken))
    # The errors may be spread over many quiet pages.  On each, count at most two errors per client.
    spread = sum_pages(tally, suspects)
    errors = sum(min(counts.errors, 2 * counts.failed_groups.bit_count()) for counts in suspects.values())
    is_large = errors >= max(ENOUGH_ERRORS, _CLEAR_RISE * sum_pages(tally, tally).good)
    return Harm(frozenset(suspects), spread) if is_large and spread.failed_groups.bit_count() >= _CROWD else None


# ------------------------------------------------------------------------- better than elsewhere


def find_healed_pages(tally: Tally, reference: Tally) -> frozenset[int]:
    """Return the pages that fail in `reference`, if `tally` clearly lacks those errors."""
    pages = set()
    expected_errors = 0.0
    for page, failing in list_suspect_pages(reference, {}).items():
        counts = tally.get(page, NOTHING)
        # A page that is broken in both must not hide one that has healed.
        fails_alike = counts.errors >= ENOUGH_ERRORS / 2 and counts.error_share >= failing.error_share / 2
        if counts.total and not fails_alike:
            pages.add(page)
            expected_errors += counts.total * failing.errors / (failing.total + 1)
    is_enough = expected_errors >= _ENOUGH_SPARED and sum_pages(reference, pages).errors >= ENOUGH_ERRORS
    is_clear = sum_pages(tally, pages).errors <= expected_errors / 5
    return frozenset(pages if is_enough and is_clear else ())


def list_doubtful_pages(tally: Tally, reference: Tally) -> Tally:
    """Return the pages that fail more in `tally` than in `reference`, however few answers they have."""
    baseline = {page: PageBaseline(page, error_share=counts.error_share) for page, counts in reference.items()}
    return list_suspect_pages(tally, baseline)


def find_newly_failing_pages(tally: Tally, reference: Tally) -> frozenset[int]:
    """Return the pages that fail in `tally`, and are not known to fail in `reference`.  A few errors are enough."""
    doubtful = list_doubtful_pages(tally, reference).items()
    pages = frozenset(page for page, counts in doubtful if counts.error_share >= 0.5 or counts.errors >= ENOUGH_ERRORS)
    if sum_pages(tally, pages).errors >= _NEW_ERRORS:
        return pages
    # A broken quiet page is counted with many that work, so compare its small share with the usual stray errors.
    quiet = tally.get(OTHER_PAGES, NOTHING)
    failing = list_suspect_pages(reference, {})
    usual = sum_pages(reference, reference.keys() - failing.keys())
    expected_errors = quiet.total * max(usual.error_share, reference.get(OTHER_PAGES, NOTHING).error_share)
    is_rise_clear = quiet.errors >= _NEW_ERRORS + 3 * expected_errors and quiet.failed_groups.bit_count() > _FEW_CLIENTS
    return frozenset((OTHER_PAGES,) if is_rise_clear else ())


def is_lesser_harm(previous: Tally, new: Tally, demand: Tally) -> bool:
    """Whether the pages that fail with the previous release cost clearly fewer errors than those of the new one.

    The machines may have unequal shares of the customers, so each page is weighted by its requests in `demand`.
    """

    def estimate_errors(failing: Tally) -> float:
        return sum(counts.error_share * demand.get(page, counts).total for page, counts in failing.items())

    return _CLEARLY_FEWER * estimate_errors(previous) < estimate_errors(new)


def find_lost_pages(tally: Tally, baseline: Baseline) -> frozenset[int]:
    """Return the pages that fail in a tally of several minutes, and were not known to fail in the baseline."""
    served_groups = sum_pages(tally, tally).served_groups

    def hits_customers(counts: AnswerCounts) -> bool:
        """Whether the errors are not just a bot's: many clients get them, or all that the site has."""
        hits_all = bool(served_groups) and not served_groups & ~counts.failed_groups
        return hits_all or counts.failed_groups.bit_count() > _FEW_CLIENTS

    lost = set()
    for page, counts in list_suspect_pages(tally, baseline).items():
        has_worked = page != OTHER_PAGES and page in baseline and baseline[page].good > 0
        if (has_worked or hits_customers(counts)) and counts.errors >= _NEW_ERRORS and counts.error_share >= 0.5:
            lost.add(page)
    if lost:
        return frozenset(lost)
    # As in `find_newly_failing_pages`.  The margin is wider, because this test is repeated every minute.
    quiet = tally.get(OTHER_PAGES, NOTHING)
    usual = sum_pages(tally, tally.keys() - list_suspect_pages(tally, {}).keys() - {OTHER_PAGES})
    earlier_share = baseline[OTHER_PAGES].error_share if OTHER_PAGES in baseline else 0.0
    expected_errors = quiet.total * max(usual.error_share, earlier_share)
    is_rise_clear = quiet.errors >= ENOUGH_ERRORS + 2 * expected_errors
    return frozenset((OTHER_PAGES,) if is_rise_clear and hits_customers(quiet) else ())


def has_untried_pages(tally: Tally, reference: Tally) -> bool:
    """Whether `tally` has too few answers to show that it serves all that customers use in `reference`.

    That is always so if there are quiet pages, because they are counted as one.
    """
    used = (page for page, counts in reference.items() if counts.good >= _NEW_ERRORS)
    is_any_untried = any(tally.get(page, NOTHING).total < _NEW_ERRORS for page in used)
    return is_any_untried or OTHER_PAGES in reference or bool(list_doubtful_pages(tally, reference))
