"""What clients got, sample by sample: an outage is found in time, and an ordinary day is none."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from flightmode.health.client_findings import check_proxy_reports
from flightmode.health.facts import CustomerEvidence, ExpectedReporters, Heard
from flightmode.health.finding import Finding
from flightmode.health.proxy_traffic_window import TrafficWindow, add_sample, build_traffic_report
from flightmode.model.traffic.customer_verdict import HarmCause, HarmCauses
from flightmode.model.traffic.proxy_traffic import (
    EVERY_S,
    GAVE_UP,
    STALLED_S,
    ErrorCount,
    IdleProbeResult,
    PoolCounts,
    PoolQueue,
    PoolTraffic,
    ProxySample,
    ProxyTraffic,
    RecentErrors,
)
from simulator.traffic.proxy import Period, Proxy

Script = Callable[[float], Period]
"""What clients get in the period that ends so many seconds after the trouble began."""

WITHIN_S = 45.0
"""The steward needs up to 13 s more, and the phone must ring within 60 s."""


def play(proxy: Proxy, script: Script, for_s: float) -> list[tuple[Finding, ...]]:
    return [proxy.after(script(EVERY_S * n)) for n in range(1, int(for_s / EVERY_S) + 1)]


def busy(_: float) -> Period:
    return Period(100)


def quiet(_: float) -> Period:
    return Period()


def site(before: Script = busy, expected: ExpectedReporters | None = None) -> Proxy:
    proxy = Proxy(expected)
    assert not any(play(proxy, before, 90))
    return proxy


def stuck(clients: int, succeeded: int = 0, locked: int = 0) -> Script:
    def period(age_s: float) -> Period:
        late = age_s >= STALLED_S
        queue = PoolQueue(stalled=clients * late, oldest_statement_s=age_s)
        return Period(succeeded, queue=queue, lock_waiters=locked * late)

    return period


def is_due(age_s: float, every_s: float) -> bool:
    return (age_s - EVERY_S) % every_s == 0


def failing(sqlstate: str, count: int, succeeded: int = 0, every_s: float = EVERY_S) -> Script:
    return lambda age_s: Period(succeeded, {sqlstate: count * is_due(age_s, every_s)})


def refused(sqlstate: str, succeeded: int = 0, every_s: float = EVERY_S) -> Script:
    return lambda age_s: Period(succeeded, refused={sqlstate: 3 * is_due(age_s, every_s)})


OUTAGES: dict[str, tuple[Script, str, str]] = {
    "eight clients wait, and the others go on": (stuck(8, 100), "FM975", "8 clients have waited"),
    "three clients wait for a lock": (stuck(3, 100, locked=3), "FM975", "3 clients have waited"),
    "both workers wait for a lock": (stuck(2, locked=2), "FM975", "2 clients have waited"),
    "both workers hang": (stuck(2), "FM975", "for an answer"),
    "the pool is full": (
        lambda age_s: Period(100, queue=PoolQueue(4, age_s)),
        "FM975",
        "4 clients have waited up to 15 s for a connection",
    ),
    "everybody queues for seconds": (lambda _: Period(20, slow_waits=20), "FM975", "for seconds"),
    "everything is slow": (lambda _: Period(3, slow=3), "FM975", "traffic has collapsed"),
    "one slow page occupies the workers": (lambda _: Period(25, slow=4), "FM975", "took over 5 s"),
    "workers are killed by their timeout": (failing(GAVE_UP, 3, every_s=30), "FM975", "gave up"),
    "three workers retry in step": (refused("53300", 50, every_s=20), "FM975", "text of 53300"),
    "the application's password is wrong": (refused("28P01"), "FM682", "text of 28P01"),
    "a damaged page": (failing("XX001", 1, 1000, every_s=10), "FM682", "text of XX001"),
    "a full disk": (failing("53100", 1, 1000), "FM682", "text of 53100"),
    "a sequence has run out": (failing("2200H", 1, 1000), "FM682", "text of 2200H"),
    "the writes meet wraparound": (failing("54000", 2, 100), "FM682", "text of 54000"),
    "an integer key is full": (failing("22003", 2, 100), "FM682", "text of 22003"),
    "a column is missing": (failing("42703", 10, 90), "FM682", "text of 42703"),
    "a new column is NOT NULL": (failing("23502", 10, 90), "FM682", "text of 23502"),
    "a trigger refuses everything": (failing("P0001", 60, 40), "FM682", "text of P0001"),
    "an unknown cause": (failing("ZZ999", 10, 90), "FM682", "text of ZZ999"),
    "few requests, and all fail": (failing("42P01", 1, every_s=15), "FM682", "text of 42P01"),
}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("name", OUTAGES)
def test_an_outage_is_found_in_time_stays_found_and_ends(name: str) -> None:
    script, code, words = OUTAGES[name]
    proxy = site()
    found = play(proxy, script, 900)
    first = next(index for index, each in enumerate(found) if each)
    assert (first + 1) * EVERY_S <= WITHIN_S
    (finding,) = found[first]
    assert (finding.code, finding.node, finding.hurts) == (code, "web", True)
    assert words in finding.what
    assert all(found[first:])
    assert not any(play(proxy, busy, 120)[12:])


ORDINARY: dict[str, tuple[Script, Script]] = {
    "a quiet night": (quiet, quiet),
    "traffic ends": (busy, quiet),
    "only unique violations": (busy, failing("23505", 500)),
    "only syntax errors": (quiet, failing("42601", 5)),
    "a tenth is bad input": (busy, failing("22P02", 10, 90)),
    "a fifth is retried": (busy, failing("40001", 20, 80)),
    "a rare page is broken": (busy, failing("42703", 2, 100)),
    "one broken job a minute": (quiet, failing("42P01", 1, every_s=60)),
    "typos in psql": (quiet, lambda _: Period(by_hand={"42703": 3})),
    "a wrong file name in psql": (quiet, lambda _: Period(by_hand={"58P01": 1})),
    "a tenth violates a check": (busy, failing("23514", 10, 90)),
    "a wrong password beside the application": (busy, refused("28P01", 100)),
    "a wrong password when a trickle pauses": (lambda _: Period(2), refused("28P01")),
    "a wrong password at night": (quiet, refused("28P01")),
    "one long report when traffic ends": (busy, stuck(1)),
    "four long reports by day": (busy, stuck(4, 100)),
    "four long reports at night": (quiet, stuck(4)),
    "two wait for a lock, and the others go on": (busy, stuck(2, 100, locked=2)),
    "a batch of slow transactions at night": (quiet, lambda _: Period(2, slow=2)),
    "traffic ends beside a slow batch": (
        lambda _: Period(100, slow=2),
        lambda _: Period(2, slow=2),
    ),
    "a slow batch begins, and the others go on": (busy, lambda _: Period(100, slow=4)),
    "a failover": (
        busy,
        lambda age_s: Period(50, {"08006": 80}, slow_waits=50) if age_s <= 10 else Period(50),
    ),
    "connections run out once": (busy, refused("53300", 9, every_s=999)),
    "a deploy's burst after a stray error": (
        busy,
        lambda age_s: Period(10, {"42703": {5: 1, 30: 40, 35: 40}.get(int(age_s), 0)}),
    ),
}


@pytest.mark.parametrize("name", ORDINARY)
def test_an_ordinary_day_raises_nothing(name: str) -> None:
    before, script = ORDINARY[name]
    assert not any(play(site(before), script, 300))


def test_a_total_outage_is_not_diluted_by_the_successes_before_it() -> None:
    (finding,) = play(site(), failing("42P01", 10), 30)[-1]
    assert finding.what.startswith("60 of the last 60 transactions")


def test_clients_that_always_wait_are_not_blamed_when_traffic_ends() -> None:
    proxy = site(stuck(2, 100))
    waiting = PoolQueue(stalled=2, oldest_statement_s=999)
    assert not any(play(proxy, lambda _: Period(queue=waiting), 300))


def test_an_old_wrong_password_is_not_blamed_when_traffic_ends() -> None:
    assert not any(play(site(refused("28P01", 100)), refused("28P01"), 300))


def test_a_background_role_raises_only_faults_of_the_server() -> None:
    expected = ExpectedReporters(background_roles=("app",))
    assert not any(play(site(expected=expected), stuck(9), 60))
    assert not any(play(site(expected=expected), failing("42703", 50), 60))
    assert any(play(site(expected=expected), failing("XX001", 1), 60))


def test_rows_without_a_partition_are_no_bad_input() -> None:
    proxy = site()
    play(proxy, failing("23514", 2, 100), 30)
    (pool,) = proxy.traffic.pools
    one = replace(pool.failures[0], message='no partition of relation "events" found for row')
    (finding,) = found_in(ProxyTraffic(pools=(replace(pool, failures=(one,)),)))
    assert "no partition" in finding.what


def found_in(traffic: ProxyTraffic, causes: HarmCauses | None = None, ago_s: float = 0.0) -> list[Finding]:
    heard = Heard("web", ago_s, traffic)
    return list(check_proxy_reports(CustomerEvidence(proxies=(heard,), causes=causes or HarmCauses())))


FAULTS = ("53300", "XX001")
WAITING = PoolTraffic("shop", "app", queue=PoolQueue(3, 20.0))


def test_a_cause_explains_the_waits_but_raises_nothing_alone() -> None:
    causes = HarmCauses(9, (HarmCause("9 sessions wait behind ALTER TABLE", "flightmode first-aid"),))
    assert found_in(ProxyTraffic(), causes) == []
    (finding,) = found_in(ProxyTraffic(pools=(WAITING,)), causes)
    assert finding.what.endswith(": 9 sessions wait behind ALTER TABLE")
    assert finding.remedy == "flightmode first-aid"


def test_an_error_gets_only_the_cause_that_explains_it() -> None:
    causes = HarmCauses(0, (HarmCause("a lock"), HarmCause("cron holds 90", "stop cron", "53300")))
    full, damaged = (RecentErrors(each, "no", total=9, bursts=3, lasted_s=10) for each in FAULTS)
    found = found_in(ProxyTraffic(refused=(full, damaged)), causes)
    assert [(each.what.rpartition(": ")[2], each.remedy) for each in found] == [
        ("cron holds 90", "stop cron"),
        ("no (SQLSTATE XX001)", "flightmode explain FM682"),
    ]


def test_reports_beside_a_trickle_are_not_blamed_when_that_pauses() -> None:
    proxy = site()
    assert not any(play(proxy, stuck(3, 1), 120))
    waiting = PoolQueue(stalled=3, oldest_statement_s=999)
    assert not any(play(proxy, lambda _: Period(queue=waiting), 120))


def test_a_forgotten_pause_is_named() -> None:
    paused = replace(WAITING, queue=replace(WAITING.queue, paused=True))
    assert "RESUME" in found_in(ProxyTraffic(pools=(paused,)))[0].what


def test_an_old_report_is_not_judged() -> None:
    assert found_in(ProxyTraffic(pools=(WAITING,)), ago_s=21) == []


def test_a_proxy_gets_few_findings_and_its_text_stays_text() -> None:
    pools = tuple(replace(WAITING, database=f"shop\x1b[2J{n}") for n in range(60))
    found = found_in(ProxyTraffic(pools=pools))
    assert len(found) == 3
    assert all(each.what.isprintable() for each in found)


def test_an_idle_proxy_that_cannot_reach_the_primary_is_found_after_a_failover_s_time() -> None:
    assert found_in(ProxyTraffic(probed=IdleProbeResult(8.0, "refused"))) == []
    (finding,) = found_in(ProxyTraffic(probed=IdleProbeResult(16.0, "refused")))
    assert (finding.code, finding.what[-7:]) == ("FM683", "refused")


def test_a_pool_that_was_made_anew_counts_from_zero() -> None:
    def sample(now_s: float, count: int) -> ProxySample:
        return ProxySample(now_s, (PoolCounts("shop", "app", count, errors=(ErrorCount("X", count),)),))

    (pool,) = build_traffic_report(add_sample(add_sample(TrafficWindow(), sample(5, 900)), sample(10, 7))).pools
    assert (pool.successes, pool.failures[0].timeline) == ((900, 7), (900, 7))
