"""`provision --updates` brings new nodes up to date, and leaves serving nodes alone."""

import pytest

from flightmode.machine.pending_update_queries import UPGRADE, count_security_updates
from tests.hosts.machines import APP, MACHINES, founder, missing

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

ASK_FOR_REBOOT = "touch /run/reboot-required"


def test_fresh_nodes_get_their_updates_and_serving_ones_are_not_rebooted() -> None:
    with founder(bare=("wit",)) as me:
        me.begins()
        for name in ("wit", APP):
            me.hosts.ssh(name, ASK_FOR_REBOOT)
        assert "reboot" in me.does("provision", "--updates").out
        status = me.status()
        assert count_security_updates(me.hosts.ssh("wit", f"apt-get -s {' '.join(UPGRADE)}")) == 0
        me.hosts.ssh("wit", "test ! -e /run/reboot-required")
        me.hosts.ssh(APP, "test -e /run/reboot-required")
        for name in MACHINES:
            me.hosts.ssh(name, ASK_FOR_REBOOT)
        assert "nothing to do" in me.does("provision", "--updates").out
        for name in MACHINES:
            me.hosts.ssh(name, "test -e /run/reboot-required")
        assert status is not None
        assert status["customers"] == "served", "provision waits until the proxy was heard"
