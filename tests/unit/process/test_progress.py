"""Work that stalls is ended, and slow work is not."""

import asyncio
import os
import sys
import tempfile
from pathlib import Path

import pytest

from flightmode.process import progress, run_program
from flightmode.process.progress import require_progress

STALL_S = 1.0


@pytest.fixture(autouse=True)
def few_looks(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, 30 looks would outlast each test's work."""
    monkeypatch.setattr(progress, "_LOOKS", 5)


@pytest.mark.slow
async def test_a_program_that_only_sends_keep_alives_is_ended() -> None:
    code = "import time\nwhile True: print(flush=True); time.sleep(0.05)"
    with pytest.raises(LookupError, match="it made no progress"):
        async with require_progress("it", LookupError, 0.3):
            await run_program((sys.executable, "-ISc", code), {})


@pytest.mark.slow
@pytest.mark.parametrize("step", ["pass", "open('/dev/zero', 'rb').read(40_000); time.sleep(0.1)"])
async def test_a_slow_child_of_a_waiting_program_may_take_any_time(step: str) -> None:
    code = f"import time\nend = time.monotonic() + {4 * STALL_S}\nwhile time.monotonic() < end: {step}"
    async with require_progress("it", LookupError, STALL_S):
        ended = await run_program(("sh", "-c", '"$0" -ISc "$1" && echo done', sys.executable, code), os.environ)
    assert ended.output == "done\n"


@pytest.mark.slow
async def test_short_programs_and_a_moving_offset_are_progress() -> None:
    with tempfile.TemporaryFile(buffering=0) as file:
        async with require_progress("it", LookupError, STALL_S, file=file):
            for _ in range(20):
                await run_program(("sleep", "0.1"), os.environ)
            for _ in range(20):
                file.write(b"x")
                await asyncio.sleep(0.1)


async def test_another_timeout_stays_a_timeout() -> None:
    with pytest.raises(TimeoutError):
        async with require_progress("it", LookupError):
            await run_program(("sleep", "60"), os.environ, within_s=0.01)


@pytest.mark.slow
async def test_a_server_whose_sessions_are_shorter_than_a_look_makes_progress(tmp_path: Path) -> None:
    """A rehearsal checks many small databases like this."""
    code = """
import os, time
end = time.monotonic() + 8
while time.monotonic() < end:
    if not os.fork():
        open('/dev/zero', 'rb').read(200_000); time.sleep(0.15); os._exit(0)
    os.wait()
"""
    server = await asyncio.create_subprocess_exec(sys.executable, "-ISc", code, cwd=tmp_path)
    try:
        async with require_progress("it", LookupError, 2 * STALL_S, server_dir=tmp_path):
            assert await server.wait() == 0
    finally:
        await server.wait()


@pytest.mark.slow
async def test_a_server_that_the_kernel_does_not_show_is_not_ended(tmp_path: Path) -> None:
    async with require_progress("it", LookupError, 0.1, server_dir=tmp_path):
        await asyncio.sleep(3 * STALL_S)
