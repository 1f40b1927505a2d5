"""Tests the systemd units: their order at boot and at shutdown, their hardening, and quoting."""

import re
import shlex
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.config import Config, parse_config
from flightmode.provision.checks.postgres_settings_check import dry_run_command
from flightmode.provision.desired.etcd_unit import etcd_unit
from flightmode.provision.desired.systemd_units import (
    FIREWALL_OFF,
    agent_unit,
    fence_unit,
    firewall_unit,
    quote_argument,
)
from flightmode.provision.facts.host_facts import ParentDirState
from flightmode.provision.facts_with_parts import parse_facts, render_facts_script
from flightmode.provision.plan import fence_restart_step, plan_host_steps
from flightmode.provision.uninstall import plan_uninstall
from tests.unit.provision.plan_setup import BARE, CONFIG, NOW_S, RELEASE, TEXT, done, planned, want


def after(text: str) -> set[str]:
    """Return the units in `After=`.  They start before this unit, and stop after it."""
    lines = [line for line in text.splitlines() if line.startswith("After=")]
    return {name for line in lines for name in line.removeprefix("After=").split()}


LOAD = "/usr/sbin/nft -f /etc/flightmode/firewall.nft"
UNITS = {
    "etcd": etcd_unit(CONFIG, "ams", "flightmode"),
    "fence": fence_unit(CONFIG, "ams"),
    "agent": agent_unit(CONFIG, "ams", "postgres", fenced=True),
}


@pytest.mark.parametrize("name", UNITS)
def test_the_network_goes_after_everything_that_still_has_to_say_something(name: str) -> None:
    assert "network.target" in after(UNITS[name])


@pytest.mark.parametrize("node", ["ams", "wit"])
def test_the_slice_keeps_as_much_memory_as_the_agent_and_etcd_need_of_it(node: str) -> None:
    kept_mb = {
        file.path.removeprefix("/etc/systemd/system/"): int(found[1])
        for file in want(node).files
        if (found := re.search(rb"^MemoryLow=(\d+)M$", file.content, re.MULTILINE))
    }
    services_mb = kept_mb["flightmode-agent.service"] + kept_mb["flightmode-etcd.service"]
    assert kept_mb["system.slice.d/10-flightmode.conf"] >= services_mb > 0


@pytest.mark.parametrize("name", UNITS)
def test_nothing_listens_before_the_firewall_and_nothing_gives_up(name: str) -> None:
    assert "flightmode-firewall.service" in after(UNITS[name])
    assert "StartLimitIntervalSec=0" in UNITS[name].splitlines()
    assert f"flightmode-{name}.service" in firewall_unit()


@pytest.mark.parametrize("name", UNITS)
def test_each_may_gain_no_rights_and_change_no_kernel(name: str) -> None:
    for line in ("NoNewPrivileges=yes", "ProtectKernelModules=yes", "RestrictSUIDSGID=yes"):
        assert line in UNITS[name].splitlines()


@pytest.mark.parametrize(
    ("place", "told"),
    [
        ("/home/shop/postgres/main", "ProtectHome=no"),
        ("/var/tmp/postgres/main", "PrivateTmp=no"),
        ("/usr/local/postgres/main", "ReadWritePaths=-/usr/local/postgres"),
        ("/srv/two words/main", "ProtectHome=yes"),
    ],
)
def test_the_agent_sees_the_data_wherever_they_are(place: str, told: str) -> None:
    changed = CONFIG.postgres.model_copy(update={"data_dir": Path(place)})
    config = CONFIG.model_copy(update={"postgres": changed})
    hardening = ("ProtectHome=yes", "PrivateTmp=yes", "ProtectSystem=full")
    for name in ("agent", "agent-stand-in", "steward"):
        (unit,) = (f for f in want("ams", config).files if f.path.endswith(f"e-{name}.service"))
        lines = unit.content.decode().splitlines()
        assert told in lines
        assert len({*hardening} & {*lines}) >= 2, "nothing else is opened"


