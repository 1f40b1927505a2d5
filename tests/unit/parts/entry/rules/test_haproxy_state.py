"""What an entry reads from HAProxy's statistics."""

from dataclasses import replace

import pytest

from flightmode.model.entry import AppState, Drain, EntryMachine, Maintenance, Site, Wishes
from flightmode.model.entry_settings import EntrySettings
from flightmode.model.haproxy import Row, Worker, Workers
from flightmode.parts.entry.rules.haproxy_state import Counts, apps_of, commands, counted

MACHINES = tuple(EntryMachine(name, name, ()) for name in "ab")
SETTINGS = EntrySettings("a", Site(("shop.test",), MACHINES), ())
UP = Row("UP", 1, check="L7OK")
ROWS = {
    **dict.fromkeys(("apps/on.a", "apps/on.b", "apps/last-resort", "local/app"), UP),
    "switches/maintenance": Row("MAINT"),
}


def worker(changed: dict[str, Row], pid: int = 1) -> Worker:
    return Worker(pid, ROWS | changed)


def counts_after(*looks: dict[int, tuple[int, int]], every_s: float = 5.0) -> Counts:
    counts = Counts()
    for number, look in enumerate(looks):
        current, *old = (
            Worker(pid, {"customers": Row(answered=answered, failed=failed)})
            for pid, (answered, failed) in look.items()
        )
        counts = counted(counts, Workers(current, tuple(old)), number * every_s)
    return counts


def sums(counts: Counts) -> tuple[int, int]:
    return sum(e.requests for e in counts.intervals), sum(e.failed for e in counts.intervals)


def test_a_server_returns_before_another_leaves() -> None:
    assert commands(SETTINGS, Wishes(), worker({})) == []
    assert commands(SETTINGS, Wishes((Drain("a"),)), worker({"apps/on.b": Row("DRAIN")})) == [
        "set weight apps/on.b 1",
        "set weight apps/on.a 0",
        "set weight apps/last-resort 0",
    ]


def test_the_maintenance_page_comes_first_and_goes_last() -> None:
    on = commands(SETTINGS, Wishes((Drain("b"),), Maintenance()), worker({}))
    assert on == ["set server switches/maintenance state ready", "set weight apps/on.b 0"]
    during = worker({"switches/maintenance": Row("no check"), "apps/on.b": Row("DRAIN")})
    off = commands(SETTINGS, Wishes(), during)
    assert off == ["set weight apps/on.b 1", "set server switches/maintenance state maint"]


def test_requests_under_way_include_old_workers_and_those_from_other_entries() -> None:
    busy = replace(UP, under_way=1)
    old = worker({"apps/on.a": busy, "apps/on.b": busy, "apps/last-resort": busy}, pid=2)
    workers = Workers(worker({"local/app": busy}), (old,))
    assert [each.under_way for each in apps_of(SETTINGS, workers, ())] == [3, 1]
    unknown = Workers(worker({}), silent=1)
    assert [each.under_way for each in apps_of(SETTINGS, unknown, ())] == [1, 1]


@pytest.mark.parametrize(
    ("row", "evidence"),
    [
        (Row("UP 1/2", 1, check="L7TOUT"), ""),
        (Row("DRAIN", 0, check="L7OK"), ""),
        (Row("DOWN", 0, check="L4CON"), "the connection is refused"),
        (Row("DOWN 1/2", 1, check="L7STS", check_status="400"), "HTTP 400"),
        (Row("UP 1/2", 1, check="INI"), "it is not checked yet"),
        (Row("MAINT", 1), "it is disabled in HAProxy: MAINT"),
        (Row("MAINT (resolution)", 1), "its host name was not found when HAProxy started"),
    ],
)
def test_an_application_is_up_only_if_a_check_has_passed(row: Row, evidence: str) -> None:
    app, _ = apps_of(SETTINGS, Workers(worker({"apps/on.a": row})), ())
    assert app == AppState("a", not evidence, row.weight == 0, 0, evidence)


def test_a_reload_does_not_change_what_is_known_of_an_application() -> None:
    before = AppState("a", is_up=True), AppState("b", is_up=False, evidence="HTTP 500")
    fresh = worker(dict.fromkeys(("apps/on.a", "apps/on.b"), Row("UP 1/2", 1, check="INI")))
    assert apps_of(SETTINGS, Workers(fresh), before) == before


def test_counts_begin_with_the_controller_and_go_on_across_reloads() -> None:
    looks = {1: (900, 90)}, {1: (910, 91)}, {2: (5, 2), 1: (911, 91)}, {2: (6, 2)}, {2: (1, 0)}
    counts = counts_after(*looks)
    assert (sums(counts), counts.window_s) == ((18, 3), 20)


def test_a_worker_that_was_silent_does_not_count_twice() -> None:
    old, current = Worker(1, {"customers": Row(answered=7)}), Worker(2, {})
    counts = counted(Counts(), Workers(current, (old,)), 0)
    counts = counted(counts, Workers(current, silent=1), 5)
    assert sums(counted(counts, Workers(current, (old,)), 10)) == (0, 0)


def test_counts_cover_at_most_a_minute() -> None:
    counts = counts_after(*({1: (number, number)} for number in range(20)))
    assert (sums(counts), counts.window_s, counts.failing_s) == ((12, 12), 60, 95)


def test_a_failure_lasts_until_requests_succeed_or_a_minute_has_had_none() -> None:
    failing = {1: (0, 0)}, {1: (5, 0)}, {1: (9, 1)}
    assert counts_after(*failing, {1: (9, 1)}, {1: (10, 2)}).failing_s == 15
    assert counts_after(*failing, {1: (10, 1)}).failing_s == 0
    assert counts_after(*failing, *[{1: (9, 1)}] * 12).failing_s == 0


def test_one_burst_does_not_grow_longer_while_no_request_comes() -> None:
    assert counts_after({1: (0, 0)}, *[{1: (30, 30)}] * 8).failing_s == 5
