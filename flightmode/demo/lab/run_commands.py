"""Runs the commands that build a lab, and turns their failures into our errors."""

import asyncio
import subprocess
from collections.abc import Iterable, Sequence

from flightmode.errors import RehearsalFailed

LIMIT_S = 20.0


def run(argv: Sequence[str], *, stdin: str = "", within_s: float = LIMIT_S) -> str:
    """Run a short command, and return its output.

    Raises RehearsalFailed with the command and its error output unless it exits with 0.
    """
    try:
        done = subprocess.run(argv, input=stdin, capture_output=True, text=True, timeout=within_s, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise RehearsalFailed(f"`{' '.join(argv)}`: {error}") from error
    if done.returncode != 0:
        raise RehearsalFailed(f"`{' '.join(argv)}`: {done.stderr.strip()}")
    return done.stdout


def run_all(commands: Iterable[Sequence[str]]) -> None:
    """Run commands one after the other; the first that fails ends it."""
    for argv in commands:
        run(argv)


async def run_in_thread(argv: Sequence[str]) -> None:
    """Like `run`, but in a thread, so that the event loop and its clients keep running."""
    await asyncio.to_thread(run, argv)
