"""The limit of the heavy lane follows what ordinary customers get."""

from dataclasses import replace

import pytest

from flightmode.model.web.entry import EntrySite
from flightmode.parts.entry.haproxy.rules.lanes_limit import (
    HeavyLimit,
    LaneSample,
    adjust_heavy_limit,
    count_direct_requests,
    count_initial_limit,
)

SITE = EntrySite(("shop.example.org",), (), app_threads=50)
HANGING = LaneSample(running=(10, 10), queued=100, ordinary_requests=20)
TURNING = replace(HANGING, heavy_answers=20)
LATE = replace(TURNING, late_answers=10)
IDLE = LaneSample(running=(0, 0), ordinary_requests=20)


def follow(*samples: LaneSample, start: float = 10, site: EntrySite = SITE) -> int:
    limit = HeavyLimit(start)
    for sample in samples:
        limit = adjust_heavy_limit(site, limit, sample)
    return int(limit.requests)


@pytest.mark.parametrize("threads", [10, 50, 200])
@pytest.mark.parametrize("pool_size", [5, 20, 500])
def test_a_flood_begins_below_the_pool_and_below_one_of_two_workers(threads: int, pool_size: int) -> None:
    site = replace(SITE, app_threads=threads, pool_size=pool_size)
    assert count_direct_requests(site) + count_initial_limit(site) < min(threads / 2, pool_size)


def test_a_page_that_hangs_gets_no_more_threads_even_when_nobody_else_asks() -> None:
    assert follow(*[HANGING] * 100) == 10
    assert follow(*[replace(HANGING, ordinary_requests=0)] * 100) == 10


def test_the_limit_rises_by_one_each_time_the_lane_has_turned_over() -> None:
    assert follow(*[replace(HANGING, heavy_answers=5)] * 8) == 12


def test_a_burst_of_answers_after_a_failover_raises_the_limit_by_one() -> None:
    assert follow(replace(HANGING, heavy_answers=900)) == 11


def test_a_tenth_of_the_threads_stays_free_while_others_ask() -> None:
    assert follow(*[TURNING] * 100) + count_direct_requests(SITE) == 45


def test_one_of_two_synchronous_workers_stays_free_while_others_ask() -> None:
    assert follow(*[TURNING] * 100, start=1, site=replace(SITE, app_threads=2)) == 1


def test_a_page_that_is_alone_soon_gets_nearly_all_threads() -> None:
    alone = [replace(TURNING, ordinary_requests=0)] * 12
    assert follow(*alone) + count_direct_requests(SITE) == 45
    assert follow(*alone, start=1, site=replace(SITE, app_threads=2)) == 1


def test_each_sample_with_late_customers_halves_the_limit_down_to_one() -> None:
    assert [follow(*[LATE] * count) for count in (1, 2, 3, 9)] == [5, 2, 1, 1]


def test_the_limit_stays_for_a_moment_after_late_customers() -> None:
    assert follow(LATE, TURNING, TURNING) == 5
    assert follow(LATE, TURNING, TURNING, TURNING) == 6


@pytest.mark.parametrize(("late", "ordinary"), [(1, 1), (5, 100)])
def test_a_few_late_answers_do_not_lower_the_limit(late: int, ordinary: int) -> None:
    assert follow(replace(HANGING, late_answers=late, ordinary_requests=ordinary)) == 10


def test_late_answers_without_a_queue_do_not_lower_the_limit() -> None:
    assert follow(replace(LATE, queued=0)) == 10


@pytest.mark.parametrize("start", [1, 40])
def test_the_limit_returns_step_by_step_after_a_flood(start: int) -> None:
    assert abs(follow(IDLE, start=start) - start) == 1
    assert follow(*[IDLE] * 60, start=start) == 10


def test_long_polls_keep_their_threads() -> None:
    assert follow(*[replace(IDLE, running=(25, 3))] * 60, start=40) == 30
