"""The faults that a seed chooses, and what must hold after them."""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import combinations
from typing import Final

from flightmode.model.app.worker_lease import TAKE_OVER_S
from simulator.leases.world import LeaseWorld
from simulator.loop import VirtualLoop

MOVES_S: Final = TAKE_OVER_S + 30
Story = Callable[[LeaseWorld], Awaitable[list[str]]]


async def inject_faults(world: LeaseWorld) -> list[str]:
    """Let faults overlap, mostly on the holder.  After they have healed, the worker runs."""
    random, database, loop = world.random, world.database, asyncio.get_running_loop()
    world.lag_s = random.choice((0.02, 4.0))
    await asyncio.sleep(random.uniform(0.8, 1.2) * TAKE_OVER_S)
    for _ in range(6):
        machine = random.choice((world.find_holder(), random.choice(world.machines)))
        lasts_s = random.choice((random.uniform(1, 60), random.uniform(90, 200)))
        match random.choice(("power", "proxy", "stall", "switch", "switch", "outage", "restore")):
            case "power":
                machine.power_off()
                loop.call_later(lasts_s, machine.boot)
            case "proxy":
                machine.proxy.cancel()
                loop.call_later(lasts_s, machine.restart_proxy)
            case "stall":
                machine.stall_s = lasts_s
            case "switch":
                name, bad = random.choice((("is_cut", True), ("can_run", False), ("has_disk", False)))
                setattr(machine, name, bad)
                loop.call_later(lasts_s, setattr, machine, name, not bad)
            case "outage":
                database.is_up = False
                database.replace_server()
                loop.call_later(lasts_s, setattr, database, "is_up", True)
            case "restore":
                database.replace_server(lost_writes=random.randint(1, 20))
        await asyncio.sleep(random.uniform(0, 150))
    await asyncio.sleep(200 + 2 * MOVES_S)
    return [] if world.list_running() else ["the worker runs nowhere after the faults"]


async def restore_old_row(world: LeaseWorld) -> list[str]:
    """Bring back the row of a holder that was replaced, just before that holder returns."""
    await asyncio.sleep(MOVES_S)
    first, rows = world.find_holder(), world.database.rows
    late = world.random.choice([each for each in world.machines if each is not first])
    first.is_cut = True
    await asyncio.sleep(20)
    late.is_cut, old = True, len(rows)
    await asyncio.sleep(MOVES_S)
    world.database.replace_server(lost_writes=len(rows) - old)
    first.is_cut = late.is_cut = False
    await asyncio.sleep(2 * MOVES_S)
    return [] if world.list_running() else ["the worker runs nowhere after the restore"]


async def fail_over_and_move(world: LeaseWorld) -> list[str]:
    """A failover and a restart of the proxy leave the worker alone.  A power cut moves it."""
    await asyncio.sleep(MOVES_S)
    holder, found = world.find_holder(), []
    world.database.is_up = False
    await asyncio.sleep(world.random.uniform(0, 12))
    world.database.replace_server()
    world.database.is_up = True
    holder.restart_proxy()
    await asyncio.sleep(MOVES_S)
    if len(world.runs) != 1 or not world.list_running():
        found.append("a failover has restarted the worker")
    holder.power_off()
    await asyncio.sleep(MOVES_S)
    return found if world.list_running() else [*found, "the worker has not moved"]


STORIES: Final[tuple[Story, ...]] = (inject_faults, restore_old_row, fail_over_and_move)


def play_story(story: Story, seed: int) -> list[str]:
    """Play a story in virtual time, and return the broken promises."""

    async def play() -> list[str]:
        world = LeaseWorld(seed)
        found = await story(world)
        for one, later in combinations(world.runs, 2):
            if later.began_s < one.ended_s:
                found.append(f"the worker ran on {one.machine} and {later.machine} at once")
        tasks = [task for each in world.machines for task in (each.proxy, each.unit)]
        for task in tasks:
            task.cancel()
        ended = await asyncio.gather(*tasks, return_exceptions=True)
        return found + [repr(each) for each in ended if isinstance(each, Exception)]

    loop = VirtualLoop()
    try:
        return loop.run_until_complete(play())
    finally:
        loop.close()
