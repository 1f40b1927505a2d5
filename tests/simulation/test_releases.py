"""The rule for bad releases, on seeded traffic."""

import pytest

from simulator.releases.noise import BAD, NOISE, Trouble
from simulator.releases.run import BAD_RELEASES, QUIET_COLUMNS, Case, Outcome, Run, is_right_end
from simulator.releases.watched_run import WatchedRun
from tests.tiers.marks import every_other_in_core

_TRIED = (Case.THIRD_PARTY, Case.DROPPED_COLUMN, Case.DROPPED_AT_ONCE)
_GOOD = [case for case in Case if case not in (*BAD_RELEASES, *QUIET_COLUMNS, *_TRIED)]


def play(case: Case) -> list[Outcome]:
    return [Run(case, seed).play(watch_s=200.0) for seed in range(4)]


@pytest.mark.slow_but_first
@pytest.mark.parametrize("case", BAD_RELEASES, ids=lambda case: case.name)
def test_a_bad_release_is_gone_within_three_minutes(case: Case) -> None:
    assert [outcome for outcome in play(case) if not is_right_end(case, outcome) or outcome.harm_s > 180] == []


@pytest.mark.slow_but_first
@pytest.mark.parametrize("case", _TRIED, ids=lambda case: case.name)
def test_a_release_stays_if_the_previous_one_is_no_better(case: Case) -> None:
    assert [outcome for outcome in play(case) if not (outcome.had_trial and outcome.has_stayed)] == []


@pytest.mark.slow
@pytest.mark.parametrize("case", QUIET_COLUMNS, ids=lambda case: case.name)
def test_a_quiet_page_that_the_previous_release_breaks_is_told(case: Case) -> None:
    gone = [outcome for outcome in play(case) if not outcome.has_stayed]
    assert gone
    assert [outcome for outcome in gone if outcome.told_s is None] == []


@pytest.mark.parametrize("case", every_other_in_core(_GOOD), ids=lambda case: case.name)
def test_a_good_release_gets_no_trial(case: Case) -> None:
    assert [outcome for outcome in play(case) if outcome.had_trial or not outcome.has_stayed] == []


@pytest.mark.parametrize("seed", [1001, 1023])
def test_a_trial_on_a_small_site_waits_for_the_page_that_the_old_code_breaks(seed: int) -> None:
    assert Run(Case.DROPPED_COLUMN, seed).play(watch_s=200.0).has_stayed


def test_a_good_deploy_waits_two_seconds_and_on_a_quiet_site_not_at_all() -> None:
    assert min(outcome.deploy_delay_s for outcome in play(Case.NOTHING) if outcome.deploy_delay_s) == 2.0
    assert {outcome.deploy_delay_s for outcome in play(Case.QUIET_NIGHT)} == {0.0}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("trouble", BAD, ids=lambda trouble: trouble.name)
def test_a_slow_release_and_one_whose_tasks_fail_are_gone_within_three_minutes(trouble: Trouble) -> None:
    outcomes = [WatchedRun(trouble, seed).play(watch_s=180.0) for seed in range(4)]
    assert [outcome for outcome in outcomes if outcome.gone_s is None or outcome.gone_s > 180] == []


def test_a_few_stray_failures_early_in_a_trial_do_not_count_against_the_previous_release() -> None:
    gone_s = WatchedRun(Trouble.FAILING_TASKS, 518).play(watch_s=180.0).gone_s
    assert gone_s is not None
    assert gone_s <= 180


@pytest.mark.slow_but_first
@pytest.mark.parametrize("seed", [1, 18])
def test_a_busy_neighbour_is_no_proof_that_the_previous_release_is_faster(seed: int) -> None:
    assert WatchedRun(Trouble.EVERYTHING, seed).play(watch_s=300.0).gone_s is None


@pytest.mark.slow_but_first
@pytest.mark.parametrize("trouble", NOISE, ids=lambda trouble: trouble.name)
def test_noise_does_not_roll_back_a_good_release(trouble: Trouble) -> None:
    assert [seed for seed in range(2) if WatchedRun(trouble, seed).play(watch_s=300.0).gone_s is not None] == []
