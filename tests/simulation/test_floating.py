"""The floating address keeps its promises under faults, and each checker finds its fault."""

from dataclasses import replace

import pytest

from flightmode.errors import HookFailed
from flightmode.model.web.entry import EntryMachine
from flightmode.parts.entry.floating import duty
from flightmode.parts.entry.floating.rules import holder
from flightmode.parts.entry.state.rules import address_health
from simulator.entry.floating import TROUBLED_S, violations
from simulator.entry.plan import Fault, Kind, Plan, many_faults, single_fault
from simulator.entry.run import run
from simulator.entry.world import Moved, Provider, World

DEAD = (Fault(Kind.POWER, 25, 16, machine="ams"),)
BAD_ROUTE = (Fault(Kind.ROUTE, 25, 20, node="wit", machine="ams"),)
LATE_CALL = (
    Fault(Kind.DRAIN, 40, 10, machine="ams"),
    Fault(Kind.LATE, 40, 6),
    Fault(Kind.DRAIN, 50, 15, machine="fra"),
)
"""The call for fra may reach the provider after a later one for ams."""


def world_of(faults: tuple[Fault, ...], after_s: float = 10.0, seed: int = 1) -> World:
    return run(Plan(seed, faults, floats=True), after_s)


def holders(*faults: Fault) -> list[str]:
    return [each.machine for each in world_of(faults).moves]


def test_the_address_leaves_a_dead_machine_even_if_that_had_the_duty() -> None:
    worlds = [world_of(DEAD, seed=seed) for seed in range(4)]
    assert any(each.moves[0].node == "ams" for each in worlds)
    assert [text for each in worlds for text in violations(each)] == []


def test_it_stays_if_the_application_fails_everywhere_or_etcd_is_away() -> None:
    assert holders(Fault(Kind.APPLICATION, 25, 15)) == ["ams"]
    assert holders(Fault(Kind.ENTRY, 25, 20), Fault(Kind.ETCD, 26, 30)) == ["ams"]


def test_a_failed_call_is_repeated() -> None:
    assert holders(Fault(Kind.ENTRY, 30, 60), Fault(Kind.PROVIDER, 30, 20)) == ["ams", "fra"]


def test_a_late_call_is_repaired() -> None:
    worlds = [world_of(LATE_CALL, 80.0, seed) for seed in range(3)]
    assert any(move.machine == "fra" and move.at_s > 60 for each in worlds for move in each.moves)
    assert [(each.holder(), each.recorded_holder()) for each in worlds] == [("ams", "ams")] * 3


def test_another_node_takes_over_if_the_hook_fails_only_on_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    callers, hook = list[str](), Provider.hook

    async def failing(provider: Provider, verb: str, machine: EntryMachine) -> None:
        callers.append(provider.node)
        if provider.node == callers[0]:
            raise HookFailed("no route to the provider")
        await hook(provider, verb, machine)

    monkeypatch.setattr(Provider, "hook", failing)
    assert world_of(BAD_ROUTE, 45.0).recorded_holder() == "ams"
    assert len(callers) < 15


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 31))
def test_seeds(seed: int) -> None:
    for plan in (single_fault(seed), many_faults(seed)):
        assert list(violations(run(replace(plan, floats=True), TROUBLED_S))) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("home", "name", "value", "faults", "code"),
    [
        (duty, "_LASTS_S", 30.0, DEAD, "F1"),
        (address_health, "VOTES", 1, BAD_ROUTE, "F3"),
        (
            holder,
            "hook_interval_s",
            lambda r, *_, **__: 2.0 if r.problem else 9e9,
            LATE_CALL,
            "F5",
        ),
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
    worlds = (world_of(faults, TROUBLED_S, seed) for seed in range(8))
    assert any(text.startswith(code) for each in worlds for text in violations(each))


def test_a_move_back_and_a_move_without_etcd_are_found() -> None:
    world = world_of(DEAD, 0.0)
    world.moves.append(Moved("ams", "ams", 40.9, 40.9))
    assert {text[:2] for text in violations(world)} == {"F2", "F4"}
