"""Starts the programs of a lab host, and waits for their end."""

import asyncio
import os
import signal
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from flightmode.demo.lab.kill_processes import is_alive, send_signal


async def spawn(argv: Sequence[str], *, log: Path, env: Mapping[str, str] | None) -> asyncio.subprocess.Process:
    """Start a program with no input, its output appended to `log`.

    It gets a session of its own: a Ctrl-C at the terminal is for the demo alone, and to
    PostgreSQL it would mean a fast shutdown.
    """
    with log.open("ab") as output:
        return await asyncio.create_subprocess_exec(
            *argv,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=output,
            stderr=asyncio.subprocess.STDOUT,
            env=None if env is None else {**os.environ, **env},
            start_new_session=True,
        )


async def reap_processes(processes: Iterable[asyncio.subprocess.Process]) -> None:
    """Wait until the event loop has seen each process end.  asyncio warns if the loop closes before that.

    This also kills a process that has only just started.  It is not on its host yet, so the teardown misses it.
    """
    for process in processes:
        if process.returncode is None and is_alive(process.pid):
            send_signal(process.pid, signal.SIGKILL)
        await process.wait()
