"""The setup that `test_cut_off.py` shares with other tests."""

import subprocess
import time

from tests.hosts.machines import FLIGHTMODE, Founder


def begun(
    me: Founder, sign: str, verb: tuple[str, ...] = ("provision",), within_s: float = 240.0
) -> subprocess.Popen[str]:
    """Start `flightmode VERB`, and return the running process once it has printed `sign`."""
    process = subprocess.Popen(
        [*FLIGHTMODE, *verb, "--config", str(me.toml)],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env=me.environment,
    )
    assert process.stdout is not None
    until_s = time.monotonic() + within_s
    for line in process.stdout:
        print(line, end="")
        if sign in line:
            return process
        assert time.monotonic() < until_s, f"{sign!r} was not said in {within_s:.0f} s"
    raise AssertionError(f"it ended ({process.wait()}) and never said {sign!r}")
