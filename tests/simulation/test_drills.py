"""The shipped drill duty keeps its rules under mishaps, and the simulator finds planted bugs."""

import random
from dataclasses import replace

import pytest

from flightmode.model.drills.drill import DrillKind, DrillPhase, DrillVerdict, RunningDrill
from flightmode.model.drills.drill_fault import DrillFaultKind
from flightmode.parts.drills.rules import plan, preconditions, state_machine, verdict
from flightmode.parts.drills.rules.alert_suppression import is_drilled_failover
from flightmode.parts.drills.steward import duty
from simulator.drills.stories import finish, run
from simulator.drills.world import World


def until(phase: DrillPhase, *kinds: DrillKind) -> World:
    world = World(random.Random(1))
    world.ask_for("r", *kinds)
    while (drill := world.drills.running) is not None and drill.phase is not phase:
        world.tick()
    return world


def verdicts(world: World) -> list[DrillVerdict]:
    finish(world)
    return [each.verdict for each in world.results]


@pytest.mark.parametrize("seeds", [15, pytest.param(1500, marks=pytest.mark.slow)])
def test_no_mishap_breaks_a_rule(seeds: int) -> None:
    assert [(seed, found) for seed in range(seeds) if (found := run(seed)[1])] == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("home", "name", "bug", "rule"),
    [
        (plan, "list_refusals", lambda *_: (), "D2"),
        (duty, "FRESH_S", 1e9, "D2"),
        (state_machine, "LATE_S", 1e9, "D3"),
        (verdict, "_describe_missing_proof", lambda *_: "", "D4"),
        (preconditions, "explain_holds", lambda *_: (), "D6"),
        (RunningDrill, "failover_term", None, "D7"),
    ],
)
def test_a_planted_bug_is_found(
    home: object, name: str, bug: object, rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(home, name, bug)
    if rule == "D3":
        monkeypatch.setattr(state_machine, "COUNT_S", 1e9)
    assert any(each.startswith(rule) for seed in range(1500) for each in run(seed)[1])


def test_every_fault_hits_its_node_once_and_passes() -> None:
    world = until(
        DrillPhase.GUARD,
        DrillKind.PRIMARY,
        DrillKind.HOST,
        DrillKind.LINK,
        DrillKind.STANDBY,
        DrillKind.WITNESS,
    )
    assert verdicts(world) == [DrillVerdict.PASSED] * 5
    made = [(each.node, each.order.fault, each.order.seconds) for each in world.made]
    assert made == [
        ("ams", "primary", 1),
        ("fra", "host", 18),
        ("ams", "link", 18),
        ("ams", "standby", 15),
        ("wit", "witness", 15),
    ]
    assert world.made[4].at_s - world.made[3].at_s > 60
    figures = world.results[1].figures
    assert (figures.pause_s, figures.rows_lost, figures.whole_after_s) == (0.1, 0, 22.0)


@pytest.mark.parametrize(
    ("change", "found", "words"),
    [
        ({"rows_lost": 2}, DrillVerdict.FAILED, "2 acknowledged rows"),
        ({"pause_s": 13.1}, DrillVerdict.FAILED, "limit of 13 s"),
        ({"has_writer": False}, DrillVerdict.UNKNOWN, "web did not count"),
        (
            {"away": {"wit": (0.0, 1_800_000_060.0), "ams": (0.0, 0.0)}},
            DrillVerdict.FAILED,
            "second",
        ),
        ({"whole_s": 2e9}, DrillVerdict.FAILED, "not healthy after 10 min"),
    ],
)
def test_a_drill_that_goes_wrong_says_why_and_ends_the_rest(
    change: dict[str, object], found: DrillVerdict, words: str
) -> None:
    world = until(DrillPhase.FAULT, DrillKind.HOST, DrillKind.WITNESS)
    vars(world).update(change)
    assert verdicts(world) == [found]
    assert words in world.results[0].reason
    assert world.drills.failed == ((DrillKind.HOST,) if found is DrillVerdict.FAILED else ())


def test_a_fault_without_effect_proves_nothing() -> None:
    world = until(DrillPhase.GUARD, DrillKind.PRIMARY)
    world.has_effect = False
    assert verdicts(world) == [DrillVerdict.UNKNOWN]


def test_an_abort_before_the_fault_touches_nothing() -> None:
    world = until(DrillPhase.READY, DrillKind.PRIMARY, DrillKind.HOST)
    world.abort()
    assert (verdicts(world), world.made) == ([DrillVerdict.ABORTED], [])


def test_an_abort_reaches_the_target_and_the_rows_are_still_counted() -> None:
    world = until(DrillPhase.FAULT, DrillKind.PRIMARY, DrillKind.HOST)
    world.abort()
    assert (verdicts(world), world.ended) == ([DrillVerdict.ABORTED], ["r-primary"])
    assert world.results[0].figures.rows_lost == 0


@pytest.mark.parametrize("change", ["failure", "no writer", "late", "new term"])
def test_the_guard_is_asked_again_before_the_fault(change: str) -> None:
    world = until(DrillPhase.READY, DrillKind.PRIMARY)
    if change == "failure":
        world.fail("wit", 100)
    world.has_writer = change != "no writer"
    world.now_s += 100 if change == "late" else 0
    world.state = replace(world.state, term=world.state.term + 2 * (change == "new term"))
    assert (verdicts(world), world.made) == ([DrillVerdict.REFUSED], [])


def test_a_machine_that_cannot_make_one_fault_does_not_stop_the_other_drills() -> None:
    world = until(DrillPhase.GUARD, DrillKind.LINK, DrillKind.ENTRY, DrillKind.PRIMARY)
    world.obstacles = {DrillFaultKind.LINK: "it has no nft"}
    assert verdicts(world) == [
        DrillVerdict.REFUSED,
        DrillVerdict.NOT_APPLICABLE,
        DrillVerdict.PASSED,
    ]
    assert world.results[0].reason == "ams can't make the fault: it has no nft"


def test_a_drill_that_nobody_followed_excuses_no_later_trouble() -> None:
    world = until(DrillPhase.FAULT, DrillKind.HOST)
    world.now_s += 3600
    assert verdicts(world) == [DrillVerdict.UNKNOWN]
    assert not any(each.covers(world.now_s - 3000) for each in world.drills.windows)
    assert world.results[0].failover_term == 0


@pytest.mark.parametrize("phase", [DrillPhase.GUARD, DrillPhase.READY])
def test_no_fault_begins_while_a_command_runs(phase: DrillPhase) -> None:
    world = until(phase, DrillKind.PRIMARY)
    world.run_command(250)
    assert world.command_ends_s, "a drill that waits does not stop the command"
    assert (verdicts(world), world.made) == ([DrillVerdict.REFUSED], [])
    assert "`flightmode upgrade` is running" in world.results[0].reason


@pytest.mark.parametrize(("late_s", "found"), [(30, DrillVerdict.UNKNOWN), (900, DrillVerdict.REFUSED)])
def test_a_late_writer_is_never_left_out(late_s: float, found: DrillVerdict) -> None:
    world = until(DrillPhase.GUARD, DrillKind.PRIMARY)
    world.writers_start_s["slow"] = world.now_s + late_s
    while world.drills.running is not None and not world.made:
        world.tick(5.0)
    world.writers_start_s["slow"] = 2e9
    assert verdicts(world) == [found]
    assert "the writer on slow" in world.results[0].reason


@pytest.mark.parametrize("has_effect", [True, False])
def test_a_real_failover_right_after_a_drill_is_not_the_drill_s(has_effect: bool) -> None:
    world = until(DrillPhase.GUARD, DrillKind.HOST)
    world.has_effect = has_effect
    finish(world)
    assert is_drilled_failover(world.drills.windows, "ams", 5, world.now_s) is has_effect
    world.fail_target_again()
    assert (world.state.previous, world.excused_terms) == ("ams", [])
