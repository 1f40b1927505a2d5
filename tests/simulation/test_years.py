"""Leaves a simulated cluster alone.  None of the rules Y1 to Y6 may break."""

import pytest

from simulator.planted import Mutant
from simulator.years import planted
from simulator.years.cases import CASES
from simulator.years.checkers import find_violations
from simulator.years.plan import draw_plan
from simulator.years.run import run_years
from tests.tiers.seeds import with_seeds


@pytest.mark.slow_but_first
@pytest.mark.parametrize("name", CASES)
def test_one_kind_of_decay_rings_in_time(name: str) -> None:
    history = run_years(CASES[name])
    assert find_violations(history) == [], f"python -m simulator.years --cases {name} --trace"
    assert bool(history.outages) == (name not in ("day-825", "hung-backup", "slow-archive"))
    assert any(not each.no_gos for each in history.boardings)


def test_a_healthy_year_has_no_alarm() -> None:
    history = run_years(draw_plan(0, 365))
    assert find_violations(history) == []
    assert not any(each.rings for each in history.messages)
    assert any(each.is_healthy for each in history.boardings)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_all_kinds_of_decay_together_break_no_rule(seed: int) -> None:
    assert find_violations(run_years(draw_plan(seed, 90))) == []


@pytest.mark.slow
def test_the_same_plan_gives_the_same_history() -> None:
    assert run_years(draw_plan(1, 15)) == run_years(draw_plan(1, 15))


@pytest.mark.slow
@with_seeds("years", range(4))
def test_no_rule_is_broken_in_five_years(seed: int) -> None:
    history = run_years(draw_plan(seed))
    assert find_violations(history) == [], f"python -m simulator.years --seeds 1 --from {seed} --trace"


@pytest.mark.slow
@pytest.mark.parametrize("mutant", planted.MUTANTS, ids=lambda mutant: mutant.name)
def test_a_planted_bug_is_found(mutant: Mutant) -> None:
    assert planted.is_found(mutant)


def test_each_rule_has_a_planted_bug() -> None:
    assert {each.breaks[0] for each in planted.MUTANTS} == {f"Y{each}" for each in range(1, 7)}
