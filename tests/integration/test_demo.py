"""What `flightmode demo` prints and leaves behind when it is interrupted or times out."""

import asyncio
import re
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from flightmode.demo.lab.cleanup_record import MARK, LabRunRecord, list_records
from flightmode.demo.lab.kill_processes import find_marked_pids
from flightmode.demo.lab.loopback_lab import tear_down
from tests.integration.live_cluster import needs_servers
from tests.wait import until

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timeout(240),
    needs_servers,
]


@dataclass
class Demo:
    """A running demo, and its output so far."""

    process: asyncio.subprocess.Process
    said: list[str] = field(default_factory=list)

    async def says(self, words: str, within_s: float = 120.0) -> str:
        """Read the output up to the next line with these words, and return that line."""
        assert self.process.stdout is not None
        async with asyncio.timeout(within_s):
            while line := (await self.process.stdout.readline()).decode():
                self.said.append(line)
                if words in line:
                    return line
        raise AssertionError(f"it ended without {words!r}: {''.join(self.said)}")

    async def ends(self, within_s: float = 60.0) -> int:
        """Read the rest of the output, and return the exit status."""
        assert self.process.stdout is not None
        async with asyncio.timeout(within_s):
            self.said.append((await self.process.stdout.read()).decode())
            return await self.process.wait()

    @property
    def record(self) -> LabRunRecord | None:
        """Return the demo's run record, which has the demo's own pid as its owner."""
        return next((each for each in list_records() if each.owner[0] == self.process.pid), None)

    async def recorded(self) -> LabRunRecord:
        """Wait for the run record, which the demo writes before it creates anything else."""

        async def written() -> LabRunRecord | None:
            return self.record

        found = await until(written, "a record of the run")
        assert isinstance(found, LabRunRecord)
        return found


@asynccontextmanager
async def demo(*words: str) -> AsyncIterator[Demo]:
    """Start the demo.  Remove all that it leaves behind, even if the test fails."""
    options = ["--no-namespaces", "--clients=4", *words]
    argv = [sys.executable, "-m", "flightmode.cli.main", "demo", *options]
    process = await asyncio.create_subprocess_exec(
        *argv, stdin=asyncio.subprocess.DEVNULL, stdout=-1, stderr=asyncio.subprocess.STDOUT
    )
    running = Demo(process)
    try:
        yield running
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
        if running.record is not None:
            tear_down(running.record)


async def test_a_demo_that_is_interrupted_leaves_nothing() -> None:
    async with demo() as running:
        told = await running.says("their files are in")
        directory = re.search(r"/var/tmp/\S+", told)
        assert directory is not None
        await running.says("planned switchover: ")
        record = running.record
        assert record is not None
        mark = f"{MARK}={record.run_id}/"
        assert Path(directory[0]).is_relative_to(record.scratch_dir)
        assert find_marked_pids(mark), "or this test shows nothing"
        running.process.send_signal(signal.SIGINT)
        assert await running.ends() == 130
        assert running.said[-1].strip().endswith("interrupted; everything was removed")
        assert running.record is None
        assert not record.path.exists()
        assert not record.scratch_dir.exists()
        assert find_marked_pids(mark) == set()


async def test_a_demo_that_takes_too_long_fails_and_leaves_nothing() -> None:
    async with demo("--longest=4") as running:
        # Don't wait for output: on a busy machine the demo times out before its first line.
        record = await running.recorded()
        status = await running.ends()
        assert status == 1, "".join(running.said)
        assert "FM580: the demo did not end within 4 s" in running.said[-1]
        assert running.record is None
        assert not record.scratch_dir.exists()


async def test_a_demo_that_is_kept_and_interrupted_says_that_it_is_there() -> None:
    async with demo("--keep") as running:
        await running.says("clients write through the proxy")
        running.process.send_signal(signal.SIGINT)
        assert await running.ends() == 130
        record = running.record
        assert record is not None
        assert record.kept
        told = re.search(r"status --config (\S+)", running.said[-1])
        assert told is not None
        assert Path(told[1]).is_relative_to(record.scratch_dir)
        assert await asyncio.to_thread(Path(told[1]).exists)
        assert "removed" not in running.said[-1].replace("removes", "")
        assert find_marked_pids(f"{MARK}={record.run_id}/"), "its processes go on"
