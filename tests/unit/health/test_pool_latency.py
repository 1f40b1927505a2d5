"""A query that becomes slow is judged against its pool's usual latency."""

import pytest

from flightmode.health.finding import Finding
from flightmode.model.traffic.proxy_traffic import EVERY_S, SLOW_S
from simulator.traffic.proxy import Period, Proxy

Workers = tuple[tuple[int, float, float], ...]
"""Groups of clients: their number, how long a transaction takes, and how often each client begins one at most."""

BUSY: Workers = ((4, 0.005, 0.2),)
TRICKLE: Workers = ((1, 0.005, 1.5),)


def play(proxy: Proxy, workers: Workers, for_s: float) -> list[tuple[Finding, ...]]:
    findings = []
    for sample in range(int(for_s / EVERY_S)):
        durations_s: list[float] = []
        for clients, duration_s, every_s in workers:
            cycle_s = max(duration_s, every_s)
            ended = int((sample + 1) * EVERY_S / cycle_s) - int(sample * EVERY_S / cycle_s)
            durations_s += [duration_s] * (clients * ended)
        slow = sum(duration_s > SLOW_S for duration_s in durations_s)
        findings.append(proxy.after(Period(len(durations_s), slow=slow, durations_s=tuple(durations_s))))
    return findings


SLOWDOWNS: dict[str, tuple[Workers, Workers]] = {
    "four workers take 4 s": (BUSY, ((4, 4.0, 0),)),
    "four workers that never rested take 4 s": (((4, 0.2, 0),), ((4, 4.0, 0),)),
    "two workers take 1.5 s": (((2, 0.005, 0.2),), ((2, 1.5, 0),)),
    "as many transactions end as before": (((20, 0.005, 4),), ((20, 3.0, 4),)),
    "one slow page occupies most workers": (BUSY, ((3, 4.0, 0), (1, 0.005, 0.2))),
}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("name", SLOWDOWNS)
def test_a_slowdown_is_found_in_half_a_minute_stays_found_and_ends(name: str) -> None:
    usual, slow = SLOWDOWNS[name]
    proxy = Proxy()
    assert not any(play(proxy, usual, 90))
    findings = play(proxy, slow, 900)
    assert all(findings[5:])
    (finding,) = findings[-1]
    assert (finding.code, finding.hurts) == ("FM975", True)
    assert finding.what.endswith("ms is usual")
    assert not any(play(proxy, usual, 300)[4:])


ORDINARY: dict[str, tuple[Workers, Workers]] = {
    "the pool is always slow": (((8, 4.0, 0),), ((8, 4.9, 0),)),
    "a slow pool begins to work": ((), ((8, 4.0, 0),)),
    "fast traffic ends beside slow traffic": ((*BUSY, (4, 3.0, 0)), ((4, 3.0, 0),)),
    "one nightly report": (TRICKLE, (*TRICKLE, (1, 200.0, 0))),
    "one job begins as traffic ends": (BUSY, ((1, 4.0, 0),)),
    "parallel jobs beside a trickle": (TRICKLE, (*TRICKLE, (4, 2.0, 0))),
    "parallel jobs by day": (BUSY, (*BUSY, (4, 4.0, 0))),
    "a hundred times as slow, and still fast": (BUSY, ((4, 0.5, 0),)),
}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("name", ORDINARY)
def test_an_ordinary_day_is_no_slowdown(name: str) -> None:
    before, after = ORDINARY[name]
    proxy = Proxy()
    assert not any(play(proxy, before, 120) + play(proxy, after, 600))


def test_parallel_jobs_on_a_site_with_a_few_visitors_are_no_slowdown() -> None:
    proxy = Proxy()
    for _ in range(8):
        play(proxy, (), 15)
        play(proxy, ((1, 0.005, 0.25),), 5)
    assert not any(play(proxy, ((2, 2.0, 0),), 120))


@pytest.mark.parametrize("job_s", [15, 30, 45])
def test_a_fast_job_that_goes_on_with_two_slow_statements_is_no_slowdown(job_s: int) -> None:
    proxy = Proxy()
    assert not any(play(proxy, (), 120) + play(proxy, BUSY, job_s) + play(proxy, ((2, 4.0, 0),), 300))


def test_a_slowdown_is_found_soon_after_traffic_has_begun() -> None:
    proxy = Proxy()
    play(proxy, (), 60)
    play(proxy, BUSY, 20)
    assert play(proxy, ((4, 4.0, 0),), 30)[-1]


def test_a_stall_of_ten_seconds_is_no_slowdown() -> None:
    proxy = Proxy()
    assert not any(play(proxy, BUSY, 90) + play(proxy, ((20, 4.0, 0),), 10) + play(proxy, BUSY, 60))


def test_a_short_relief_does_not_make_the_slowdown_usual() -> None:
    proxy = Proxy()
    play(proxy, BUSY, 90)
    play(proxy, ((4, 4.0, 0),), 300)
    assert not play(proxy, (), 20)[-1]
    assert play(proxy, ((4, 4.0, 0),), 30)[-1]
