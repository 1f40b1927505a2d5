"""Tests what `provision` finds out about a host's web entry, and what it then plans."""

import socket
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.model.hosts.optional_part_host_facts import EntryHostFacts, PortHolder
from flightmode.model.web import scheduler
from flightmode.model.web.entry_controller_settings import CONTROLLER, DIRECTORY, HAPROXY, RULES, EntrySettings
from flightmode.parts.entry.provision import host_facts
from flightmode.provision.desired.desired_state import (
    AGENT,
    PROXY,
    PROXY_SOCKET,
    STEWARD,
    UNITS,
    WAL_SENDER,
)
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts import probe_process_releases
from flightmode.provision.facts.host_facts import FileState, HostFacts
from flightmode.provision.network import ufw_and_firewalld
from flightmode.provision.plan import TAKEOVER, HostPlan, plan_host_steps, summarize_plans
from flightmode.provision.rollout.host_restart_order import format_rolling_steps, split_off_proxy_takeover
from flightmode.provision.service_probes import service_health_scripts
from flightmode.provision.step import LOSES_ENTRY
from flightmode.store import codec
from tests.unit.parts.entry.provision.facts_setup import CONFIG, want
from tests.unit.provision.golden import ENTRY
from tests.unit.provision.plan_setup import BARE, BUNDLE, NOW_S, RELEASE, TEXT, done

OURS = (
    *(PortHolder(port, HAPROXY, "haproxy") for port in (80, 443, 8443)),
    PortHolder(6432, "", "systemd"),
    PortHolder(6432, PROXY, "flightmode"),
)


def running(name: str, **changes: object) -> HostFacts:
    facts, host = done(want(name)), want(name)
    holders = tuple(each for each in OURS if each.port in host.entry_ports)
    entry = EntryHostFacts(is_installed=host.has_entry, holders=holders)
    facts = replace(facts, users=facts.users | {"flightmode-entry"}, entry=entry)
    return replace(facts, **changes)  # type: ignore[arg-type]


def planned(name: str, facts: HostFacts, release: str = RELEASE) -> HostPlan:
    return plan_host_steps(CONFIG, want(name), facts, release, NOW_S)


@pytest.mark.parametrize("name", ["ams", "fra", "wit", "web"])
def test_a_second_run_has_nothing_to_do(name: str) -> None:
    again = planned(name, running(name))
    assert (again.unfit, again.step_titles) == ((), [])


def test_the_controller_is_told_its_machine_the_site_and_every_node() -> None:
    (file,) = (each for each in want("web").files if each.path == f"{DIRECTORY}/settings.json")
    settings = codec.load(EntrySettings, file.content)
    assert (settings.machine, settings.site.domains) == ("web", ("shop.example.org",))
    assert [url.rpartition(":")[0] for url in settings.nodes] == [f"https://10.0.0.{number}" for number in (1, 2, 3)]


@pytest.mark.parametrize(
    ("entry", "packages", "masks"),
    [
        (EntryHostFacts(), (), True),
        (EntryHostFacts(debian_unit="masked"), (), False),
        (EntryHostFacts(debian_unit="used"), (), False),
        (EntryHostFacts(), ("haproxy",), False),
    ],
)
def test_debian_s_haproxy_is_masked_only_if_the_user_has_none(
    entry: EntryHostFacts, packages: tuple[str, ...], masks: bool
) -> None:
    facts = replace(BARE, entry=entry, packages=frozenset((*packages, "nginx")))
    assert (planned("web", facts).step_titles[0] == "mask haproxy.service") is masks


def test_debian_s_nginx_is_masked_before_it_can_take_port_80() -> None:
    titles = planned("web", replace(BARE, packages=frozenset(["haproxy"]))).step_titles
    assert (titles[0], "nginx" in titles[1].split()) == ("mask nginx.service", True)


@pytest.mark.parametrize(
    ("holder", "key"),
    [
        (PortHolder(80, "haproxy.service", "haproxy"), "entry.http_port"),
        (PortHolder(443, "", "systemd"), "entry.https_port"),
        (PortHolder(8443, "shop.service", "python3"), "entry.peer_port"),
        (PortHolder(6432, "", "flightmode"), "proxy.port"),
    ],
)
def test_another_program_on_a_port_is_refused_whatever_its_name(holder: PortHolder, key: str) -> None:
    refused = planned("ams", running("ams", entry=EntryHostFacts(holders=(*OURS, holder))))
    (problem,) = refused.unfit
    assert holder.program in problem
    assert f"port {holder.port}:" in problem
    assert key in problem


def test_nothing_but_a_start_ever_touches_haproxy() -> None:
    held = {path: replace(each, digest="old") for path, each in running("web").held.items()}
    titles = planned("web", running("web", held=held), "newer").step_titles
    assert f"write {UNITS}/{HAPROXY}" in titles
    restarts = [each for each in titles if each.startswith("restart")]
    others = ("flightmode-nginx.service", scheduler.UNIT, "flightmode-fault-entry.socket", CONTROLLER)
    assert restarts == [f"restart {each}" for each in others]


def test_a_new_release_replaces_the_controller_and_a_node_s_proxy_last() -> None:
    others, proxy = split_off_proxy_takeover(planned("ams", running("ams"), "newer"))
    units = (AGENT, STEWARD, scheduler.UNIT, CONTROLLER, WAL_SENDER)
    assert others.step_titles[1:] == [f"restart {unit}" for unit in units]
    assert proxy.step_titles == [TAKEOVER]


