"""The agent's loop never waits for a hung disk, and a late write never overwrites a newer one."""

import asyncio

import pytest

from flightmode.errors import DiskSilent
from flightmode.postgres.system.nonblocking_writes import NonblockingWriter
from tests.wait import NEVER_S

SOON_S = 0.05


class File:
    """A file whose writes hang until `answers` is set."""

    def __init__(self) -> None:
        self.answers = asyncio.Event()
        self.lines: list[str] = []

    async def late(self) -> None:
        await self.answers.wait()
        self.lines.append("late")


async def test_what_is_written_in_time_is_done_and_its_errors_are_told() -> None:
    writing, file = NonblockingWriter(), File()
    file.answers.set()
    await writing.write_with_timeout("a file", file.late)
    assert file.lines == ["late"]

    async def fails() -> None:
        raise OSError("No space left on device")

    with pytest.raises(OSError, match="No space"):
        await writing.write_with_timeout("a file", fails)


async def test_what_is_late_holds_up_the_loop_no_longer_and_is_done_before_a_job_writes() -> None:
    writing, file = NonblockingWriter(), File()
    with pytest.raises(DiskSilent, match=f"within {SOON_S:g} s"):
        await writing.write_with_timeout("a file", file.late, SOON_S)
    for _ in range(2):
        with pytest.raises(DiskSilent, match="an earlier write"):
            await writing.write_with_timeout("a file", file.late, NEVER_S)
    job = asyncio.create_task(writing.wait_for_pending_write())
    await asyncio.sleep(0)
    assert not job.done()
    file.answers.set()
    await job
    assert file.lines == ["late"], "what had to wait behind it was never begun"
    await writing.write_with_timeout("a file", file.late)


async def test_an_agent_that_ends_leaves_nothing_that_is_still_written() -> None:
    writing, file = NonblockingWriter(), File()
    act = asyncio.create_task(writing.write_with_timeout("a file", file.late))
    await asyncio.sleep(0)
    act.cancel()
    await asyncio.sleep(0)
    assert not act.done()
    file.answers.set()
    with pytest.raises(asyncio.CancelledError):
        await act
    assert file.lines == ["late"]
