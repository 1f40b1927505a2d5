"""What must hold after a run.  The limits are those of docs/how-to/migrations.md, and not the product's constants."""

import math
from collections.abc import Iterator
from typing import Final

from simulator.migrations.machine import HeldPeriod
from simulator.migrations.world import MigrationWorld

LATEST_S: Final = 12.0
"""The longest delay of a late message."""
_DRAIN_S: Final = 3.0
_MIGRATION_S: Final = 15.0
_SWITCH_S: Final = 30.0
_LEASE_S: Final = 15.0
_LOST_GUARD_S: Final = 6.0
_SLACK_S: Final = 0.75
"""For polls and round trips."""


def measure_longest(world: MigrationWorld) -> dict[str, float]:
    """Return the longest time of each kind."""
    periods = [period for machine in world.machines for period in machine.periods]
    lengths_s = {
        "hold": [period.ended_s - period.began_s for period in periods if period.kind == "hold"],
        "hold or pause without its conductor": [_measure_orphaned_s(world, period) for period in periods],
        "queue behind a waiting migration": [] if world.pauses else [world.database.longest_queue_s],
        "wait before an incompatible commit": [] if world.pauses else [_measure_early_wait_s(world)],
    }
    return {figure: max([0.0, *lengths]) for figure, lengths in lengths_s.items()}


def list_broken_promises(world: MigrationWorld) -> list[str]:
    return [
        *_check_holds(world),
        *_check_machines(world),
        *_check_commit(world),
        *_check_waits(world),
        *_check_loss(world),
    ]


def _measure_orphaned_s(world: MigrationWorld, period: HeldPeriod) -> float:
    return period.ended_s - next(each.ended_s for each in world.conductors if each.token == period.token)


def _measure_early_wait_s(world: MigrationWorld) -> float:
    return max((min(each.waited_s, world.incompatible_s - each.began_s) for each in world.visits), default=0.0)


def _check_holds(world: MigrationWorld) -> Iterator[str]:
    late_s = LATEST_S if "late" in world.faults else 0.0
    # Where the word to end a hold may be lost, its lease ends it.
    grace_s = _SLACK_S + (_LEASE_S if world.troubled or "kill" in world.faults else 0.0)
    grace_s += 2 * late_s
    for machine in world.machines:
        for period in machine.periods:
            if _measure_orphaned_s(world, period) > _LEASE_S + _SLACK_S + late_s:
                yield f"a {period.kind} on {machine.name} has outlived its conductor for too long"
            migration_s = min(period.switch_s, period.ended_s) - period.began_s
            switch_s = period.ended_s - period.switch_s
            is_over = migration_s > _DRAIN_S + _MIGRATION_S + grace_s or switch_s > _SWITCH_S + grace_s
            if period.kind == "hold" and is_over:
                yield f"a hold on {machine.name} has passed its limit: {period}"
    for conductor in world.conductors:
        yield from (f"a conductor has ended, and left {name} holding" for name in conductor.left_held)


def _check_machines(world: MigrationWorld) -> Iterator[str]:
    present = [machine for machine in world.machines if not machine.is_gone]
    yield from (f"the workers on {machine.name} stay paused" for machine in present if machine.state.is_paused)
    if len({machine.state.current for machine in present}) > 1:
        yield "the machines have different releases"


def _check_commit(world: MigrationWorld) -> Iterator[str]:
    if len(set(world.database.applied)) < len(world.database.applied):
        yield "a statement was committed twice"
    if world.faults:
        return
    if not world.was_commit_held:
        yield "an incompatible change was committed outside a hold"
    is_complete = world.database.commits == len(world.migrations)
    after_s = (visit.admitted_s - world.incompatible_s for visit in world.visits if visit.release == "a")
    if is_complete and any(each > 0 for each in after_s):
        yield "the old release has got a request on the new schema"


def _check_loss(world: MigrationWorld) -> Iterator[str]:
    """After an incompatible commit, the other machine starts the release as soon as any has finished the migration."""
    survivors = [machine for machine in world.machines if not machine.is_gone]
    if len(survivors) == len(world.machines) or world.incompatible_s == math.inf:
        return
    for machine in survivors:
        if machine.switched_s > machine.migrated_s + _SLACK_S:
            yield f"the lost machine has delayed the switch of {machine.name}"
        if machine.state.current == "b" and all(period.switch_s == math.inf for period in machine.periods):
            yield f"{machine.name} has switched outside a hold"


def _check_waits(world: MigrationWorld) -> Iterator[str]:
    """The guard limits the queue even without its deploy.  A hold's drain lasts only if requests are slow."""
    if world.pauses or world.faults & {"failover", "pause"}:
        return
    has_lost_guard = any(machine.has_lost_power for machine in world.machines)
    if world.database.longest_queue_s >= 1.0 + has_lost_guard * _LOST_GUARD_S:
        yield f"customers have queued for {world.database.longest_queue_s:.2f} s behind a waiting migration"
    limit_s = world.config.app.lock_timeout_s + _SLACK_S + (_DRAIN_S if world.slow_share else 0.0)
    if not world.faults and (waited_s := _measure_early_wait_s(world)) > limit_s:
        yield f"a customer has waited for {waited_s:.2f} s, which is beyond the budget"
