"""A timeout tells its own end from a cancellation, also on Debian 12's Python."""

import subprocess
import sys
from pathlib import Path

import pytest

from flightmode import timeouts

PROGRAM = """
async def clean_up(is_cancelled_again):
    me = asyncio.current_task()
    me.cancel()
    try:
        await asyncio.Event().wait()
    finally:
        async with asyncio.timeout(0):
            if is_cancelled_again:
                asyncio.get_running_loop().call_soon(me.cancel)
            await asyncio.Event().wait()

async def main():
    ends = await asyncio.gather(clean_up(False), clean_up(True), return_exceptions=True)
    print(*(type(each).__name__ for each in ends))

asyncio.run(main())
"""


@pytest.mark.parametrize("python", [sys.executable, "/usr/bin/python3"], ids=["ours", "debian"])
def test_a_cleanup_gets_its_timeout_and_a_second_cancellation(python: str) -> None:
    source = Path(timeouts.__file__).read_text() + PROGRAM
    assert subprocess.check_output([python, "-I", "-c", source], text=True) == "TimeoutError CancelledError\n"
