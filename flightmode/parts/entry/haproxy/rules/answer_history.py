"""Keeps the last minute's answers of an entry's busiest pages, from HAProxy's counters."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile, zip_longest
from typing import Final

from flightmode.model.web.page_answers import (
    MOST_PAGES,
    OTHER_PAGES,
    SLICE_S,
    SLICES,
    AnswerCounts,
    EntryAnswers,
    MachineAnswers,
    PageAnswers,
    SlowAnswers,
)
from flightmode.parts.entry.haproxy.rules.answer_counts import AnswerTable

_HEALING_RUN: Final = 20
"""After this many good answers in a row, a page's earlier errors are forgotten."""
_SILENT_S: Final = 60.0
_MOST_TIMED_ROWS: Final = 3 * (MOST_PAGES + 1)
"""With the slow answers of more rows, a report could exceed the 64 kB that a node takes."""
_NOTHING: Final = AnswerCounts()

_ByMachine = dict[str, AnswerCounts]


@dataclass(slots=True)
class _PageHistory:
    slices: dict[tuple[str, int], AnswerCounts] = field(default_factory=dict)
    """By machine, and the number of the slice."""
    latest: _ByMachine = field(default_factory=dict)
    ever: AnswerCounts = _NOTHING
    good_run: int = 0

    def add(self, machine: str, counts: AnswerCounts, slice_number: int) -> None:
        self.slices[machine, slice_number] = self.slices.get((machine, slice_number), _NOTHING) + counts
        self.latest[machine] = self.latest.get(machine, _NOTHING) + counts
        self.ever += counts
        self.good_run = 0 if counts.errors else self.good_run + counts.good
        if self.good_run >= _HEALING_RUN:
            self.ever = AnswerCounts(good=self.good_run)

    def count_answers(self) -> int:
        return sum(counts.total for counts in self.slices.values())

    def summarize(self, page: int, slice_number: int) -> PageAnswers:
        minutes: _ByMachine = defaultdict(AnswerCounts)
        for (machine, number), counts in self.slices.items():
            minutes[machine] += counts.mark_slice(slice_number - number)
        machines = tuple(MachineAnswers(name, minutes[name], self.latest.get(name)) for name in sorted(minutes))
        recent_share = sum(minutes.values(), _NOTHING).error_share if self.ever.errors else 0.0
        return PageAnswers(page, machines, round(max(recent_share, self.ever.error_share), 3))


def _build_slow_answers(counters: Sequence[int], good: int, group: int) -> SlowAnswers:
    """HAProxy raises a row's counters one after another, so a sample may have more slow answers than good ones."""
    counts = tuple(min(count, good) for count in takewhile(bool, counters))
    return SlowAnswers(counts, (group,) * len(counts)) if counts and good else _NOTHING.slow


def _drop_slow_answers(page: PageAnswers) -> PageAnswers:
    def drop(counts: AnswerCounts) -> AnswerCounts:
        return replace(counts, slow=_NOTHING.slow)

    rows = (MachineAnswers(row.machine, drop(row.minute), row.latest and drop(row.latest)) for row in page.machines)
    return replace(page, machines=tuple(rows))


class AnswerHistory:
    """One controller's memory.  `process` tells it from an earlier controller."""

    def __init__(self, process: str) -> None:
        self._process = process
        self._looks = 0
        self._looked_s: float | None = None
        self._tables: dict[int, tuple[float, AnswerTable]] = {}
        """By pid, each with the time at which it was read."""
        self._pages = {OTHER_PAGES: _PageHistory()}

    def add_look(self, tables: Mapping[int, AnswerTable | None], now_s: float) -> EntryAnswers:
        """Add the table of each worker, by its pid.  None stands for a worker that gave no answer.

        The counts of the first sample, and of one after a long gap, have no known time.  They are left out.
        """
        slice_number = int(now_s // SLICE_S)
        latest_s = 0.0 if self._looked_s is None else now_s - self._looked_s
        is_continuous = self._looked_s is not None and latest_s < SLICES * SLICE_S
        for history in self._pages.values():
            history.latest = {}
            history.slices = {key: counts for key, counts in history.slices.items() if key[1] > slice_number - SLICES}
        if is_continuous:
            self._add_new_answers(self._subtract_tables(tables), slice_number)
        # A worker that has missed a sample must not count twice when it answers again.
        recent = {pid: known for pid, known in self._tables.items() if pid in tables or now_s - known[0] < _SILENT_S}
        self._tables = recent | {pid: (now_s, table) for pid, table in tables.items() if table is not None}
        self._looked_s = now_s
        self._looks += 1
        pages = (history.summarize(page, slice_number) for page, history in self._pages.items())
        notable = tuple(page for page in pages if page.machines or page.usual_error_share)
        is_timed = sum(len(page.machines) for page in notable) <= _MOST_TIMED_ROWS
        reported = notable if is_timed else tuple(map(_drop_slow_answers, notable))
        return EntryAnswers(f"{self._process}-{self._looks}", round(latest_s, 3), reported, is_timed)

    def _subtract_tables(self, tables: Mapping[int, AnswerTable | None]) -> dict[int, _ByMachine]:
        """Return what is new since the last sample, by page."""
        new_answers: dict[int, _ByMachine] = defaultdict(lambda: defaultdict(AnswerCounts))
        for pid, table in tables.items():
            _, earlier = self._tables.get(pid, (0.0, {}))
            for key, counters in (table or {}).items():
                added = [now - before for now, before in zip_longest(counters, earlier.get(key, ()), fillvalue=0)]
                # With smaller counts, the key has expired and was made again.
                good, errors, *slow_counts = added if min(added) >= 0 else counters
                if good or errors:
                    group = 1 << key.client_group
                    slow = _build_slow_answers(slow_counts, good, group)
                    counts = AnswerCounts(good, errors, group if good else 0, group if errors else 0, slow=slow)
                    counts += new_answers[key.page][key.machine]
                    if errors > counts.heaviest_errors:
                        counts = replace(counts, heaviest_errors=errors)
                    new_answers[key.page][key.machine] = counts
        return new_answers

    def _add_new_answers(self, new_answers: Mapping[int, _ByMachine], slice_number: int) -> None:
        """Add them.  A new page takes the place of the quietest, if it had more answers than that one in a minute."""
        totals = {page: sum(counts.total for counts in machines.values()) for page, machines in new_answers.items()}
        sizes = {page: history.count_answers() + totals.get(page, 0) for page, history in self._pages.items()}
        del sizes[OTHER_PAGES]
        for page in sorted(totals.keys() - self._pages.keys(), key=lambda page: -totals[page]):
            if len(sizes) >= MOST_PAGES:
                quietest = min(sizes, key=lambda known: (sizes[known], self._pages[known].ever.errors))
                if sizes[quietest] >= totals[page]:
                    break
                del sizes[quietest], self._pages[quietest]
            sizes[page] = totals[page]
            self._pages[page] = _PageHistory()
        for page, machines in new_answers.items():
            history = self._pages.get(page, self._pages[OTHER_PAGES])
            for machine, counts in machines.items():
                history.add(machine, counts, slice_number)
