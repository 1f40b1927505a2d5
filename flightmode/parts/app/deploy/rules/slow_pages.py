"""Tells which answers are slow for their page, so that `page_comparison.py` can compare them like errors.  Pure.

An answer is slow if it takes four times as long as the page's median before the deploy, and at least 0.4 s.  The
entries count in steps that double, so the factor is between four and eight.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from flightmode.model.app.release_watch import PageBaseline
from flightmode.model.web.entry_overview import EntryOverview, LatestEntryReport
from flightmode.model.web.page_answers import DURATIONS_MS, AnswerCounts
from flightmode.parts.app.deploy.rules.page_comparison import (
    NOTHING,
    Baseline,
    Harm,
    Tally,
    find_harmed_pages,
    list_fresh_entries,
)

_SLOWER_STEPS: Final = 2
_LEAST_ANSWERS: Final = 5
"""With fewer in the minute before the deploy, a page's usual speed is unknown."""
_MOSTLY_SLOW: Final = 0.6
"""Of a minute's answers.  A cold start, or the wait for a migration, is over before it causes that many."""


def list_timed_entries(overview: EntryOverview) -> list[LatestEntryReport]:
    """Return the fresh entries that report slow answers.  The others would make each page seem fast."""
    return [entry for entry in list_fresh_entries(overview) if entry.report.answers and entry.report.answers.is_timed]


def _read_step(numbers: Sequence[int], step: int) -> int:
    return numbers[step] if step < len(numbers) else 0


def add_usual_speed(page: PageBaseline, tally: Tally) -> PageBaseline:
    """Return the baseline with the time from which an answer is slow.  `tally` is from before the deploy."""
    counts = tally.get(page.page, NOTHING)
    step = sum(2 * count >= counts.good for count in counts.slow.counts) + _SLOWER_STEPS
    if counts.good < _LEAST_ANSWERS or step >= len(DURATIONS_MS):
        return page
    slow_share = _read_step(counts.slow.counts, step) / counts.good
    return replace(page, slow_ms=DURATIONS_MS[step], slow_share=round(slow_share, 3))


def count_slow_as_errors(tally: Tally, baseline: Iterable[PageBaseline]) -> Tally:
    """Return the good answers of the pages whose usual speed is known, with the slow ones in the place of errors."""
    converted = {}
    for page in baseline:
        if page.slow_ms in DURATIONS_MS and (counts := tally.get(page.page)) and counts.good:
            step = DURATIONS_MS.index(page.slow_ms)
            slow = _read_step(counts.slow.counts, step)
            groups = _read_step(counts.slow.groups, step)
            slices = _read_step(counts.slow.slices, step)
            converted[page.page] = AnswerCounts(counts.good - slow, slow, counts.served_groups, groups, slices)
    return converted


def find_slow_pages(slow_tally: Tally, baseline: Iterable[PageBaseline]) -> Harm | None:
    """Return the pages that are clearly slower than in the baseline.  `slow_tally` is from `count_slow_as_errors`."""
    mostly_slow = {page: counts for page, counts in slow_tally.items() if counts.error_share >= _MOSTLY_SLOW}
    # The other pages stay in the tally, because slow answers on quiet pages must be a large part of all.
    others = {page: AnswerCounts(counts.total) for page, counts in slow_tally.items()}
    slow_baseline: Baseline = {page.page: replace(page, error_share=page.slow_share) for page in baseline}
    return find_harmed_pages(others | mostly_slow, slow_baseline)
