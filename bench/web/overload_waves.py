"""Packs the trials of `overload.py` into waves.  The sites of one wave start together, and run side by side."""

from collections.abc import Iterable, Sequence
from itertools import batched

from bench.web.overload_cases import SLOW_PAGE_FLOODS, Case, Kind
from bench.web.overload_sites import Side, Trial
from bench.web.overload_traffic import Visitors

type Wave = list[Trial]


def plan_waves(cases: Iterable[Case], sides: Sequence[Side], parallel: int, most_per_s: float) -> list[Wave]:
    """The sides of a case share a wave if they fit.  Otherwise they follow each other, in a changing order."""
    waves: list[Wave] = []
    for number, case in enumerate(cases):
        first = number % len(sides)
        trials = [Trial(case, side) for side in (*sides[first:], *sides[:first]) if _is_meaningful(case, side)]
        size = 1 if _runs_alone(case) else max(1, min(parallel, int(most_per_s / _estimate_rate(case))))
        for batch in batched(trials, size, strict=False):
            wave = next((wave for wave in waves if _fit_together([*wave, *batch], parallel, most_per_s)), None)
            if wave is None:
                waves.append(list(batch))
            else:
                wave += batch
    return waves


def _is_meaningful(case: Case, side: Side) -> bool:
    if case.kind in (Kind.FAILOVERS, Kind.DEPLOYS):
        return side is Side.SCHEDULER
    # Without a thread count the lanes do nothing.  A few floods are enough to show that.
    return side is not Side.LANES or case.server.declared_threads > 0 or case.name in SLOW_PAGE_FLOODS


def _runs_alone(case: Case) -> bool:
    """The nodes keep one report for each machine, so only one site can be drained."""
    return case.burns_cpu or case.kind is Kind.DEPLOYS


def _estimate_rate(case: Case) -> float:
    """Return its requests a second.  Clients that wait for their answers send few, but begin all at once."""
    added_per_s = case.added.per_s if isinstance(case.added, Visitors) else 15 if case.added else 0
    return case.usual.per_s * case.usual.attempts + added_per_s


def _fit_together(trials: Sequence[Trial], parallel: int, most_per_s: float) -> bool:
    cases = [trial.case for trial in trials]
    # All sites on the cluster meet the same failovers.
    courses = {case.kind if case.needs_cluster else None for case in cases}
    is_light = len(cases) <= parallel and sum(map(_estimate_rate, cases)) <= most_per_s
    return is_light and len(courses) == 1 and not any(map(_runs_alone, cases))
