"""The setup that `test_major_upgrade.py` shares with other tests."""

import json
import shlex
from collections.abc import Iterator
from contextlib import contextmanager

from flightmode.operations.backups.parse_time import format_utc
from flightmode.provision.desired.systemd_units import PROGRAM
from hosts.commands import HostsFailed
from tests.hosts.machines import Founder

MAJOR = "SELECT current_setting('server_version_num')::int / 10000"


@contextmanager
def noting(failures: list[Exception]) -> Iterator[None]:
    """Go on after a failed part, so that one run of this long story shows all of its faults."""
    try:
        yield
    except (AssertionError, HostsFailed) as failure:
        print(f"FAILED: {failure!r}")
        failures.append(failure)


def restores(me: Founder, node: str, wall_s: float) -> list[int]:
    """Restore that moment.  Return the copy's major, and the number of rows in its ledger."""
    restore = f"{PROGRAM} restore --json --at {shlex.quote(format_utc(wall_s))}"
    psql = json.loads(me.hosts.ssh(node, restore, within_s=300))["psql"][:-1]
    asks = [*psql, "ledger", "-XqAt", "-c", MAJOR, "-c", "SELECT count(*) FROM ledger"]
    found = me.hosts.ssh(node, f"runuser -u postgres -- {shlex.join(asks)}")
    return [int(each) for each in found.split()]