def test_the_parent_of_postgres_hides_no_files_from_it() -> None:
    """PostgreSQL's data, its socket and a COPY file may be anywhere, even in /home or /tmp."""
    lines = UNITS["fence"].splitlines()
    assert not [line for line in lines if line.startswith(("ProtectHome", "PrivateTmp"))]
    assert "ProtectControlGroups=yes" not in lines, "it ends PostgreSQL by its control group"


@pytest.mark.parametrize("name", ["etcd", "agent"])
def test_a_firewall_that_did_not_load_at_boot_keeps_them_from_starting(name: str) -> None:
    """A restart of the firewall must not stop etcd or the agent, as it would with `Requires=`."""
    service = UNITS[name].partition("[Service]")[2].splitlines()
    asked = next(line for line in service if line.startswith("ExecStartPre="))
    there = "/usr/sbin/nft list table inet flightmode_firewall >/dev/null"
    expected = f'ExecStartPre=+/bin/sh -c "{LOAD} || {there}"'
    assert asked == expected, "they are no root, and `-` would start them anyway"
    assert service.index(asked) < next(number for number, line in enumerate(service) if line.startswith("ExecStart="))
    assert "Requires=" not in UNITS[name]
    assert "Restart=on-failure" in firewall_unit()


def test_new_rules_are_judged_before_they_are_written_and_replace_the_old_ones_at_once() -> None:
    facts = done(want("ams"))
    wider = parse_config(TEXT.replace('"fd00::/8"', '"fd00::/8", "10.9.0.0/16"'), name="it")
    host = want("ams", wider)
    steps = plan_host_steps(wider, host, facts, RELEASE, NOW_S).steps
    assert [step.title for step in steps] == [
        "check that /etc/flightmode/firewall.nft is valid",
        "write /etc/flightmode/firewall.nft",
        "reload flightmode-firewall.service",
    ]
    (text,) = (file.content for file in host.files if file.path.endswith("firewall.nft"))
    assert (steps[0].command, steps[0].stdin) == ("nft -c -f -", text)
    assert b"10.9.0.0/16" in text
    # nftables loads a file in one transaction, so the new table replaces the old one atomically.
    assert steps[2].command == "systemctl reload flightmode-firewall.service"
    assert "ExecReload=/usr/sbin/nft -f /etc/flightmode/firewall.nft" in firewall_unit()
    assert text.index(b"delete table") < text.index(b"chain input")


def test_a_firewall_that_restarts_has_no_moment_without_rules() -> None:
    """systemd also runs ExecStop= on a restart (systemd.service(5))."""
    lines = firewall_unit().splitlines()
    assert not [line for line in lines if line.startswith(("ExecStop", "ExecStopPost"))]
    assert f"# {FIREWALL_OFF}" in lines, "whoever stops it and wonders finds what to do"
    started = [line for line in lines if line.startswith(("ExecStart=", "ExecReload="))]
    assert {line.partition("=")[2] for line in started} == {LOAD}


def test_rules_that_somebody_has_flushed_come_back() -> None:
    """Each of these restores them: a start of etcd or the agent, nftables.service, `provision`."""
    facts = replace(done(want("ams")), firewall=False)
    (step,) = planned("ams", facts).steps
    assert step.command == "systemctl reload flightmode-firewall.service"
    assert not step.in_turn
    assert planned("web", replace(done(want("web")), firewall=False)).steps == ()
    lines = firewall_unit().splitlines()
    assert "nftables.service" in after(firewall_unit())
    assert {"PartOf=nftables.service", "ReloadPropagatedFrom=nftables.service"} <= set(lines)
    (before,) = (line for line in lines if line.startswith("Before="))
    assert "nftables.service" not in before


def test_a_look_asks_for_the_rules_and_not_for_their_unit() -> None:
    assert "nft list table inet flightmode_firewall" in render_facts_script(want("ams"))
    flushed, loaded = parse_facts("end\n"), parse_facts("firewall\nend\n")
    assert flushed is not None
    assert loaded is not None
    assert (flushed.firewall, loaded.firewall) == (False, True)


