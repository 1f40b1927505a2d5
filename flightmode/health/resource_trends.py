"""Keeps the history of the supplies that run out, and computes their trends.  Pure."""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Final

from flightmode.model.monitoring.resource_limits import LimitGauge, LimitHazard, LimitKind, LimitMeasurements, Marks

HOUR_S: Final = 3600
DAY_S: Final = 24 * HOUR_S
TREND_MARKS: Final = 6
"""A trend needs this many measurements, so that it can ignore a jump that spans two of them."""
_STEADY_HOURS: Final = 5
_TREND_DAYS: Final = 3
_KEPT: Final = 8
"""How many entries of a kind the report keeps for each reason.  It must stay small."""


def long_term_rate(gauge: LimitGauge) -> float:
    """Return the use per second over hours and days.  0 if it doesn't rise, or is too new.

    The fastest of three rates counts: that of an ordinary hour, that of an ordinary day, which
    includes nightly jobs, and one that has been kept up for the last hours.  A single jump, such as
    an import, a `setval` or a vacuum, changes none of them.
    """
    hours, days = _rates_between_samples(gauge.hours), _rates_between_samples(gauge.days)
    steady = min(hours[-_STEADY_HOURS:]) if len(hours) >= _STEADY_HOURS else 0.0
    # One import may span midnight, and so raise two days.
    middle = min((len(days) - 1) // 2, len(days) - _TREND_DAYS)
    daily = sorted(days)[middle] if len(days) >= _TREND_DAYS else 0.0
    return max(0.0, _trimmed_mean(hours), steady, daily)


def recent_rate(gauge: LimitGauge) -> float:
    """Return the use per second over the last minutes.  An import looks like a trend here."""
    return max(0.0, _trimmed_mean(_rates_between_samples(gauge.minutes)))


def seconds_until_exhausted(gauge: LimitGauge, rate: float) -> float:
    """Return how long the rest lasts at this rate.  Infinite if it is not being used up."""
    if rate <= 0 or gauge.used <= gauge.normal:
        return math.inf
    return max(0, gauge.size - gauge.used) / rate


def _rates_between_samples(marks: Marks) -> list[float]:
    return [(b - a) / (b_s - a_s) for (a_s, a), (b_s, b) in pairwise(marks)]


def _trimmed_mean(rises: Sequence[float]) -> float:
    """Return the mean without the highest and the lowest quarter, and at least two of each."""
    if len(rises) < TREND_MARKS - 1:
        return 0.0
    odd = max(2, len(rises) // 4)
    return sum(sorted(rises)[odd:-odd]) / (len(rises) - 2 * odd)


def merge_with_history(
    before: LimitMeasurements, now: LimitMeasurements, wall_s: float, speeds: Mapping[str, float] | None = None
) -> LimitMeasurements:
    """Return the scarcest part of a new measurement, with the history of the previous one.

    `speeds` has the recent use per second of sequences, by key.  It picks those that get a history
    before they are among the fullest.
    """
    known = {(each.kind, each.key): each for each in before.gauges}
    gauges = [_copy_gauge_history(each, known.get((each.kind, each.key))) for each in now.gauges]
    return LimitMeasurements(
        tuple(_append_history_sample(each, int(wall_s)) for each in _select_scarcest_gauges(gauges, speeds or {})),
        tuple(sorted(now.deadlines, key=lambda each: (not each.urgent, each.ends_wall_s))[:_KEPT]),
        _merge_hazards(before.hazards, now.hazards, wall_s),
        tuple(sorted(now.gaps, key=lambda each: each.is_expected)[:_KEPT]),
        _merge_hazards(before.invalid_indexes, now.invalid_indexes, wall_s),
    )


def filter_by_databases(found: LimitMeasurements, oids: Collection[int]) -> LimitMeasurements:
    """Return the part of a measurement that is about these databases."""
    return LimitMeasurements(
        tuple(each for each in found.gauges if each.database in oids),
        tuple(each for each in found.deadlines if each.database in oids),
        tuple(each for each in found.hazards if each.database in oids),
        tuple(each for each in found.gaps if each.database in oids),
        tuple(each for each in found.invalid_indexes if each.database in oids),
    )


def _copy_gauge_history(gauge: LimitGauge, old: LimitGauge | None) -> LimitGauge:
    if old is None:
        return gauge
    return replace(gauge, minutes=old.minutes, hours=old.hours, days=old.days)


def _select_scarcest_gauges(gauges: Sequence[LimitGauge], speeds: Mapping[str, float]) -> Iterable[LimitGauge]:
    """Yield, for each kind, the fullest gauges and those that would run out first."""

    def lasts_s(gauge: LimitGauge) -> float:
        return seconds_until_exhausted(gauge, max(long_term_rate(gauge), speeds.get(gauge.key, 0.0)))

    for kind in LimitKind:
        mine = sorted((each for each in gauges if each.kind is kind), key=lambda each: -each.used_fraction)
        yield from mine[:_KEPT]
        yield from sorted(mine[_KEPT:], key=lasts_s)[:_KEPT]


def _merge_hazards(before: Sequence[LimitHazard], now: Sequence[LimitHazard], wall_s: float) -> tuple[LimitHazard, ...]:
    since = {(each.kind, each.key): each.since_wall_s for each in before}
    dated = [replace(each, since_wall_s=min(wall_s, since.get((each.kind, each.key), wall_s))) for each in now]
    return tuple(_select_oldest_hazards(dated))


def _select_oldest_hazards(hazards: Sequence[LimitHazard]) -> Iterable[LimitHazard]:
    for kind in LimitKind:
        mine = (each for each in hazards if each.kind is kind)
        yield from sorted(mine, key=lambda x: (x.dormant, x.since_wall_s + x.after_s))[:_KEPT]


def _append_history_sample(gauge: LimitGauge, wall_s: int) -> LimitGauge:
    def added(marks: Marks, step_s: int, most: int) -> Marks:
        # Marks of the future are from a clock that was set back since.
        kept = tuple(each for each in marks if -step_s < wall_s - each[0] <= 2 * most * step_s)
        if kept and wall_s - kept[-1][0] < step_s:
            return kept
        return (*kept, (wall_s, gauge.used))[-most:]

    return replace(
        gauge,
        minutes=added(gauge.minutes, 60, 8),
        hours=added(gauge.hours, HOUR_S, 25),
        days=added(gauge.days, DAY_S, 8),
    )
