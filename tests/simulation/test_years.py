"""Leaves a simulated cluster alone.  None of the rules Y1 to Y6 may break."""

import pytest

from simulator.planted import Mutant
from simulator.years import planted
from simulator.years.cases import CASES
from simulator.years.checkers import find_violations
from simulator.years.plan import BEGIN_S, DAY_S, Decay, Harm, YearsPlan, draw_plan
from simulator.years.run import run_years
from simulator.years.weeks import run_weeks
from tests.tiers.seeds import with_seeds


@pytest.mark.slow_but_first
@pytest.mark.parametrize("name", CASES)
def test_one_kind_of_decay_rings_in_time(name: str) -> None:
    history = run_years(CASES[name])
    assert find_violations(history) == [], f"python -m simulator.years --cases {name} --trace"
    assert bool(history.outages) == (name not in ("day-825", "hung-backup", "slow-archive"))
    assert any(not each.no_gos for each in history.boardings)


@pytest.mark.slow
def test_a_healthy_year_has_no_alarm() -> None:
    history = run_years(draw_plan(0, 365))
    assert find_violations(history) == []
    assert not any(each.rings for each in history.messages)
    assert any(each.is_healthy for each in history.boardings)


@pytest.mark.slow
def test_the_reports_of_a_healthy_year_say_so_and_name_each_chore_once() -> None:
    history = run_weeks(draw_plan(0, 365), updates_every_days=31)
    assert [title for title, _ in history.reports[1:]] == ["healthy on 7 of 7 days"] * 51
    texts = [text for _, text in history.reports]
    assert not any("flightmode people test" in text for text in texts)
    assert 10 <= sum("flightmode upgrade --system" in text for text in texts) <= 12
    assert not any("FM890" in each.text for each in history.messages)
    # Thirteen monthly tests for each of the two people, and no other alarm.
    assert [each.text.split()[0] for each in history.messages if each.rings] == ["FM967"] * 26


@pytest.mark.slow
def test_a_reboot_that_is_left_for_months_rings() -> None:
    """The first new kernel comes on day 17."""
    messages = [
        each for each in run_weeks(YearsPlan(days=75), updates_every_days=None).messages if "FM890" in each.text
    ]
    first_alarm = next(each for each in messages if each.rings)
    assert [(each.wall_s - BEGIN_S) // DAY_S for each in (messages[0], first_alarm)] == [17 + 45, 17 + 52]


@pytest.mark.slow
@pytest.mark.parametrize("days", [45, 6])
def test_short_certificates_stop_a_flight_only_when_renewals_fail(days: int) -> None:
    healthy = run_years(YearsPlan(days=200, certificate_days=days))
    assert find_violations(healthy) == []
    assert any(each.is_healthy and each.until_s - each.wall_s == 21 * DAY_S for each in healthy.boardings)
    failing = run_years(YearsPlan(days=60, certificate_days=days, decays=(Decay(10, Harm.RENEWALS_FAIL),)))
    assert failing.outages
    assert [each for each in find_violations(failing) if each.startswith("Y2")] == []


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