def test_a_node_s_proxy_on_a_new_port_is_restarted() -> None:
    titles = planned("ams", running("ams", entry=EntryHostFacts()), "newer").step_titles
    assert f"restart {PROXY} on its new port" in titles


def test_flushed_rules_are_loaded_again() -> None:
    facts = running("web", entry=EntryHostFacts(lacks_rules=True))
    assert planned("web", facts).step_titles == [f"restart {CONTROLLER}"]


@pytest.mark.parametrize(
    ("name", "path", "reader"),
    [
        ("web", f"{DIRECTORY}/certificate.pem", CONTROLLER),
        ("web", f"{DIRECTORY}/maintenance.html", CONTROLLER),
        ("wit", "/etc/flightmode/secrets/dns", STEWARD),
    ],
)
def test_a_file_that_is_no_longer_named_is_removed(name: str, path: str, reader: str) -> None:
    facts = running(name, held={**running(name).held, path: FileState(0o600, "root:root", "x")})
    assert planned(name, facts).step_titles == [f"remove {path}", f"restart {reader}"]


def test_a_former_entry_is_removed_apart_from_the_steps() -> None:
    leaves = planned("fra", running("fra", entry=EntryHostFacts(is_installed=True)))
    assert (leaves.steps, leaves.loses_entry) == ((), True)
    assert summarize_plans([leaves]) == [f"{LOSES_ENTRY}: fra"]
    assert format_rolling_steps([leaves], "fra", ["fra"]) == [f"fra: {LOSES_ENTRY}"]


def test_success_needs_the_proxy_the_controller_and_haproxy_s_settings() -> None:
    assert {PROXY_SOCKET, PROXY}.isdisjoint(want("fra").units)
    for name, is_entry in (("ams", True), ("fra", False)):
        script = service_health_scripts.render_service_check(CONFIG, want(name))
        assert ("--check" in script, "psycopg" in script) == (is_entry, is_entry)
        unseen = " ".join(
            probe_process_releases.describe_outdated(want(name), probe_process_releases.HostProcesses(), RELEASE)
        )
        assert ("its entry" in unseen, "its proxy" in unseen) == (is_entry, is_entry)
    assert CONTROLLER in probe_process_releases.render_process_probe(want("web"))


@pytest.mark.slow
def test_the_script_names_the_program_on_a_port() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        script = host_facts.build_facts_script(replace(want("web"), entry_ports={port: HAPROXY}))
        said = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True)
    (holder,) = host_facts.parse_facts(said.stdout).holders
    assert (holder.port, holder.program) == (port, Path("/proc/self/comm").read_text().strip())


def test_the_script_s_lines_are_read() -> None:
    said = "entry installed\nentry open\nentry debian used\nentry holder 80 - a b"
    assert host_facts.parse_facts(said) == EntryHostFacts(True, True, "used", (PortHolder(80, "", "a b"),))


def test_the_port_of_an_application_that_we_run_is_closed_to_strangers() -> None:
    def read_rules(more: str) -> str:
        host = build_desired_host(parse_config(f"{TEXT}[entry]\n{ENTRY}{more}"), "web", BUNDLE)
        return next(each.content.decode() for each in host.files if each.path == RULES)

    assert "tcp dport 8000 reject" in read_rules('[app]\ncommand = "serve"')
    assert "8000" not in read_rules("")


def test_an_nginx_without_the_package_is_neither_stopped_nor_replaced() -> None:
    facts = running("web", entry=host_facts.parse_facts("entry nginx"))
    assert planned("web", facts).unfit == ()
    (problem,) = planned("web", replace(facts, packages=facts.packages - {"nginx"})).unfit
    assert "not from the package nginx" in problem


def test_a_load_balancer_at_the_application_s_port_is_not_cut_off() -> None:
    said = """entry caller [::ffff:10.0.0.4]:8000 [::ffff:10.0.0.9]:5
entry caller 10.0.0.4:8000 10.0.0.4:6
entry caller 127.0.0.2:8000 127.0.0.1:7
entry caller [::1]:8000 [::1]:8"""
    facts = running("web", entry=host_facts.parse_facts(said))
    (problem,) = planned("web", facts).unfit
    assert "from 10.0.0.9 on port" in problem
    trusted = 'trusted_proxies = ["10.0.0.9", "10.0.0.0/24", "104.16.0.0/13", "104.0.0.1"]'
    config = parse_config(f'{TEXT}[entry]\n{ENTRY}{trusted}\n[app]\ncommand = "serve"')
    host = build_desired_host(config, "web", BUNDLE)
    assert plan_host_steps(config, host, facts, RELEASE, NOW_S).unfit == ()
    rules = next(each.content.decode() for each in host.files if each.path == RULES)
    assert "{ 10.0.0.0/24, 104.0.0.1/32 } tcp dport { 8000 } accept" in rules
    (ufw,) = ufw_and_firewalld.plan_ufw_rules(host, ufw_and_firewalld.HostFirewalls(ufw={}))
    assert "8000" not in ufw.command


@pytest.mark.slow
def test_the_script_names_the_callers_of_the_application() -> None:
    with socket.create_server(("127.0.0.2", 0)) as server:
        port = server.getsockname()[1]
        script = host_facts.build_facts_script(replace(want("web"), closed_port=port))
        with socket.create_connection(("127.0.0.2", port), source_address=("127.0.0.3", 0)):
            said = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True)
    assert host_facts.parse_facts(said.stdout).callers == ()
    assert host_facts.parse_facts(said.stdout.replace("127.", "10.")).callers == ("10.0.0.3",)
