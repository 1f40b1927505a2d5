"""Finds the pages on which the previous release fails, after an automatic rollback to it.  Pure.

A quiet page may get no request in the seconds of a comparison, or in the minute that an entry reports.  So the
record adds up these minutes for half an hour.
"""

from collections import defaultdict
from dataclasses import replace
from typing import Final

from flightmode.model.app.release_watch import WATCH_S, PageCounts, ReturnWatch
from flightmode.model.app.releases import ReleasesRecord
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.model.web.page_answers import MOST_PAGES, SLICE_S, SLICES, AnswerCounts
from flightmode.parts.app.deploy.rules.page_comparison import (
    find_lost_pages,
    list_fresh_entries,
    sum_pages,
    tally_minute,
)
from flightmode.parts.app.deploy.rules.release_comparison import describe_harm

_MINUTE_S: Final = SLICES * SLICE_S
_KEPT_PAGES: Final = 2 * MOST_PAGES


def is_minute_due(record: ReleasesRecord, wall_s: float) -> bool:
    """Whether the entries' last minute is not yet counted, and began after the rollback had ended."""
    watch = record.return_watch
    if watch is None or watch.harm or abs(wall_s - watch.began_wall_s) >= WATCH_S:
        return False
    if record.deploys is None or record.deploys.good != watch.previous:
        return False
    if record.order is not None or record.deploys.target:
        return False
    changed_wall_s = record.outcomes[-1].wall_s if record.outcomes else watch.began_wall_s
    return min(abs(wall_s - watch.counted_wall_s), abs(wall_s - changed_wall_s)) >= _MINUTE_S


def count_minute(watch: ReturnWatch, overview: EntryOverview, wall_s: float) -> ReturnWatch:
    """Add the entries' last minute to the watch, and set its `harm` if the sum shows failing pages."""
    tally: dict[int, AnswerCounts] = defaultdict(AnswerCounts)
    for page_counts in watch.pages:
        tally[page_counts.page] = _load_counts(page_counts)
    machines = [machine.name for machine in overview.site.machines]
    for page, counts in tally_minute(list_fresh_entries(overview), machines).items():
        tally[page] += counts
    if failing_pages := find_lost_pages(tally, {page.page: page for page in watch.baseline}):
        harm = describe_harm(failing_pages, sum_pages(tally, failing_pages))
        return replace(watch, counted_wall_s=wall_s, harm=harm, baseline=(), pages=())
    ranked = sorted(tally, key=lambda page: (-tally[page].errors, -tally[page].good))
    pages = tuple(_store_counts(page, tally[page]) for page in ranked[:_KEPT_PAGES])
    return replace(watch, counted_wall_s=wall_s, pages=pages)


def _load_counts(stored: PageCounts) -> AnswerCounts:
    return AnswerCounts(stored.good, stored.errors, stored.served_groups, stored.failed_groups)


def _store_counts(page: int, counts: AnswerCounts) -> PageCounts:
    return PageCounts(page, counts.good, counts.errors, counts.served_groups, counts.failed_groups)
