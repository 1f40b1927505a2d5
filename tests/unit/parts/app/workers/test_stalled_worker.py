"""A worker is restarted only while it is idle and a task waits, and not often."""

import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.model.app import app_report
from flightmode.parts.app.workers.rules.stalls import (
    Activity,
    Remedy,
    StallHistory,
    WorkerLook,
    decide_remedy,
    describe_stall,
)
from tests.unit.health.workers_setup import HOLDER, build_status
from tests.unit.parts.app.workers.application_setup import FakeRoot

STALLED = WorkerLook("0", "server", Activity.IDLE, ("task mail",), is_pool_idle=True)


def run_hour(
    look_at: Callable[[int], WorkerLook | None], *, obeys: bool = True
) -> tuple[dict[int, Remedy], dict[int, str]]:
    """Return the remedies, and each change of the report, by minute."""
    history = StallHistory()
    remedies: dict[int, Remedy] = {}
    reports = {0: ""}
    process = 0
    for minute in range(60):
        look = look_at(minute)
        history, remedy = decide_remedy(history, look and replace(look, process=str(process)), 60.0 * minute)
        if remedy is not Remedy.NONE:
            remedies[minute] = remedy
            process += obeys or remedy is Remedy.KILL
        state, _ = describe_stall(history, 60.0 * minute) or ("", "")
        if state != reports[max(reports)]:
            reports[minute] = state
    return remedies, {minute: state for minute, state in reports.items() if minute}


def test_a_restart_that_helps_is_reported_for_a_while() -> None:
    outcome = run_hour(lambda minute: STALLED if minute <= 3 else replace(STALLED, heads=()))
    assert outcome == ({3: Remedy.TERMINATE}, {3: "restarted", 18: ""})


def test_a_task_that_no_restart_moves_causes_three_restarts_and_an_alarm() -> None:
    remedies, reports = run_hour(lambda _: STALLED)
    assert remedies == dict.fromkeys((3, 13, 23), Remedy.TERMINATE)
    assert reports == {3: "restarted", 6: "uncured"}


@pytest.mark.parametrize(
    "look_at",
    [
        pytest.param(lambda minute: replace(STALLED, heads=(f"{minute} mail",)), id="tasks come as fast as they go"),
        pytest.param(lambda _: replace(STALLED, activity=Activity.BUSY), id="a long task"),
        pytest.param(lambda minute: STALLED if minute % 3 else None, id="the cache is often away"),
        pytest.param(lambda minute: replace(STALLED, cache_server=str(minute // 3)), id="the cache fails over"),
    ],
)
def test_a_worker_is_left_alone(look_at: Callable[[int], WorkerLook | None]) -> None:
    assert run_hour(look_at) == ({}, {})


def test_a_worker_that_may_be_busy_is_only_reported() -> None:
    outcome = run_hour(lambda minute: STALLED if minute % 3 else replace(STALLED, activity=Activity.UNKNOWN))
    assert outcome == ({}, {15: "unexplained"})


def test_a_pause_of_the_machine_restarts_nothing() -> None:
    history, _ = decide_remedy(StallHistory(), STALLED, 0)
    assert decide_remedy(history, STALLED, 1000)[1] is Remedy.NONE


def test_a_worker_that_does_not_exit_is_killed_only_when_it_runs_no_task() -> None:
    remedies, _ = run_hour(lambda minute: replace(STALLED, is_pool_idle=minute >= 59), obeys=False)
    assert remedies == {3: Remedy.TERMINATE, 59: Remedy.KILL}


@pytest.mark.parametrize(
    ("stall", "age_s", "expected"),
    [
        (["restarted", "mail"], 0, ["warning FM881"]),
        (["uncured", "mail"], 0, ["alarm FM882"]),
        (["unexplained", "\ud800\x1b"], 0, ["warning FM883"]),
        (["uncured", "mail"], 400, []),
        (7, 0, []),
    ],
)
def test_the_guard_s_report_reaches_the_status(tmp_path: Path, stall: object, age_s: int, expected: list[str]) -> None:
    machine = FakeRoot(tmp_path)
    text = json.dumps({"at_s": machine.watcher.read_uptime_s() - age_s, "workers": {"mail": stall}})
    machine.write(f"/run/{app_report.STALL_RUNTIME}/{app_report.STALLS}", text)
    findings = build_status(HOLDER, machine.watcher.read_report()).findings
    assert [f"{finding.level} {finding.code}" for finding in findings if finding.code.startswith("FM88")] == expected