def test_another_unit_of_the_firewall_s_takes_no_rule_away() -> None:
    facts = done(want("ams"))
    unit = "/etc/systemd/system/flightmode-firewall.service"
    facts.held[unit] = facts.held["/etc/flightmode/tls/ca.crt"]  # type: ignore[index]
    assert [step.title for step in planned("ams", facts).steps] == [
        f"write {unit}",
        "reload systemd's units",
    ]


def test_a_first_firewall_is_judged_after_its_program_has_come() -> None:
    told = [step.title for step in planned("ams", BARE).steps]
    installed = next(number for number, title in enumerate(told) if title.startswith("install etc"))
    assert installed < told.index("check that /etc/flightmode/firewall.nft is valid")


@pytest.mark.parametrize(
    ("host", "listens"),
    [
        ("127.0.0.1", "127.0.0.1:6432"),
        ("::1", "[::1]:6432"),
        ("localhost", None),
    ],
)
def test_systemd_listens_for_a_proxy_whose_address_it_knows(host: str, listens: str | None) -> None:
    config = parse_config(f"{TEXT}[proxy]\nhost = '{host}'\n", name="it")
    files = {file.path: file.content.decode() for file in want("web", config).files}
    socket = files.get("/etc/systemd/system/flightmode-proxy.socket")
    service = files["/etc/systemd/system/flightmode-proxy.service"].splitlines()
    assert ("Sockets=flightmode-proxy.socket" in service) is (listens is not None)
    if listens is None:
        assert socket is None
    else:
        assert f"ListenStream={listens}" in str(socket).splitlines()


def test_a_proxy_that_ends_is_given_the_time_that_it_gives_its_clients() -> None:
    config = parse_config(f"{TEXT}[proxy]\nstop_grace_s = 600.5\n", name="it")
    files = {file.path: file.content.decode() for file in want("web", config).files}
    service = files["/etc/systemd/system/flightmode-proxy.service"].splitlines()
    assert "TimeoutStopSec=621" in service


@pytest.mark.parametrize(
    ("word", "in_a_unit"),
    [
        ("--name=ams", "--name=ams"),
        ("--data-dir=/srv/two words", '"--data-dir=/srv/two words"'),
        ("50%", "50%%"),
        ('say "$HOME"', '"say \\"$$HOME\\""'),
    ],
)
def test_a_word_stays_a_word_in_a_unit(word: str, in_a_unit: str) -> None:
    assert quote_argument(word) == in_a_unit


# ------------------------------------------------------------------------- root's shell

SMUGGLED = "smuggled"
HOSTILE = f'/srv/x\';{SMUGGLED} "$({SMUGGLED})" #'


def left_open(command: str) -> str:
    """Return the command without the hostile words that are quoted, also for nested shells."""
    for name in (f"{HOSTILE}/data", f"{HOSTILE}/postgres", HOSTILE):
        quoted_once = shlex.quote(name)
        for _ in range(4):
            command = command.replace(quoted_once, "")
            quoted_once = quoted_once.replace("'", "'\"'\"'")
    return command


def smuggling() -> Config:
    """Return hostile settings that bypass validation, because quoting must not depend on it."""
    postgres = CONFIG.postgres.model_copy(
        update={
            "user": HOSTILE,
            "staging_user": HOSTILE,
            "data_dir": Path(HOSTILE) / "data",
            "socket_dir": Path(HOSTILE),
            "bin_dir": Path(HOSTILE),
        }
    )
    return CONFIG.model_copy(update={"postgres": postgres})


def test_no_text_of_flightmode_toml_is_a_command_of_root_s() -> None:
    config = smuggling()
    host = want("ams", config)
    facts = replace(BARE, above_data=ParentDirState.BARE, packages=frozenset(host.packages))
    steps = [
        *plan_host_steps(config, host, facts, RELEASE, NOW_S).steps,
        *plan_uninstall(host).steps,
    ]
    steps += [fence_restart_step(config, host)]
    commands = [
        *(step.command for step in steps),
        render_facts_script(host),
        dry_run_command(config),
    ]
    found = [each for each in commands if SMUGGLED in each]
    assert len(found) > 8
    for command in found:
        assert SMUGGLED not in left_open(command), command
