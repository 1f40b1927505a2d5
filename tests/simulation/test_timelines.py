"""No timeline number is used twice (B3), and the checker finds it if one is."""

from dataclasses import replace

import pytest

from flightmode.model.cluster.cluster_state import CommitMode
from simulator import regression_plans
from simulator.checkers.checker import FORCED
from simulator.checkers.timeline_used_once import a_timeline_is_used_once
from simulator.history import TimelineBegan
from simulator.run import run
from tests.simulation.checkers_of_takeovers_setup import OLD, changed
from tests.simulation.checkers_setup import found
from tests.simulation.stories import story


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("plan", "expected"),
    [("two-promoted-apart", [2, 4, 5]), ("a-forced-leader-that-publishes-no-timeline", [3, 5])],
)
def test_only_forced_failovers_skip_a_number(plan: str, expected: list[int]) -> None:
    result = run(regression_plans.load(regression_plans.KEPT / f"{plan}.json"))
    assert result.violations == [], story(result)
    assert [fact.timeline for fact in result.history.of(TimelineBegan)] == expected


def test_a_number_that_is_used_twice_is_found() -> None:
    first, again = TimelineBegan(10.0, "ams", 2, 1), TimelineBegan(30.0, "fra", 2, 1)
    assert found(a_timeline_is_used_once, first, again)
    assert not found(a_timeline_is_used_once, first, replace(again, timeline=3))


def test_a_forced_failover_that_skips_no_number_is_found() -> None:
    forced = changed(replace(OLD, mode=CommitMode.SOLO, sync=()), f"ada {FORCED}", 25.0)
    assert found(a_timeline_is_used_once, forced, TimelineBegan(30.0, "fra", 2, 1))
    assert not found(a_timeline_is_used_once, forced, TimelineBegan(30.0, "fra", 3, 1))
