"""The faults that a seed chooses, and what must hold after them."""

import asyncio

from flightmode.model.app.jobs import SILENT_S, JobRunState, ScheduledJob
from simulator.jobs.world import DUE_S, World, run

HOURLY = ScheduledJob("invoices", "0 * * * *", "send")


def failover(seed: int) -> tuple[World, list[str]]:
    """Lose the primary in the due second.  A runner may restart, and a second failover follow."""

    async def story(world: World) -> None:
        random = world.random
        world.takes_s = random.choice((0.1, 2.0, 25.0))
        restart = random.choice([*world.machines.values()]).restart_runner
        asyncio.get_running_loop().call_later(DUE_S + random.uniform(-1, 20), restart)
        await asyncio.sleep(DUE_S + random.random())
        await world.cluster.fail_over()
        if random.random() < 0.3:
            await asyncio.sleep(random.uniform(0, 4))
            await world.cluster.fail_over()
        await asyncio.sleep(60)

    world = run(HOURLY, seed, story)
    found, states = world.violations(), [each.state for each in world.runs]
    if len(world.executions) != 1 or states != [JobRunState.SUCCEEDED]:
        found.append(f"{len(world.executions)} commands ran, and the table has {states}")
    return world, found


def lost_machine(seed: int) -> tuple[World, list[str]]:
    """Switch off or cut off the claim's machine, before or while its long command runs."""
    job = ScheduledJob("invoices", "0 * * * *", "send", repeat_if_cut_off=seed % 2 == 0)

    async def story(world: World) -> None:
        random = world.random
        world.takes_s, world.obeys = 1000.0, random.random() < 0.5
        await asyncio.sleep(DUE_S)
        while not world.runs:  # noqa: ASYNC110 - the time is virtual
            await asyncio.sleep(0.01)
        await asyncio.sleep(random.choice((0.0, random.uniform(0, 30))))
        machine = world.machines[world.runs[0].machine]
        world.takes_s = 2.0
        if random.random() < 0.5:
            machine.power_off()
        else:
            machine.link.is_cut = True
        await asyncio.sleep(random.uniform(2, 30))
        await world.cluster.fail_over()
        await asyncio.sleep(SILENT_S + 40)

    world = run(job, seed, story)
    found, states = world.violations(), [each.state for each in world.runs]
    expected = [JobRunState.CUT_OFF, JobRunState.SUCCEEDED][: 1 + job.repeat_if_cut_off]
    # A claim that never reached the standby is lost with its machine, and the other one runs.
    if states != expected and (states, len(world.executions)) != ([JobRunState.SUCCEEDED], 1):
        found.append(f"the table has {states}")
    return world, found
