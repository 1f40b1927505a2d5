"""Our ports in ufw: which rules a host gets, and that the user's rules stay."""

import shlex
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.errors import RequestUnfinished
from flightmode.operations.checks.firewall_hints import add_firewall_hints
from flightmode.parts.entry.provision.plan import plan_entry_removal
from flightmode.provision import facts_with_parts
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.network.ufw_and_firewalld import (
    OF_ENTRY,
    OURS,
    HostFirewalls,
    parse_firewall_probe,
    plan_ufw_rules,
    render_firewall_probe,
)
from flightmode.provision.uninstall import plan_uninstall
from tests.unit.provision.golden import ENTRY
from tests.unit.provision.plan_setup import BARE, TEXT, done, planned, want

EMPTY = HostFirewalls(("ufw",), {})
WITH_ENTRY = parse_config(f"{TEXT}\n[entry]\n{ENTRY}", name="it")
ADDED = """Added user rules (see 'ufw status' for running firewall):
ufw limit 22/tcp
ufw deny log 8008/tcp comment 'not flightmode'
ufw allow from 10.0.0.7 to any port 2379,2380 proto tcp comment 'flightmode'
ufw allow 443/tcp comment 'flightmode entry'
"""


def commands(host: DesiredHost, front: HostFirewalls) -> list[str]:
    return [line for step in plan_ufw_rules(host, front) for line in step.command.splitlines()[1:]]


def with_ufw(room: Path, command: str) -> tuple[str, list[str]]:
    """Run a command beside a ufw that has `ADDED`.  Return the output, and what ufw must change."""
    (room / "added").write_text(ADDED)
    (room / "changes").write_text("")
    programs = {
        "ufw": f"""case $1 in status) echo 'Status: active';; show) cat {room}/added;;
            *) echo "$*" >> {room}/changes;; esac""",
        "getent": '[ "$1" = ahosts ] && printf "10.0.0.8 STREAM $2\\n10.0.0.8 DGRAM\\n"',
        **dict.fromkeys(("systemctl", "rm"), "true"),
        "nft": "false",
    }
    for name, text in programs.items():
        (room / name).write_text(f"#!/bin/sh\n{text}\n")
        (room / name).chmod(0o755)
    environment = {"PATH": f"{room}:/usr/bin:/bin"}
    ran = subprocess.run(["sh", "-c", command], env=environment, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout, (room / "changes").read_text().splitlines()


def test_each_port_opens_only_to_those_whom_our_own_table_admits() -> None:
    first = "ufw prepend allow from {} to any port {} proto {} comment 'flightmode'".format
    nodes = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
    assert sorted(commands(want("ams"), EMPTY)) == sorted(
        [
            "ufw allow 8008/tcp comment 'flightmode'",
            *(first(each, "2379,2380,5432,8009", "tcp") for each in nodes),
            *(first(each, "8009", "udp") for each in nodes),
            *(first(each, "5432", "tcp") for each in ("10.0.0.9", "192.168.7.0/24", "fd00::/8")),
        ]
    )
    assert commands(want("web"), EMPTY) == []


def test_with_api_clients_no_port_is_open_to_everybody() -> None:
    config = parse_config(f'{TEXT}api_clients = ["192.0.2.7/32"]\n', name="it")
    added = commands(want("wit", config), EMPTY)
    assert all(each.startswith("ufw prepend allow from ") for each in added)
    assert any("from 192.0.2.7 to any port 8008 " in each for each in added)


def test_a_ufw_that_is_off_gets_the_rules_too_and_a_host_without_one_nothing() -> None:
    host = want("wit")
    (step,) = planned("wit", replace(done(host), front=HostFirewalls((), {}))).steps
    assert "ufw" in step.title
    assert planned("wit", done(host)).steps == ()


def test_a_second_run_has_nothing_to_do() -> None:
    shown = [each.replace("prepend ", "") for each in commands(want("ams"), EMPTY)]
    front = parse_firewall_probe("\n".join(["front installed", *(f"front rule {each}" for each in shown)]))
    assert plan_ufw_rules(want("ams"), front) == []


def test_the_users_rule_is_not_replaced_and_ours_for_a_former_node_goes_last(
    tmp_path: Path,
) -> None:
    host = want("ams", parse_config(TEXT.replace('"10.0.0.9"', '"web.example.org"'), name="it"))
    said, changes = with_ufw(tmp_path, render_firewall_probe(host))
    found = facts_with_parts.parse_facts(f"{said}\nend\n")
    assert found is not None
    assert (found.front.names, changes) == (("ufw", "firewalld"), [])
    *added, deleted = commands(host, found.front)
    assert deleted == "ufw delete allow from 10.0.0.7 to any port 2379,2380 proto tcp"
    assert not any("8008" in each or "delete" in each or "example" in each for each in added)
    assert sum("from 10.0.0.8 " in each for each in added) == 1
    assert render_firewall_probe(host) in facts_with_parts.render_facts_script(host)


def test_an_entrys_ports_open_and_stay_open_until_it_is_removed(tmp_path: Path) -> None:
    host = want("web", WITH_ENTRY)
    added = commands(host, EMPTY)
    assert {shlex.split(each)[-1] for each in added} == {OF_ENTRY}
    assert [each.split()[2] for each in added if "from" not in each] == ["80/tcp", "443/tcp"]
    assert commands(want("web"), HostFirewalls((), {"443/tcp": OF_ENTRY, "80/tcp": OURS})) == [
        "ufw delete allow 80/tcp"
    ]
    gone = plan_entry_removal(host).steps[-1].command
    assert with_ufw(tmp_path, gone)[1] == ["delete allow 443/tcp"]


def test_destroy_deletes_only_our_rules(tmp_path: Path) -> None:
    (step,) = (each for each in plan_uninstall(want("ams")).steps if "firewall" in each.title)
    _, changes = with_ufw(tmp_path, step.command)
    assert changes == ["delete allow from 10.0.0.7 to any port 2379,2380 proto tcp"]


def test_a_ufw_without_ipv6_gets_no_such_rule_and_can_not_guard_such_a_node() -> None:
    front = replace(EMPTY, ipv6=False)
    assert not any("fd00" in each for each in commands(want("ams"), front))
    config = parse_config(TEXT.replace("10.0.0.", "fd00::"), name="it")
    (problem,) = planned("ams", replace(BARE, front=front), config).unfit
    assert "IPV6=yes" in problem


def test_a_cluster_that_does_not_become_healthy_names_the_firewalls() -> None:
    fronts = {"ams": EMPTY, "fra": HostFirewalls(("firewalld",)), "wit": HostFirewalls((), {})}
    plans = [planned(name, replace(BARE, front=front)) for name, front in fronts.items()]
    with pytest.raises(RequestUnfinished) as caught, add_firewall_hints(plans):
        raise RequestUnfinished("not healthy", hint="flightmode status")
    _, ams, fra = (each.strip() for each in caught.value.message.splitlines())
    assert ams.startswith("ams has the firewall ufw")
    assert fra.startswith("fra has the firewall firewalld")
