"""`provision` continues after a kill, a lost connection and Ctrl-C."""

import signal
import subprocess
import time

import pytest

from tests.hosts.machines import FLIGHTMODE, Founder, founder, missing

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(900),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]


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


def test_a_run_that_is_cut_off_is_taken_up_by_the_next_one() -> None:
    with founder(bare=("ams",)) as me:
        me.begins()

        # The first run is killed while a database node installs packages.
        process = begun(me, "skip Debian's default cluster")
        me.hosts.until_true("ams", "pgrep -x dpkg", within_s=120)
        process.kill()
        process.communicate(timeout=20)

        # The second run loses its connection to that node.
        process = begun(me, "write /etc/flightmode/firewall.nft")
        me.hosts.cut("ams")
        try:
            rest, _ = process.communicate(timeout=240)
        finally:
            process.kill()
            me.hosts.heal("ams")
        print(rest)
        assert process.returncode == 69, rest
        assert "ams: lost the SSH connection during" in rest

        # Ctrl-C ends the third run.
        process = begun(me, "building the Flightmode packages")
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=120)
        assert process.returncode == 130

        assert "the cluster is healthy" in me.does("provision").out
