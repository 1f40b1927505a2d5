"""Tests which series of exits mean that a worker keeps crashing."""

from collections.abc import Iterable
from dataclasses import replace

import pytest

from flightmode.parts.app.workers.rules.crashes import WorkerFacts, assess_worker, parse_exits

NOW_S = 100_000.0
CLEAN = "success 0"
FAILS = "exit-code 1"
KILLED = "signal KILL"


def make_facts(how: str, ago_s: Iterable[float]) -> WorkerFacts:
    text = "".join(f"{NOW_S - age_s} {how}\n" for age_s in ago_s)
    return WorkerFacts("mail", has_process=True, seen_s=NOW_S, exits=parse_exits(text))


@pytest.mark.parametrize(
    ("how", "ago_s", "state", "why"),
    [
        (CLEAN, (1, 3601, 7201, 10801), "running", ""),
        (CLEAN, range(1, 3000, 30), "running", ""),
        (CLEAN, range(1, 5), "crashing", "without an error"),
        (FAILS, (1, 2), "running", ""),
        (FAILS, (1, 2, 3), "crashing", "status 1"),
        ("core-dump SEGV", (40, 90, 140), "crashing", "SIGSEGV"),
        (FAILS, (290, 590, 890), "crashing", "3 exits in"),
        (FAILS, (200, 201, 202, 500, 501, 502, 800, 801, 802), "crashing", "9 exits"),
        (FAILS, (601, 901, 1201), "running", ""),
        (FAILS, range(61, 80), "running", ""),
        (FAILS, (*range(61, 70), *range(1500, 1510)), "running", ""),
        (FAILS, (10, 2000, 4000), "running", ""),
        (KILLED, (100,), "running", "memory"),
        ("exit-code 137", (100,), "running", "memory"),
        (KILLED, (301,), "running", ""),
        (KILLED, (100, 700, 1300), "crashing", "memory"),
    ],
)
def test_exits_are_judged(how: str, ago_s: Iterable[float], state: str, why: str) -> None:
    report = assess_worker(make_facts(how, ago_s), NOW_S)
    assert (report.state, bool(report.why)) == (state, bool(why))
    assert why in report.why


def test_a_worker_without_a_process_is_stopped_unless_systemd_is_restarting_it() -> None:
    def judge_absent(absent_s: float, *ago_s: float) -> str:
        facts = replace(make_facts(FAILS, ago_s), has_process=False, seen_s=NOW_S - absent_s)
        return assess_worker(facts, NOW_S).state

    assert judge_absent(3) == "starting"
    assert judge_absent(9) == judge_absent(30, 30, 31, 32) == "stopped"
    assert judge_absent(100, 1, 2, 3) == "crashing"


def test_only_well_formed_lines_count() -> None:
    assert parse_exits("nan signal KILL\n5 exit-code \x1b[2J\n7.5 exit-code 1\n\0")[0].at_s == 7.5
