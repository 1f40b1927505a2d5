"""A cancelled or timed-out `process.run_program` ends the program and all its children."""

import asyncio
import time
from pathlib import Path

import pytest

from flightmode import process
from flightmode.demo.lab.kill_processes import is_alive
from tests.wait import WAIT_S, until_blocking

ENVIRONMENT = {"LC_ALL": "C", "PATH": "/usr/bin:/bin"}


def leaving_a_child(note: Path) -> list[str]:
    """Return a shell command whose child would outlive it.  It writes the child's pid to `note`."""
    return ["/bin/sh", "-c", 'sleep 600 & echo "$!" >"$0.new" && mv "$0.new" "$0"; wait', str(note)]


def child_in(note: Path) -> int:
    until_blocking(note.exists)
    return int(note.read_text())


async def test_what_a_program_says_and_how_it_ends_is_told() -> None:
    said = await process.run_program(["/bin/sh", "-c", "echo out; echo no >&2; exit 3"], ENVIRONMENT)
    assert said == process.ProgramResult(3, "out\n", "no\n")


async def test_who_is_cancelled_leaves_no_program_behind(tmp_path: Path) -> None:
    note = tmp_path / "child"
    running = asyncio.create_task(process.run_program(leaving_a_child(note), ENVIRONMENT))
    child = await asyncio.to_thread(child_in, note)
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    until_blocking(lambda: not is_alive(child))


@pytest.mark.slow
async def test_a_cancel_during_the_start_leaves_no_program_behind(tmp_path: Path) -> None:
    """On a busy machine the program has children before asyncio has connected its pipes."""
    note = tmp_path / "child"
    running = asyncio.create_task(process.run_program(leaving_a_child(note), ENVIRONMENT))
    while not note.exists():
        await asyncio.sleep(0)
        time.sleep(0.2)  # noqa: ASYNC251 - simulates a busy machine
    running.cancel()
    await asyncio.wait({running}, timeout=WAIT_S)
    assert running.cancelled(), "it waits for a child that has its pipes"
    until_blocking(lambda: not is_alive(child_in(note)))


@pytest.mark.slow
async def test_a_deadline_ends_the_program_and_its_children(tmp_path: Path) -> None:
    note = tmp_path / "child"
    within_s = 0.25
    # On a busy machine the deadline may come before the program has a child.
    while not note.exists():
        with pytest.raises(TimeoutError):
            await process.run_program(leaving_a_child(note), ENVIRONMENT, within_s=within_s)
        within_s *= 2
    child = child_in(note)
    until_blocking(lambda: not is_alive(child))


async def test_a_program_that_is_not_there_is_an_error() -> None:
    with pytest.raises(FileNotFoundError):
        await process.run_program(["/nowhere/program"], ENVIRONMENT)
