"""Faults of disks: full, stalled, or dead."""

import asyncio

from chaos.nemeses.nemesis import ANY, PRIMARY, STANDBY, WITNESS_ROLE, Nemesis, Scene

_ELSEWHERE = (STANDBY, WITNESS_ROLE)


async def _fill(scene: Scene) -> str:
    await asyncio.to_thread(scene.lab.disks.fill, scene.node)
    return ""


async def _empty(scene: Scene) -> None:
    await asyncio.to_thread(scene.lab.disks.empty, scene.node)


async def _freeze(scene: Scene) -> str:
    await asyncio.to_thread(scene.lab.disks.freeze, scene.node)
    return ""


async def _thaw(scene: Scene) -> None:
    await asyncio.to_thread(scene.lab.disks.thaw, scene.node)


async def _die(scene: Scene) -> str:
    await asyncio.to_thread(scene.lab.disks.die, scene.node)
    return ""


async def _repair(scene: Scene) -> None:
    """Power-cycle the host, as a provider would.  The disk keeps only synced data."""
    await scene.lab.power_off(scene.node)
    await scene.lab.power_on(scene.node)


NEMESES = (
    Nemesis("disk-dead", ANY, _die, _repair, ANY),
    Nemesis("disk-full", _ELSEWHERE, _fill, _empty, _ELSEWHERE),
    # A kind of its own, so that each run has it.  The standby has room: it has to serve.
    Nemesis("disk-full-primary", (PRIMARY,), _fill, _empty, (PRIMARY,)),
    Nemesis("disk-stall", ANY, _freeze, _thaw, ANY),
)
