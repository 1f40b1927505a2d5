"""Runs fault plans from a few seeds.  No invariant may break, and the cluster must recover."""

import subprocess
import sys
from pathlib import Path

import pytest

from simulator import mutants, regression_plans
from simulator.__main__ import tell
from simulator.planted import Mutant
from simulator.planted_fast_path import BY_PLAN, FAST
from simulator.run import plan_of, run
from tests.tiers.seeds import with_seeds


@pytest.mark.slow_but_first
@with_seeds("failovers", range(1, 41))
def test_no_promise_is_broken(seed: int) -> None:
    result = run(plan_of(seed))
    assert result.violations == [], f"python -m simulator --seed {seed} --trace"


@pytest.mark.parametrize("path", regression_plans.kept(), ids=lambda path: path.stem)
@pytest.mark.slow
def test_what_has_failed_once_does_not_fail_again(path: Path) -> None:
    result = run(regression_plans.load(path))
    assert result.violations == [], f"python -m simulator --plan {path} --trace"


@pytest.mark.slow
def test_the_same_seed_tells_the_same_story() -> None:
    once, again = run(plan_of(64)), run(plan_of(64))
    assert once.history.story == again.history.story
    assert once.history.facts == again.history.facts


@pytest.mark.slow
def test_the_command_line_tells_the_same_story(capsys: pytest.CaptureFixture[str]) -> None:
    """The command line unfreezes the dataclasses for speed.  In this process they stay frozen."""
    tell(run(plan_of(64)))
    argv = [sys.executable, "-m", "simulator", "--seed", "64", "--trace"]
    told = subprocess.run(argv, capture_output=True, text=True, check=True).stdout
    assert told == capsys.readouterr().out


@pytest.mark.slow
def test_other_seeds_tell_other_stories() -> None:
    assert run(plan_of(1)).history.story != run(plan_of(2)).history.story


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "mutant",
    [pytest.param(each, marks=pytest.mark.long if at % 6 else pytest.mark.slow) for at, each in enumerate(mutants.ALL)],
    ids=lambda mutant: mutant.name,
)
def test_a_planted_bug_that_was_found_once_is_found_again(mutant: Mutant) -> None:
    """CI runs every sixth."""
    assert mutants.survivors([mutant], known=True) == []


def test_the_lists_of_planted_bugs_name_planted_bugs() -> None:
    assert {mutant.name for mutant in FAST} == set(BY_PLAN)
    assert {path.stem for path in regression_plans.kept()} >= set(BY_PLAN.values())
    names = {mutant.name for mutant in mutants.ALL}
    assert set(mutants.BY_SEED) <= names
    assert set(mutants.BY_KEPT) <= names
    assert {path.stem for path in regression_plans.kept()} >= set(mutants.BY_KEPT.values())
    assert not set(mutants.BY_KEPT) & set(mutants.BY_SEED)
    assert len(names) >= 60


def test_nothing_goes_wrong_once_everything_is_healed() -> None:
    plans = [plan_of(seed) for seed in range(300)]
    assert not [fault for plan in plans for fault in plan.faults if fault.at_s >= plan.lasts_s]


@pytest.mark.slow
def test_the_same_plan_gives_the_same_story_whatever_ran_before() -> None:
    """Healing resets the run's `Weather`.  It must not change the plan, which other runs reuse."""
    plan = plan_of(5)
    first = run(plan)
    run(plan_of(6))
    assert run(plan).history.story == first.history.story
    assert plan == plan_of(5)
