"""The totals of a proxy and of an entry only grow, and a pause is reported once."""

from typing import Any

from flightmode.model.traffic.traffic_totals import ProxyPause, TrafficTotals
from flightmode.model.web.haproxy import HaproxyStatsRow, HaproxyWorker, HaproxyWorkers
from flightmode.parts.entry.haproxy.rules.config import CUSTOMERS
from flightmode.parts.entry.haproxy.rules.stats import RequestCounts, update_request_counts
from flightmode.proxy.cumulative_stats import TotalsAccumulator


def stats(uptime_s: float, *pools: object, held: int = 0, pauses: Any = ()) -> dict[str, Any]:
    told = [{"began_s": began, "ended_s": ended, "clients": 2} for began, ended in pauses]
    rest = {"bounds_s": [1.0], "logins": {"failed": []}, "holds": {"now": held, "pauses": told}}
    return {"uptime_s": uptime_s, "pools": pools, **rest}


def pool(name: str, count: int) -> dict[str, Any]:
    kinds = (("23505", False), ("23505", True), ("25P02", False))
    errors = [{"sqlstate": code, "by_hand": by_hand, "count": 1} for code, by_hand in kinds]
    counts = {"succeeded": count, "lasted": {"counts": [count, 1]}, "errors": errors}
    return {"database": name, "user": "app", **counts}


def test_a_pool_that_goes_away_keeps_its_counts() -> None:
    tally = TotalsAccumulator("1")
    tally.add_stats(stats(5, pool("a", 10), pool("b", 7)))
    assert tally.add_stats(stats(10, pool("a", 12))) == TrafficTotals("1", 10, 19, 2, (19, 2), (("23505", 2),))


def test_the_pauses_of_all_threads_are_one_once_it_is_over() -> None:
    tally, threads = TotalsAccumulator("1"), [(3.25, 3.5), (3.0, 3.375)]
    assert not tally.add_stats(stats(4, pauses=threads)).pauses
    assert not tally.add_stats(stats(9, pauses=threads, held=1)).pauses
    for uptime_s in (14, 19):
        assert tally.add_stats(stats(uptime_s, pauses=threads)).pauses == (ProxyPause(3.0, 0.5, 4),)


def test_an_entry_counts_from_its_first_look_across_reloads() -> None:
    counts = RequestCounts()
    for now_s, pid, answered, failed in ((100, 1, 50, 5), (200, 1, 60, 7), (300, 2, 4, 1)):
        worker = HaproxyWorker(pid, {CUSTOMERS: HaproxyStatsRow(answered=answered, failed=failed)})
        counts = update_request_counts(counts, HaproxyWorkers(worker), now_s)
    assert counts.lifetime_totals("x") == TrafficTotals("x", 200, 11, 3)


def test_a_drill_s_writer_is_no_customer() -> None:
    alone = TotalsAccumulator("1").add_stats(stats(5, pool("a", 10)))
    assert TotalsAccumulator("1").add_stats(stats(5, pool("a", 10), pool("flightmode_drills", 99))) == alone
