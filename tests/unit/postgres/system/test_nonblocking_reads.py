"""An observation never waits for a hung disk (S10).  A FIFO without a writer simulates one."""

import asyncio
import gc
import os
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from weakref import WeakSet

import pytest

from flightmode.errors import DataUnreadable
from flightmode.postgres.system.nonblocking_reads import WITHIN_S, NonblockingReader
from tests.wait import until


@pytest.fixture
async def hanging(tmp_path: Path) -> AsyncIterator[Path]:
    path = tmp_path / "fifo"
    os.mkfifo(path)
    yield path
    # Unblock any reader.  Python joins its threads at exit, so a blocked one would hang the run.
    os.close(os.open(path, os.O_RDWR | os.O_NONBLOCK))


async def test_what_answers_is_told(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("here")
    assert await answer(NonblockingReader(), "a file", (tmp_path / "file").read_text) == "here"


@pytest.mark.slow
async def test_what_hangs_is_left_and_not_asked_again_before_it_has_answered(
    hanging: Path,
) -> None:
    disk, asked = NonblockingReader(), []

    def read() -> str:
        asked.append(1)
        return hanging.read_text()

    with pytest.raises(DataUnreadable, match=f"did not answer within {WITHIN_S:g} s"):
        await disk.read("a file", read)
    await until(lambda: asked, "the thread reads")
    for _ in range(2):
        with pytest.raises(DataUnreadable, match="has not answered yet"):
            await disk.read("a file", read)
    assert len(asked) == 1
    assert await answer(disk, "another", lambda: "there") == "there"

    await asyncio.to_thread(hanging.write_text, "late")
    answered = await answer(disk, "a file", lambda: "now")
    assert answered == "now", "the late answer is of a question of before"


async def answer(disk: NonblockingReader, what: str, call: Callable[[], str]) -> str:
    """Ask again after silence, as the agent does: a busy machine may be late to run the thread."""
    return await until(lambda: disk.read(what, call), f"{what} answers", not_yet=DataUnreadable)


async def test_what_goes_wrong_is_told(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        await answer(NonblockingReader(), "a file", (tmp_path / "none").read_text)


@pytest.mark.slow
async def test_a_failed_read_does_not_hold_the_one_before() -> None:
    class BrokenDisk(OSError):
        """A built-in error takes no weak reference."""

    disk, alive = NonblockingReader(), WeakSet[BrokenDisk]()

    def fail() -> str:
        alive.add(failure := BrokenDisk())
        raise failure

    for _ in range(30):
        with pytest.raises(BrokenDisk):
            await answer(disk, "a file", fail)
    gc.collect()
    assert len(alive) < 10
