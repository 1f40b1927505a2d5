"""Runs external programs as a given user, and kills them when their caller is cancelled."""

import asyncio
import os
import signal
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from flightmode.process.progress import count_program
from flightmode.process.secrets_unix_group import hide_secrets

_PIECE_BYTES: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class ProgramUser:
    """The user that a program runs as.  Only root can choose: other callers stay themselves.

    Such a program works on PostgreSQL's files, so it can't open the node's secrets.
    """

    uid: int
    gid: int
    reads: tuple[Path, ...] = ()
    """The secret files that it may open all the same."""
    groups: tuple[int, ...] = ()
    """Its groups besides `gid`."""


@dataclass(frozen=True, slots=True)
class ProgramResult:
    """What is left of a program."""

    status: int
    output: str
    complaint: str
    """What it wrote to its standard error."""


async def run_program(
    argv: Sequence[str],
    environment: Mapping[str, str],
    *,
    user: ProgramUser | None = None,
    within_s: float | None = None,
    given: bytes | IO[bytes] | None = None,
) -> ProgramResult:
    """Run a program to its end, as `user` (None: ourselves), with `given` as its standard input.

    A cancellation or the deadline kills it and its children.  The deadline raises TimeoutError.
    Without one there is no time limit: see `progress.py` for long work.

    Raises OSError if it can't be started.
    """
    stdin = DEVNULL if given is None else PIPE if isinstance(given, bytes) else given
    process = await _start_as_user(argv, environment, user, stdin)
    try:
        with count_program(process.pid):
            async with asyncio.timeout(within_s):
                output, complaint = await process.communicate(given if isinstance(given, bytes) else None)
    finally:
        await _kill_process_group(process)
    assert process.returncode is not None
    told = (each.decode(errors="replace") for each in (output, complaint))
    return ProgramResult(process.returncode, *told)


async def stream_program(
    argv: Sequence[str],
    environment: Mapping[str, str],
    take: Callable[[bytes], object],
    *,
    user: ProgramUser | None = None,
) -> ProgramResult:
    """Like `run_program`, but hand the output to `take` piece by piece, and keep none of it."""
    process = await _start_as_user(argv, environment, user, DEVNULL)
    assert process.stdout is not None
    assert process.stderr is not None
    complaint = asyncio.create_task(process.stderr.read())
    try:
        with count_program(process.pid):
            while piece := await process.stdout.read(_PIECE_BYTES):
                take(piece)
        return ProgramResult(await process.wait(), "", (await complaint).decode(errors="replace"))
    finally:
        # asyncio reports the end of a program only after its output has been read.
        await asyncio.gather(_kill_process_group(process), process.stdout.read(), complaint)


async def _start_as_user(
    argv: Sequence[str], environment: Mapping[str, str], user: ProgramUser | None, stdin: int | IO[bytes]
) -> Process:
    drops = user if os.geteuid() == 0 else None
    gid = None if drops is None else drops.gid
    hiding = nullcontext() if user is None else hide_secrets(gid, user.reads)
    with hiding as confine:
        return await _await_start_shielded(asyncio.create_task(_spawn(argv, environment, drops, stdin, confine)))


async def _spawn(
    argv: Sequence[str],
    environment: Mapping[str, str],
    drops: ProgramUser | None,
    stdin: int | IO[bytes],
    confine: Callable[[], None] | None,
) -> Process:
    return await asyncio.create_subprocess_exec(
        *argv,
        stdin=stdin,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env=environment,
        cwd="/",
        start_new_session=True,
        user=None if drops is None else drops.uid,
        group=None if drops is None else drops.gid,
        extra_groups=None if drops is None else drops.groups,
        preexec_fn=confine,
    )


async def _await_start_shielded(starting: asyncio.Task[Process]) -> Process:
    """A start is never cancelled: asyncio would kill the program, and leave its children."""
    try:
        return await asyncio.shield(starting)
    except asyncio.CancelledError:
        # A program that could not be started has left nothing.
        with suppress(OSError):
            await _kill_process_group(await starting)
        raise


async def _kill_process_group(process: Process) -> None:
    if process.returncode is None:
        with suppress(ProcessLookupError):
            # It may have ended in the very moment.
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()
