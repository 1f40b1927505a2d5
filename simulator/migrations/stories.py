"""The faults that a seed chooses."""

import asyncio
import math
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Final
from unittest.mock import patch

from flightmode.parts.app.migration import guard, hold
from flightmode.parts.app.migration.events import EventKind, MigrationEvent
from simulator.loop import VirtualLoop
from simulator.migrations.promises import LATEST_S, list_broken_promises, measure_longest
from simulator.migrations.world import MigrationWorld

_ENDS_WITHIN_S: Final = 1800.0
Story = Callable[[MigrationWorld], Coroutine[None, None, None]]


@dataclass(frozen=True, slots=True)
class MigrationRun:
    """What has become of one story."""

    broken: list[str]
    ending: str
    longest_s: dict[str, float]


async def deploy_calmly(world: MigrationWorld) -> None:
    """Only customers and reports are in the migration's way."""


async def kill_conductor(world: MigrationWorld) -> None:
    await _wait_for_moment(world, "kill")
    world.conductors[-1].kill()


async def fail_over(world: MigrationWorld) -> None:
    """The server freezes.  Then it goes on, or another one takes its place."""
    await _wait_for_moment(world, "failover")
    world.database.is_up.clear()
    await asyncio.sleep(world.random.uniform(1, 30))
    if world.random.random() < 0.7:
        world.database.replace_server()
    world.database.is_up.set()


async def lose_machine(world: MigrationWorld) -> None:
    await _wait_for_moment(world, "loss")
    machine = world.random.choice(world.machines)
    world.troubled.add(machine.name)
    machine.is_cut = True
    if world.random.random() < 0.5:
        machine.lose_power()
    await asyncio.sleep(world.random.uniform(1, 40))
    machine.is_cut = False


async def lose_machine_after_commit(world: MigrationWorld) -> None:
    """It never returns."""
    while world.incompatible_s == math.inf:  # noqa: ASYNC110 - it may never come
        await asyncio.sleep(0.02)
    world.faults.add("loss")
    machine = world.random.choice(world.machines)
    world.troubled.add(machine.name)
    machine.is_cut = machine.is_gone = True
    machine.lose_power()


async def lose_machine_between_batches(world: MigrationWorld) -> None:
    """A migration that is not atomic has committed a part.  Its machine reboots, or never returns."""
    while not any("batch" in statement for statement in world.database.applied):  # noqa: ASYNC110 - it may never come
        await asyncio.sleep(0.2)
    world.faults.add("loss")
    machine = world.machines[0]
    world.troubled.add(machine.name)
    machine.is_cut = True
    machine.is_gone = world.random.random() < 0.5
    machine.lose_power()
    await asyncio.sleep(world.random.uniform(1, 40))
    machine.is_cut = machine.is_gone


async def pause_migrating_machine(world: MigrationWorld) -> None:
    """The deploy gives it up.  Later it goes on with its migration, in the middle of any statement."""
    await _wait_for_moment(world, "pause")
    machine = world.machines[0]
    world.troubled.add(machine.name)
    machine.is_cut = machine.is_gone = True
    machine.network.is_running.clear()
    asyncio.get_running_loop().call_later(world.random.uniform(0, 50), machine.network.is_running.set)


async def delay_steps(world: MigrationWorld) -> None:
    """Some messages come late, so others overtake them."""
    await _wait_for_moment(world, "late")
    name = world.random.choice(world.machines).name
    world.troubled.add(name)
    world.late_s[name] = world.random.choice((2.0, LATEST_S))
    await asyncio.sleep(40)
    del world.late_s[name]


async def forge_events(world: MigrationWorld) -> None:
    """The migration's own code writes to the events file."""
    random = world.random
    await _wait_for_moment(world, "forgery")
    kinds = random.choice(([EventKind.HOLD], list(EventKind)))
    for _ in range(40):
        event = MigrationEvent(random.choice(kinds), "forged", random.randint(-1, 3)).encode()
        for files in world.machines[0].files.values():
            files.events += random.choice((event, event, event, "[]", event[:9])) + "\n"
        await asyncio.sleep(random.uniform(0, 3))


async def mix_faults(world: MigrationWorld) -> None:
    faults = (kill_conductor, fail_over, lose_machine, delay_steps, forge_events)
    await asyncio.gather(*(fault(world) for fault in world.random.sample(faults, world.random.randint(1, 3))))


STORIES: Final[tuple[Story, ...]] = (
    deploy_calmly,
    kill_conductor,
    fail_over,
    lose_machine_after_commit,
    lose_machine_between_batches,
    pause_migrating_machine,
    mix_faults,
)


async def _wait_for_moment(world: MigrationWorld, fault: str) -> None:
    """Wait for any moment of the deploy, or for one soon after the start of a hold."""
    random = world.random
    await asyncio.sleep(1.01)
    if random.random() < 0.6:
        while not any(machine.periods for machine in world.machines):  # noqa: ASYNC110 - it may never come
            await asyncio.sleep(0.02 if world.machines[0].state.is_paused else 0.1)
        await asyncio.sleep(random.uniform(0, random.choice((0.1, 3.0, 15.0))))
    else:
        await asyncio.sleep(random.uniform(0, 10))
    world.faults.add(fault)


def play_story(story: Story, seed: int) -> MigrationRun:
    """Play a story in virtual time."""
    loop = VirtualLoop()
    errors = list[str]()
    loop.set_exception_handler(lambda _, context: errors.append(f"{context['message']}: {context.get('exception')!r}"))
    clock = SimpleNamespace(monotonic=loop.time)
    try:
        with patch.object(guard, "time", clock), patch.object(hold, "time", clock):
            return loop.run_until_complete(_play(story, MigrationWorld(seed), errors))
    finally:
        loop.close()


async def _play(story: Story, world: MigrationWorld, errors: list[str]) -> MigrationRun:
    faults = asyncio.create_task(story(world))
    try:
        await asyncio.wait_for(world.deploy(), _ENDS_WITHIN_S)
    except TimeoutError:
        errors.append("the deploy never ends")
    faults.cancel()
    # Late messages arrive, and leases run out.
    await asyncio.sleep(60)
    ending = "deployed" if any(machine.state.current == "b" for machine in world.machines) else "stopped"
    if any(machine.periods for machine in world.machines):
        ending += " with a pause" if world.pauses else " with a hold"
    run = MigrationRun([*errors, *list_broken_promises(world)], ending, measure_longest(world))
    while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    return run
