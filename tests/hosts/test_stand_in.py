"""Tests how systemd starts and stops the stand-in, with the real units around two scripts."""

import re
import shlex
from collections.abc import Iterator

import pytest

from flightmode.model.node_users import NODE_GROUP
from flightmode.provision.commands.restart_commands import NOT_YET, restart_agent_command
from flightmode.provision.desired.desired_state import AGENT, STAND_IN, UNITS
from flightmode.provision.desired.systemd_units import agent_unit, stand_in_unit
from hosts.lab import Hosts
from tests.hosts.machines import missing
from tests.unit.provision.plan_setup import CONFIG

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(300),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

HOST = "ams"
BUSY = "/run/busy"
PROGRAMS = {
    "agent": f"""#!/bin/bash
trap 'exit 0' TERM
stand_in=$(systemctl show --property=MainPID --value {STAND_IN})
[ "$stand_in" = 0 ] || kill "$stand_in"
while :; do sleep 0.05; done
""",
    "stand-in": f"""#!/bin/bash
trap 'exit 0' TERM
systemd-notify --status="it takes 2.0 s for a look"
while [ -e {BUSY} ]; do sleep 0.05; done
systemd-notify --ready
while :; do sleep 0.05; done
""",
}


def around(unit: str, name: str) -> str:
    """Return the real unit, changed to run the script `name` and to need no firewall or etcd."""
    unit = re.sub(r"^(ExecStartPre|After|Wants|NotifyAccess)=.*\n", "", unit, flags=re.MULTILINE)
    program = f"ExecStart=/usr/local/bin/{name}\nNotifyAccess=all"
    return re.sub(r"^ExecStart=.*$", program, unit, flags=re.MULTILINE)


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    with Hosts((HOST,)) as made:
        made.boot()
        files = {f"/usr/local/bin/{name}": text for name, text in PROGRAMS.items()}
        files[f"{UNITS}/{AGENT}"] = around(agent_unit(CONFIG, HOST, "root", fenced=False), "agent")
        files[f"{UNITS}/{STAND_IN}"] = around(stand_in_unit(CONFIG, HOST, "root"), "stand-in")
        for path, text in files.items():
            made.ssh(HOST, f"printf %s {shlex.quote(text)} > {path}")
        made.ssh(HOST, f"groupadd {NODE_GROUP}; chmod 755 /usr/local/bin/*; systemctl daemon-reload")
        made.ssh(HOST, f"systemctl start {AGENT}")
        yield made


def stood_in(hosts: Hosts) -> int:
    """Count how often a stand-in has run and exited successfully."""
    said = hosts.ssh(HOST, f"journalctl -q --no-pager -u {STAND_IN}")
    return said.count("Deactivated successfully")


@pytest.mark.parametrize("command", [restart_agent_command(), f"systemctl restart {AGENT}"])
def test_a_restart_has_somebody_stand_in_until_the_new_agent_is_there(hosts: Hosts, command: str) -> None:
    before, pid = stood_in(hosts), f"systemctl show --property=MainPID --value {AGENT}"
    old = hosts.ssh(HOST, pid)
    hosts.ssh(HOST, command)
    assert hosts.ssh(HOST, pid) != old
    hosts.until_true(HOST, f"! systemctl is-active --quiet {STAND_IN}", within_s=20)
    assert stood_in(hosts) == before + 1


def test_nobody_stands_in_after_a_stop_or_a_crash(hosts: Hosts) -> None:
    before = stood_in(hosts)
    hosts.ssh(HOST, f"systemctl stop {AGENT} && ! systemctl is-active {STAND_IN}")
    hosts.ssh(HOST, f"systemctl start {AGENT} && systemctl kill --signal=KILL {AGENT}")
    hosts.until_true(HOST, f"systemctl is-active --quiet {AGENT}", within_s=20)
    hosts.ssh(HOST, f"! systemctl is-active {STAND_IN}")
    assert stood_in(hosts) == before


def test_a_busy_machine_keeps_its_agent_and_says_why(hosts: Hosts) -> None:
    pid = f"systemctl show --property=MainPID --value {AGENT}"
    old = hosts.ssh(HOST, pid)
    command = f"touch {BUSY}; sh -c {shlex.quote(restart_agent_command())} 2>&1; echo status $?"
    said = hosts.ssh(HOST, command).split("\n")
    assert said[:2] == ["it takes 2.0 s for a look", f"status {NOT_YET}"]
    assert hosts.ssh(HOST, pid) == old
    hosts.ssh(HOST, f"rm {BUSY}; sh -c {shlex.quote(restart_agent_command())}")
    assert hosts.ssh(HOST, pid) != old
