"""SIGTERM and SIGHUP let a command clean up."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

COMMAND = """
import asyncio, os, pathlib, signal, sys
from flightmode.cli.cancel_on_signal import run_cancellable

async def send(number):
    os.kill(os.getpid(), number)
    for _ in range(10):
        await asyncio.sleep(0)

async def work():
    try:
        await send(int(sys.argv[2]))
    finally:
        await send(int(sys.argv[2]))
        pathlib.Path(sys.argv[1]).write_text("cleaned up")

run_cancellable(work())
"""


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("number", "disposition", "status"),
    [
        (signal.SIGTERM, "--default-signal", 143),
        (signal.SIGHUP, "--default-signal", 129),
        (signal.SIGHUP, "--ignore-signal=HUP", 0),
    ],
)
def test_a_signal_cancels_the_work_and_a_second_one_spares_the_clean_up(
    tmp_path: Path, number: int, disposition: str, status: int
) -> None:
    mark = tmp_path / "mark"
    argv = ("env", disposition, sys.executable, "-c", COMMAND, str(mark), str(int(number)))
    assert subprocess.run(argv, check=False).returncode == status
    assert mark.read_text() == "cleaned up"
