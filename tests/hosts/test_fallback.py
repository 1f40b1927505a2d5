"""Runs the real drop-ins and script of an adoption's cutover on one host, with systemd.

Two shell scripts replace the fence and the agent.  One starts PostgreSQL, and the other creates a
replication slot.  While /root/broken exists, that PostgreSQL does not count as serving.
"""

import shlex
import time
from collections.abc import Iterator
from typing import Protocol

import pytest

from flightmode.postgres.settings import CONF, HBA, OPEN
from flightmode.provision.adopt.adopt_cutover_script import cutover_steps, start_guard_step
from flightmode.provision.desired.desired_state import AGENT, FENCE, UNITS
from flightmode.provision.step import ProvisionStep
from hosts.commands import HostsFailed
from hosts.image import image_with_packages
from hosts.lab import Hosts
from hosts.machine import Disk
from tests.hosts.adopt_setup import DEBIAN_S_SERVER
from tests.hosts.machines import booted, missing
from tests.unit.provision.plan_setup import ADOPTING, DEBIAN_S, want

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(580),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

HOST, DATA, ETC = "ams", DEBIAN_S.data_dir, "/etc/postgresql/15/main"
SOCKET = "/run/flightmode/postgres"
OURS = f"""
install -d -o postgres {SOCKET}
[ -e /root/broken ] || echo "{OPEN}" > {DATA}/{HBA}
exec runuser -u postgres -- /usr/lib/postgresql/15/bin/postgres -D {DATA} \\
    -c config_file={ETC}/postgresql.conf -c unix_socket_directories={SOCKET} \\
    -c wal_level=replica -c max_wal_senders=2
"""
SLOT = f"""
cd /tmp
until runuser -u postgres -- psql -h {SOCKET} -Xqc "SELECT
    pg_create_physical_replication_slot('flightmode_fra', true)
    WHERE NOT EXISTS (SELECT FROM pg_replication_slots)"
do sleep 0.2; done
exec sleep infinity
"""
PROGRAMS = {FENCE: OURS, AGENT: SLOT}
MINIMAL = "wal_level = minimal\nmax_wal_senders = 0\n"
"""With these settings, the old server can't start while one of our slots exists."""
PSQL = "cd /tmp && runuser -u postgres -- psql -XqAtc"
WRITES = f"{PSQL} 'CREATE TABLE IF NOT EXISTS t ()'"
THEIRS, BOTH_OURS = ["active", "inactive", "inactive"], ["inactive", "active", "active"]


class Machine(Protocol):
    def ssh(self, name: str, command: str, *, within_s: float = 120.0) -> str: ...


def steps() -> list[ProvisionStep]:
    """Return the guard and the cutover, the two steps that need no installed Flightmode."""
    host = want(HOST, ADOPTING)
    return [start_guard_step(host, DEBIAN_S), cutover_steps(ADOPTING, host, DEBIAN_S)[-1]]


def does(hosts: Machine, step: ProvisionStep) -> None:
    text = shlex.quote(step.stdin.decode())
    hosts.ssh(HOST, f"printf %s {text} | sh -c {shlex.quote(step.command)}", within_s=200)


def prepare(hosts: Machine) -> None:
    """Restart Debian's server, and enable the two fake units with their guard."""
    hosts.ssh(HOST, f"printf %s {shlex.quote(MINIMAL)} > {ETC}/conf.d/minimal.conf")
    hosts.ssh(HOST, "systemctl restart postgresql@15-main")
    for name, program in PROGRAMS.items():
        unit = f"[Service]\nExecStart=/bin/sh /root/{name}\n[Install]\nWantedBy=multi-user.target\n"
        for path, text in ((f"/root/{name}", program), (f"{UNITS}/{name}", unit)):
            hosts.ssh(HOST, f"printf %s {shlex.quote(text)} > {path}")
    does(hosts, steps()[0])
    hosts.ssh(HOST, f"mkdir -p /var/lib/flightmode; systemctl enable -q {FENCE} {AGENT}")


def states(hosts: Machine) -> list[str]:
    """Return the unit states of Debian's server, the fence and the agent."""
    names = f"postgresql@15-main {FENCE} {AGENT}"
    return hosts.ssh(HOST, f"systemctl is-active {names} || true").split()


def falls_back(hosts: Machine) -> None:
    """Run a cutover in which the new server never serves.  The old one returns after a minute."""
    hosts.ssh(HOST, "touch /root/broken")
    with pytest.raises(HostsFailed, match=r"did not serve within 60 s[^$]*serves again"):
        does(hosts, steps()[1])
    assert states(hosts) == THEIRS
    hosts.ssh(HOST, WRITES)
    assert hosts.ssh(HOST, f"{PSQL} 'SELECT count(*) FROM pg_replication_slots'").strip() == "0"


def changes_over(hosts: Machine) -> None:
    hosts.ssh(HOST, "rm -f /root/broken")
    does(hosts, steps()[1])
    assert states(hosts) == BOTH_OURS
    assert hosts.ssh(HOST, f"cat {ETC}/start.conf").strip() == "disabled"


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    with booted({HOST: Disk((image_with_packages(),), syncs=False)}) as made:
        made.ssh(HOST, DEBIAN_S_SERVER)
        yield made


def reboots(hosts: Hosts) -> None:
    hosts.machines[HOST].kill()
    hosts.boot()
    hosts.until_true(HOST, "! systemctl is-system-running | grep -q starting", within_s=60)


def test_one_of_the_two_servers_serves_whatever_happens(hosts: Hosts) -> None:
    prepare(hosts)
    reboots(hosts)
    assert states(hosts) == THEIRS, "before the cutover, only Debian's server starts"
    began_s = time.monotonic()
    falls_back(hosts)
    print(f"the old one was back after {time.monotonic() - began_s:.0f} s")

    hosts.ssh(HOST, "touch /root/broken; systemctl start --no-block flightmode-adoption")
    hosts.until_true(HOST, f"ls -d {DATA}/pg_replslot/flightmode_fra", within_s=60)
    reboots(hosts)
    assert states(hosts) == THEIRS, "power was lost in the middle"

    changes_over(hosts)
    reboots(hosts)
    assert states(hosts) == BOTH_OURS, "after the cutover, only ours starts"
    hosts.ssh(HOST, f"! ls {UNITS}/*/adoption.conf")


def test_ours_starts_after_a_loss_of_power_once_a_standby_may_lead(hosts: Hosts) -> None:
    """Otherwise the old server could accept writes while another node is the primary."""
    left = f"{DATA}/{HBA} {DATA}/pg_replslot/flightmode_fra"
    back = f"systemctl stop {AGENT} {FENCE}; echo auto > {ETC}/start.conf; rm -rf {left}"
    hosts.ssh(HOST, f"{back}; systemctl unmask postgresql; systemctl start postgresql@15-main")
    prepare(hosts)
    assert states(hosts) == THEIRS
    line = "synchronous_standby_names = 'ANY 1 (fra)'"
    hosts.ssh(HOST, f"echo {shlex.quote(line)} > {DATA}/{CONF}")
    reboots(hosts)
    assert states(hosts) == BOTH_OURS
    hosts.until_true(HOST, f"grep -x disabled {ETC}/start.conf", within_s=20)
