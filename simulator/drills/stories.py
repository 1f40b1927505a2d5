"""Seeded runs of drills with mishaps, and the rules D1 to D7 that each run must keep."""

import random
from collections.abc import Callable, Iterator
from typing import Final

from flightmode.model.drills.drill import DrillVerdict
from flightmode.parts.drills.rules.state_machine import ON_A_NODE
from simulator.drills.world import NAMES, World

_LONGEST_S: Final = 4000.0
_MISHAPS: Final[tuple[Callable[[World], object], ...]] = (
    lambda w: w.abort(),
    lambda w: w.fail(w.dice.choice(NAMES), w.dice.choice((5, 40))),
    lambda w: w.stewards_back_s.update({w.dice.choice(NAMES): w.now_s + w.dice.choice((8, 200))}),
    lambda w: setattr(w, "etcd_back_s", w.now_s + w.dice.choice((6, 30))),
    lambda w: setattr(w, "now_s", w.now_s + 900),
    lambda w: setattr(w, "has_writer", False),
    lambda w: setattr(w, "has_effect", False),
    lambda w: setattr(w, "rows_lost", 1),
    lambda w: w.run_command(w.dice.choice((20, 250))),
    lambda w: w.fail_target_again(),
)


def finish(world: World) -> None:
    """Run until the request has ended, or should have.  Long waits pass in larger steps."""
    began_s = world.now_s
    while (drill := world.drills.running) and world.now_s - began_s < _LONGEST_S:
        world.tick(2.0 if world.now_s - drill.began_wall_s < 40 else 10.0)


def run(seed: int) -> tuple[World, list[str]]:
    """Ask for two drills, let up to two things go wrong, and return the broken rules."""
    dice = random.Random(seed)
    world = World(dice, noise=dice.choice((0.0, 0.05, 0.2)))
    if dice.random() < 0.3:
        world.writers_start_s["slow"] = world.now_s + dice.choice((20, 2000))
    world.ask_for("r", *dice.sample(sorted(ON_A_NODE), 2))
    without_effect: set[str] = set()
    losing: set[str] = set()
    for _ in range(2):
        for _ in range(dice.choice((0, 1, 2, 4, 8, 12))):
            world.tick()
        dice.choice(_MISHAPS)(world)
        if not world.has_effect and not without_effect:
            without_effect = {"-", *_future(world, {each.order.drill_id for each in world.made})}
        if world.rows_lost and not losing:
            losing = {"-", *_future(world, {drill for drill, _ in world.counted})}
    finish(world)
    return world, list(_violations(world, without_effect, losing))


def _future(world: World, past: set[str]) -> set[str]:
    return {f"r-{kind}" for kind in ON_A_NODE} - past - {each.id for each in world.results}


def _violations(world: World, without_effect: set[str], losing: set[str]) -> Iterator[str]:
    made = [each.order.drill_id for each in world.made]
    if len(made) != len(set(made)):
        yield "D1: a drill made two faults"
    if not all(each.was_safe for each in world.made):
        yield "D2: a fault hit a cluster that was not healthy, or a node in another role"
    if world.drills.running is not None or world.drills.request is not None:
        yield "D3: a drill did not end"
    for result in world.results:
        is_real = result.id in made and result.id not in without_effect
        # A real failure of the target at that very time looks the same, and proves the same.
        is_real = is_real or result.target in world.away
        proxies = world.writers_start_s
        is_counted = all((result.id, each) in world.counted for each in proxies)
        is_counted = is_counted and result.id not in losing
        if result.verdict is DrillVerdict.PASSED and not (is_real and is_counted):
            yield "D4: a drill passed without proof"
        if result.id in made and result.fault_wall_s is None:
            yield "D4: a result hides its fault"
    if any(each.verdict is not DrillVerdict.PASSED for each in world.results[:-1]):
        yield "D5: a drill followed one that had gone wrong"
    if any(each.hit_command for each in world.made):
        yield "D6: a fault began while a command changed the cluster"
    if world.excused_terms:
        yield "D7: a real failover passed for a drill's"
