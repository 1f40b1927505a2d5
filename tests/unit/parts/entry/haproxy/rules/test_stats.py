"""What an entry reads from HAProxy's statistics."""

from dataclasses import replace

import pytest

from flightmode.model.web.entry import AppState, EntryMachine, EntryRequests, EntrySite, MachineDrain, MaintenanceMode
from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.model.web.haproxy import HaproxyStatsRow, HaproxyWorker, HaproxyWorkers
from flightmode.parts.entry.haproxy.rules.stats import (
    RequestCounts,
    plan_runtime_commands,
    read_app_states,
    update_request_counts,
)

MACHINES = tuple(EntryMachine(name, name, ()) for name in "ab")
SETTINGS = EntrySettings("a", EntrySite(("shop.test",), MACHINES), ())
UP = HaproxyStatsRow("UP", 1, check="L7OK")
ROWS = {
    **dict.fromkeys(("apps/on.a", "apps/on.b", "apps/last-resort", "local/app"), UP),
    "switches/maintenance": HaproxyStatsRow("MAINT"),
}


def worker(changed: dict[str, HaproxyStatsRow], pid: int = 1) -> HaproxyWorker:
    return HaproxyWorker(pid, ROWS | changed)


def counts_after(*looks: dict[int, tuple[int, int]], every_s: float = 5.0) -> RequestCounts:
    counts = RequestCounts()
    for number, look in enumerate(looks):
        current, *old = (
            HaproxyWorker(pid, {"customers": HaproxyStatsRow(answered=answered, failed=failed)})
            for pid, (answered, failed) in look.items()
        )
        counts = update_request_counts(counts, HaproxyWorkers(current, tuple(old)), number * every_s)
    return counts


def sums(counts: RequestCounts) -> tuple[int, int]:
    return sum(e.requests for e in counts.intervals), sum(e.failed for e in counts.intervals)


def test_a_server_returns_before_another_leaves() -> None:
    assert plan_runtime_commands(SETTINGS, EntryRequests(), worker({})) == []
    assert plan_runtime_commands(
        SETTINGS,
        EntryRequests((MachineDrain("a"),)),
        worker({"apps/on.b": HaproxyStatsRow("DRAIN")}),
    ) == [
        "set weight apps/on.b 1",
        "set weight apps/on.a 0",
        "set weight apps/last-resort 0",
    ]


def test_the_maintenance_page_comes_first_and_goes_last() -> None:
    on = plan_runtime_commands(SETTINGS, EntryRequests((MachineDrain("b"),), MaintenanceMode()), worker({}))
    assert on == ["set server switches/maintenance state ready", "set weight apps/on.b 0"]
    during = worker({"switches/maintenance": HaproxyStatsRow("no check"), "apps/on.b": HaproxyStatsRow("DRAIN")})
    off = plan_runtime_commands(SETTINGS, EntryRequests(), during)
    assert off == ["set weight apps/on.b 1", "set server switches/maintenance state maint"]


def test_requests_under_way_include_old_workers_and_those_from_other_entries() -> None:
    busy = replace(UP, under_way=1)
    old = worker({"apps/on.a": busy, "apps/on.b": busy, "apps/last-resort": busy}, pid=2)
    workers = HaproxyWorkers(worker({"local/app": busy}), (old,))
    assert [each.under_way for each in read_app_states(SETTINGS, workers, ())] == [3, 1]
    unknown = HaproxyWorkers(worker({}), silent=1)
    assert [each.under_way for each in read_app_states(SETTINGS, unknown, ())] == [1, 1]


@pytest.mark.parametrize("backend", ["direct-customers", "apps", "local"])
def test_a_drain_waits_for_the_requests_at_the_scheduler(backend: str) -> None:
    workers = HaproxyWorkers(worker({f"{backend}/scheduler": replace(UP, under_way=2)}))
    assert [app.under_way for app in read_app_states(SETTINGS, workers, ())] == [2, 0]


@pytest.mark.parametrize(
    ("row", "evidence"),
    [
        (HaproxyStatsRow("UP 1/2", 1, check="L7TOUT"), ""),
        (HaproxyStatsRow("DRAIN", 0, check="L7OK"), ""),
        (HaproxyStatsRow("DOWN", 0, check="L4CON"), "the connection is refused"),
        (HaproxyStatsRow("DOWN 1/2", 1, check="L7STS", check_status="400"), "HTTP 400"),
        (HaproxyStatsRow("UP 1/2", 1, check="INI"), "it is not checked yet"),
        (HaproxyStatsRow("MAINT", 1), "it is disabled in HAProxy: MAINT"),
        (
            HaproxyStatsRow("MAINT (resolution)", 1),
            "its host name was not found when HAProxy started",
        ),
    ],
)
def test_an_application_is_up_only_if_a_check_has_passed(row: HaproxyStatsRow, evidence: str) -> None:
    app, _ = read_app_states(SETTINGS, HaproxyWorkers(worker({"apps/on.a": row})), ())
    assert app == AppState("a", not evidence, row.weight == 0, 0, evidence, is_unsettled=row.check == "L7TOUT")


def test_an_application_is_unsettled_while_the_requests_of_other_entries_are_turned_away() -> None:
    rising = worker({"local/app": HaproxyStatsRow("DOWN 1/2", 1, check="L7OK")})
    assert [each.is_unsettled for each in read_app_states(SETTINGS, HaproxyWorkers(rising), ())] == [True, False]


def test_a_reload_does_not_change_what_is_known_of_an_application() -> None:
    before = AppState("a", is_up=True), AppState("b", is_up=False, evidence="HTTP 500")
    fresh = worker(dict.fromkeys(("apps/on.a", "apps/on.b"), HaproxyStatsRow("UP 1/2", 1, check="INI")))
    assert read_app_states(SETTINGS, HaproxyWorkers(fresh), before) == before


def test_counts_begin_with_the_controller_and_go_on_across_reloads() -> None:
    looks = {1: (900, 90)}, {1: (910, 91)}, {2: (5, 2), 1: (911, 91)}, {2: (6, 2)}, {2: (1, 0)}
    counts = counts_after(*looks)
    assert (sums(counts), counts.window_s) == ((18, 3), 20)


def test_a_worker_that_was_silent_does_not_count_twice() -> None:
    old, current = (
        HaproxyWorker(1, {"customers": HaproxyStatsRow(answered=7)}),
        HaproxyWorker(2, {}),
    )
    counts = update_request_counts(RequestCounts(), HaproxyWorkers(current, (old,)), 0)
    counts = update_request_counts(counts, HaproxyWorkers(current, silent=1), 5)
    assert sums(update_request_counts(counts, HaproxyWorkers(current, (old,)), 10)) == (0, 0)


def test_the_refusals_of_a_scheduler_are_no_failed_requests_even_if_another_worker_has_made_them() -> None:
    counts = update_request_counts(RequestCounts(), HaproxyWorkers(HaproxyWorker(1, {})), 0)
    old = HaproxyWorker(1, {"customers": HaproxyStatsRow(answered=100, failed=42)})
    current = HaproxyWorker(2, {"apps": HaproxyStatsRow(denied=40)})
    assert sums(update_request_counts(counts, HaproxyWorkers(current, (old,)), 5)) == (60, 2)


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
