"""Tests that the nodes get the sender and the store, and that neither ever stops a command."""

from dataclasses import replace

import pytest

from flightmode.config import Config, parse_config
from flightmode.provision.desired.desired_state import TOML, UNITS, WAL_SENDER, WAL_STORE, WAL_UNITS
from flightmode.provision.facts.host_facts import HostFacts, UnitState
from flightmode.provision.network.port_check import judge_all_probes, list_required_ports
from flightmode.provision.network.port_probe import ProbedPort, parse_probe_output
from flightmode.provision.plan import HostPlan, plan_host_steps
from flightmode.provision.service_probes.service_health_scripts import render_service_check
from flightmode.provision.uninstall import plan_uninstall
from tests.unit.provision.plan_setup import BARE, CONFIG, NOW_S, RELEASE, TEXT, done, planned, titles, want

_RULES = "/etc/flightmode/firewall.nft"
_ASIDE = "move an earlier cluster's WAL aside"


def with_witness_setting(line: str) -> Config:
    return parse_config(TEXT.replace('kind = "witness"', f'kind = "witness"\n{line}'))


def written(plan: HostPlan) -> dict[str, str]:
    return {file.path: file.content.decode() for step in plan.steps for file in step.files}


def before_the_upgrade(name: str) -> HostFacts:
    facts = done(want(name))
    return replace(
        facts,
        release="0.0.9-old",
        held={path: each for path, each in facts.held.items() if "-wal-" not in path and path != _RULES},
        units={unit: each for unit, each in facts.units.items() if unit not in WAL_UNITS},
        listeners={},
    )


@pytest.mark.parametrize(("name", "unit"), [("ams", WAL_SENDER), ("wit", WAL_STORE)])
def test_a_unit_starts_or_restarts_after_the_new_release_and_nothing_waits_for_it(name: str, unit: str) -> None:
    for verb, facts in (("start", before_the_upgrade(name)), ("restart", replace(done(want(name)), release="old"))):
        told = titles(name, facts)
        assert told.index(f"install {RELEASE}") < told.index(f"{verb} {unit}")
    assert unit not in render_service_check(CONFIG, want(name))


def test_only_the_database_nodes_reach_the_store() -> None:
    files = written(planned("wit", BARE))
    assert "ip saddr { 10.0.0.1, 10.0.0.2 } tcp dport { 8010 } accept\n    tcp dport { 8010 } drop\n" in files[_RULES]
    assert "--host 10.0.0.3 " in files[f"{UNITS}/{WAL_STORE}"]
    assert "--node ams --node fra --crl-file /etc/flightmode/etcd-tls/retired.crl\n" in files[f"{UNITS}/{WAL_STORE}"]
    assert "--host 0.0.0.0 " in written(planned("wit", replace(BARE, behind_nat=True)))[f"{UNITS}/{WAL_STORE}"]


def test_another_program_on_the_port_keeps_it_and_gives_a_warning() -> None:
    plan = planned("wit", replace(before_the_upgrade("wit"), listeners={8010: "gunicorn"}))
    (caution,) = plan.cautions
    assert "gunicorn, uses port 8010: set wal_port in [nodes.wit]" in caution
    assert f"install {RELEASE}" in plan.step_titles
    assert "8010" not in written(plan)[_RULES]
    assert not any(WAL_STORE in title for title in plan.step_titles)


def test_a_store_that_has_lost_its_port_is_removed() -> None:
    facts = done(want("wit"))
    units = {**facts.units, WAL_STORE: UnitState("enabled", "activating")}
    assert f"remove {WAL_STORE}" in titles("wit", replace(facts, units=units, listeners={8010: "gunicorn"}))


def test_another_setting_on_the_port_keeps_it_and_gives_a_warning() -> None:
    config = with_witness_setting("api_port = 8010")
    plan = planned("wit", BARE, config)
    assert "another setting of flightmode.toml uses port 8010" in plan.cautions[0]
    assert "8010" not in written(plan)[_RULES]
    assert WAL_STORE not in want("wit", config).units


@pytest.mark.parametrize(("allowed", "sends"), [(3, False), (4, True)])
def test_the_sender_takes_no_connection_that_a_clone_needs(allowed: int, sends: bool) -> None:
    config = parse_config(f"{TEXT}[postgres.parameters]\nmax_wal_senders = {allowed}\n")
    plan = planned("ams", BARE, config)
    assert (f"start {WAL_SENDER}" in plan.step_titles, not plan.cautions) == (sends, sends)


def test_the_sender_goes_with_the_witness() -> None:
    config = parse_config(TEXT.replace('kind = "witness"\n', ""))
    assert f"remove {WAL_SENDER}" in planned("ams", done(want("ams")), config).step_titles
    assert any(WAL_SENDER in step.command for step in plan_uninstall(want("ams", config)).steps)


def test_only_an_earlier_cluster_s_store_is_moved_aside() -> None:
    serving = replace(done(want("wit")), has_stored_wal=True)
    assert titles("wit", serving) == []
    assert plan_host_steps(CONFIG, want("wit"), serving, RELEASE, NOW_S, is_new_cluster=True).step_titles == [_ASIDE]
    # After the toml, an interrupted run would take the store for this cluster's.
    told = titles("wit", replace(BARE, has_stored_wal=True))
    assert told.index(_ASIDE) < told.index(f"write {TOML}")


def test_a_closed_port_is_only_a_warning_even_for_new_machines() -> None:
    needs = list_required_ports(CONFIG, [want(name) for name in ("ams", "wit", "web")])
    (need,) = (each for each in needs if each.port == ProbedPort(8010))
    said = {"ams": "new\ntried 10.0.0.3/tcp/8010 silent\nend\n", "wit": "new\nsees\nready\nend\n"}
    found = judge_all_probes([need], {name: parse_probe_output(text) for name, text in said.items()})
    assert found.refusals == ()
    assert "provider's firewall" in found.cautions[0]
