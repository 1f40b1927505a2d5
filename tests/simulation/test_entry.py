"""The entry's DNS records keep their promises under faults, and each checker finds its fault."""

from dataclasses import replace

import pytest

from flightmode.parts.entry.dns import duty as writer
from flightmode.parts.entry.dns.rules import ledger, next_change
from flightmode.parts.entry.state.rules import address_health
from simulator.entry.checkers import RETURNS_S, violations
from simulator.entry.plan import Fault, Kind, Plan, many_faults, single_fault
from simulator.entry.run import run

DEAD = Fault(Kind.POWER, 30, 25, machine="ams")
LATE_REMOVAL = (
    Fault(Kind.ENTRY, 20, 19, machine="ams"),
    Fault(Kind.LATE, 30, 12),
    Fault(Kind.ENTRY, 39, 60, machine="fra"),
)
"""The removal of ams is still on its way when ams is back, and fra fails."""
APPLICATION_DOWN = (Fault(Kind.APPLICATION, 20, 30),)
ONE_BAD_ROUTE = (Fault(Kind.ROUTE, 20, 40, node="wit", machine="ams"),)


def broken(faults: tuple[Fault, ...], after_s: float = 5.0, seeds: int = 1) -> set[str]:
    worlds = (run(Plan(seed, faults), after_s) for seed in range(seeds))
    return {text[:2] for world in worlds for text in violations(world)}


def removed(*faults: Fault) -> list[str]:
    return [each.address for each in run(Plan(1, faults), 15.0).writes if not each.adds]


@pytest.mark.parametrize("machine", ["ams", "fra"])
def test_a_dead_address_leaves_in_time_and_returns_after_a_calm_minute(machine: str) -> None:
    world = run(Plan(1, (replace(DEAD, machine=machine),)), 90.0)
    assert violations(world) == []
    assert [each.adds for each in world.writes] == [True, True, False, True]


@pytest.mark.slow
def test_the_holder_of_the_duty_may_be_the_one_that_dies() -> None:
    worlds = [run(Plan(seed, (DEAD,)), 0.0) for seed in range(6)]
    assert any(each.writes[0].node == "ams" for each in worlds)
    assert [text for each in worlds for text in violations(each)] == []


def test_a_late_removal_does_not_leave_the_name_empty() -> None:
    assert broken(LATE_REMOVAL, seeds=4) == set()


def test_an_application_that_fails_everywhere_changes_nothing() -> None:
    assert removed(*APPLICATION_DOWN) == []


def test_a_node_that_sees_a_failure_alone_changes_nothing() -> None:
    assert removed(*ONE_BAD_ROUTE) == []


def test_nothing_changes_without_etcd() -> None:
    world = run(Plan(1, (Fault(Kind.ENTRY, 20, 40), Fault(Kind.ETCD, 25, 35))), 0.0)
    assert [each for each in world.writes if not each.adds] == []


@pytest.mark.slow
def test_a_provider_that_was_down_gets_the_change_later() -> None:
    assert removed(Fault(Kind.ENTRY, 20, 80), Fault(Kind.PROVIDER, 20, 30)) == ["192.0.2.1"]


def test_a_drained_address_leaves_and_returns_at_once() -> None:
    world = run(Plan(1, (Fault(Kind.DRAIN, 20, 10, machine="fra"),)), 8.0)
    assert [(each.address, each.adds) for each in world.writes[2:]] == [
        ("192.0.2.2", False),
        ("192.0.2.2", True),
    ]


LATER = Fault(Kind.ROUTE, 45, 1, node="wit", machine="ams")
"""A fault that only makes the run last."""


@pytest.mark.slow
def test_a_preflight_removes_and_adds_one_address_at_one_name_after_another() -> None:
    world = run(Plan(1, (LATER,), domains=2, preflights_s=(25.0,)), 0.0)
    assert violations(world) == []
    writer = next(a for a, machine in world.site.machine_by_address.items() if machine == world.ledger().node)
    assert [(each.name, each.address, each.adds) for each in world.writes[4:]] == [
        (name, writer, adds) for name in world.zone for adds in (False, True)
    ]
    assert [each.has_passed for each in world.ledger().trials] == [True, True]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Kind.ENTRY, Kind.DRAIN])
def test_a_preflight_takes_no_address_from_a_site_in_trouble_nor_afterwards(kind: Kind) -> None:
    world = run(Plan(1, (Fault(kind, 18, 14, machine="fra"), LATER), preflights_s=(25.0,)), 0.0)
    assert not any(each.is_trial for each in world.writes)
    assert "two healthy entries" in world.ledger().trials[0].problem


def test_an_address_returns_although_the_provider_fails_in_the_middle_of_a_trial() -> None:
    removed_s = run(Plan(1, (LATER,), preflights_s=(25.0,)), 0.0).writes[2].at_s
    world = run(Plan(1, (Fault(Kind.PROVIDER, removed_s, 5), LATER), preflights_s=(25.0,)), 30.0)
    assert [each.adds for each in world.writes[2:]] == [False, True]
    (trial,) = world.ledger().trials
    assert (trial.has_passed, trial.problem) == (False, "shop.example: the provider is down")


@pytest.mark.slow
def test_a_trial_that_leaves_only_a_dead_address_is_found() -> None:
    world = run(Plan(1, (LATER,), preflights_s=(25.0,)), 0.0)
    world.plan = replace(world.plan, faults=tuple(Fault(Kind.ENTRY, -60, 99, machine=e) for e in ("ams", "fra")))
    assert "E7" in {text[:2] for text in violations(world)}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 31))
def test_seeds(seed: int) -> None:
    assert violations(run(single_fault(seed), 90.0)) == []
    assert violations(run(many_faults(seed), RETURNS_S)) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("home", "name", "value", "faults", "code"),
    [
        (writer, "DOUBT_S", 0.0, LATE_REMOVAL, "E1"),
        (writer, "_LASTS_S", 30.0, (DEAD,), "E2"),
        (address_health, "VOTES", 1, ONE_BAD_ROUTE, "E3"),
        (next_change, "_is_spare_healthier", lambda *_: True, APPLICATION_DOWN, "E3"),
        (ledger, "CALM_S", 10.0, (DEAD,), "E4"),
        (ledger, "CALM_S", 600.0, (DEAD,), "E5"),
    ],
)
def test_a_planted_bug_is_found(
    monkeypatch: pytest.MonkeyPatch,
    home: object,
    name: str,
    value: object,
    faults: tuple[Fault, ...],
    code: str,
) -> None:
    monkeypatch.setattr(home, name, value)
    assert code in broken(faults, 90.0, seeds=6)


def test_a_change_without_etcd_is_found() -> None:
    world = run(Plan(1, (DEAD,)), 0.0)
    world.plan = Plan(1, (DEAD, Fault(Kind.ETCD, 30, 25)))
    assert "E6" in {text[:2] for text in violations(world)}
