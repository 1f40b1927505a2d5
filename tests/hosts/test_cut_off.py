"""`provision` continues after a kill, a lost connection and Ctrl-C."""

import signal

import pytest

from tests.hosts.cut_off_setup import begun
from tests.hosts.machines import founder, missing

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(900),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]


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
