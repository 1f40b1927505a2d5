"""Faults of the backup storage: it refuses, hangs, or is full.  No client may notice."""

import asyncio
import signal

from chaos.nemeses.nemesis import STORAGE, Nemesis, Scene, nothing
from chaos.storage import HOST
from flightmode.demo.lab.kill_processes import send_signal


async def _refuse(scene: Scene) -> str:
    assert scene.storage is not None
    await scene.storage.kill()
    return ""


async def _hang(scene: Scene) -> str:
    assert scene.storage is not None
    send_signal(scene.storage.pid, signal.SIGSTOP)
    return ""


async def _go_on(scene: Scene) -> None:
    assert scene.storage is not None
    if not scene.storage.ended:
        send_signal(scene.storage.pid, signal.SIGCONT)


async def _fill(scene: Scene) -> str:
    await asyncio.to_thread(scene.lab.disks.fill, HOST)
    return ""


async def _empty(scene: Scene) -> None:
    await asyncio.to_thread(scene.lab.disks.empty, HOST)


_HERE = (STORAGE,)
NEMESES = (
    Nemesis("storage-refuses", _HERE, _refuse, nothing, _HERE),
    Nemesis("storage-hangs", _HERE, _hang, _go_on, _HERE),
    Nemesis("storage-full", _HERE, _fill, _empty, _HERE),
)
