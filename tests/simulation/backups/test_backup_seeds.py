"""Runs the backup duties and restores from a few seeds.  None of the rules B1 to B8 may break."""

from pathlib import Path

import pytest

from simulator.backups import plan, planted
from simulator.backups.facts import Expired
from simulator.backups.plan import Plan, Step, plan_of
from simulator.backups.run import run
from simulator.planted import Mutant
from tests.tiers.seeds import with_seeds

CORE_PLANS = {
    "lost commits": ("failover forced_failover burst restore_in_place forced_back idle restore_in_place"),
    "damage": "burst segment_missing backup_now stranger_stores segment_damaged audit",
    "expiry": "audit page_damaged backup_now restore_in_place backup_now backup_now",
    "outages": (
        "only_etcd_fails only_etcd_fails storage_away clone_leads steward_crashes second_cluster lose_everything"
    ),
    "older release": "failover restore_in_place exercise upgrade failover",
}
"""Together they have the faults that matter most, which a few drawn seeds would not."""


@pytest.mark.slow_but_first
@pytest.mark.parametrize("name", CORE_PLANS)
def test_no_rule_is_broken_by_a_kind_of_fault(name: str) -> None:
    steps = tuple(Step(kind, at, 50.0) for at, kind in enumerate(CORE_PLANS[name].split()))
    every_s = 150.0 if name == "expiry" else 1e6
    result = run(Plan(1, steps, full_every_s=every_s, released=name == "older release"))
    assert result.violations == []
    assert any(isinstance(each, Expired) for each in result.facts) == (name == "expiry")
    assert sum(each.offered and each.is_exact for each in result.restores) > 20
    assert any(each.commits is None for each in result.restores)


@pytest.mark.slow
@pytest.mark.parametrize("path", plan.kept(), ids=lambda path: path.stem)
def test_what_has_failed_once_does_not_fail_again(path: Path) -> None:
    assert run(plan.load(path)).violations == [], f"python -m simulator.backups --plan {path}"


@pytest.mark.slow
@with_seeds("backups", range(100, 120))
def test_no_rule_is_broken(seed: int) -> None:
    assert run(plan_of(seed)).violations == [], f"python -m simulator.backups --seed {seed} --trace"


@pytest.mark.slow
def test_the_same_plan_gives_the_same_facts() -> None:
    kinds = ("storage_refuses", "failover", "restore_in_place")
    short = Plan(7, tuple(Step(each, 1, 10.0) for each in kinds))
    once, again = run(short), run(short)
    assert (once.facts, once.story) == (again.facts, again.story)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "mutant",
    [
        pytest.param(each, marks=pytest.mark.long if at % 6 else pytest.mark.slow)
        for at, each in enumerate(planted.MUTANTS)
    ],
    ids=lambda mutant: mutant.name,
)
def test_a_planted_bug_is_found(mutant: Mutant) -> None:
    """CI runs every sixth."""
    assert planted.is_found(mutant)


def test_each_rule_has_a_planted_bug() -> None:
    assert {each.name[:2] for each in planted.MUTANTS} == {f"B{each}" for each in range(1, 9)}
