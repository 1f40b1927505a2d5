"""The days of a healthy site: everything that happens there and should wake nobody.

The rates are assumptions, not measurements.
"""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from random import Random
from typing import Final

from flightmode.model.traffic.proxy_traffic import EVERY_S, GAVE_UP, STALLED_S
from simulator.traffic.proxy import Period

DAY_S: Final = 86400.0

_EVERYDAY: Final = {
    "23505": 0.01,
    "22P02": 0.002,
    "40001": 0.002,
    "23503": 0.001,
    "42703": 0.0005,
    "57014": 0.0005,
    GAVE_UP: 0.0002,
}
"""The share of transactions that fail on any day, by SQLSTATE."""


def _poisson(dice: Random, mean: float) -> int:
    if mean > 30:
        return max(round(dice.gauss(mean, math.sqrt(mean))), 0)
    count, left = 0, mean - dice.expovariate(1.0)
    while left > 0:
        count, left = count + 1, left - dice.expovariate(1.0)
    return count


Effect = Callable[[Period, Random, float, int], None]
"""Changes a period.  It gets the event's age and its size, from 1 to 4."""


def _typos(period: Period, dice: Random, _age_s: float, _size: int) -> None:
    period.by_hand[dice.choice(("42601", "42703", "42P01", "57014"))] = _poisson(dice, 0.5)


def _wrong_password(period: Period, dice: Random, _age_s: float, size: int) -> None:
    period.refused["28P01"] = _poisson(dice, size)


def _import(period: Period, _dice: Random, _age_s: float, size: int) -> None:
    period.succeeded += 20 * size
    period.fail("23505", 300 * size)


def _scanner(period: Period, dice: Random, _age_s: float, size: int) -> None:
    period.succeeded += _poisson(dice, 40 * size)
    period.fail("22P02", _poisson(dice, 10 * size))


def _reports(period: Period, _dice: Random, age_s: float, size: int) -> None:
    queue = period.queue
    period.queue = replace(
        queue,
        stalled=queue.stalled + (min(size, 3) if age_s >= STALLED_S else 0),
        oldest_statement_s=max(queue.oldest_statement_s, age_s),
    )


def _slow_batch(period: Period, dice: Random, _age_s: float, size: int) -> None:
    done = _poisson(dice, size * EVERY_S / 12)
    period.succeeded += done
    period.slow += done


def _deploy(period: Period, _dice: Random, age_s: float, size: int) -> None:
    """A migration holds a lock for a moment, and then the old code meets the new schema."""
    if age_s < 10:
        period.slow = size
        period.queue = replace(period.queue, oldest_statement_s=age_s + EVERY_S)
        period.succeeded = size
    else:
        period.fail("42703", period.succeeded // 5)


def _failover(period: Period, _dice: Random, age_s: float, size: int) -> None:
    if age_s < EVERY_S:
        period.succeeded = 0
        period.queue = replace(period.queue, waiting=10 * size, oldest_wait_s=4.0)
    else:
        period.succeeded += 10 * size
        period.slow_waits = 10 * size
    period.fail("08006", size)


@dataclass(frozen=True, slots=True)
class Event:
    """Something that happens now and then."""

    name: str
    a_day: float
    shortest_s: float
    longest_s: float
    effect: Effect


EVENTS: Final = (
    Event("typos in psql", 2, 60, 3600, _typos),
    Event("a client with a wrong password", 0.3, 60, 14400, _wrong_password),
    Event("an import with duplicates", 1, 60, 1800, _import),
    Event("a scanner sends nonsense", 2, 30, 900, _scanner),
    Event("parallel reports", 2, 30, 3600, _reports),
    Event("a batch of slow transactions", 1, 300, 3600, _slow_batch),
    Event("a deploy with a migration", 3, 15, 20, _deploy),
    Event("a failover", 0.3, 10, 10, _failover),
)


def periods(seed: int, days: float) -> Iterator[tuple[Period, list[str]]]:
    """Yield one site's periods, each with the names of the events in it."""
    dice = Random(seed)
    peak = EVERY_S * 10 ** dice.uniform(-1, 2.5)
    going: dict[Event, tuple[float, float, int]] = {}
    next_s = {each: dice.expovariate(each.a_day / DAY_S) for each in EVENTS}
    for step in range(round(days * DAY_S / EVERY_S)):
        now_s = step * EVERY_S
        # Nobody comes for a quarter of the day.
        rate = peak * max(math.sin(2 * math.pi * now_s / DAY_S) + 0.7, 0.0) / 1.7
        period = Period(_poisson(dice, rate * dice.expovariate(1.0)))
        for sqlstate, share in _EVERYDAY.items() if period.succeeded else ():
            period.fail(sqlstate, _poisson(dice, share * period.succeeded))
        for event in [each for each, at_s in next_s.items() if at_s <= now_s]:
            until_s = now_s + dice.uniform(event.shortest_s, event.longest_s)
            going[event] = now_s, until_s, dice.randint(1, 4)
            next_s[event] = until_s + 120 + dice.expovariate(event.a_day / DAY_S)
        going = {event: times for event, times in going.items() if now_s < times[1]}
        for event, (began_s, _, size) in going.items():
            event.effect(period, dice, now_s - began_s, size)
        yield period, [each.name for each in going]
