"""Tests what a node behind 1:1 NAT gets."""

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.machine.nat_listen_address import MARK, listen_address
from flightmode.model.app.cache import SENTINEL_CONF, SERVER_CONF
from flightmode.provision.desired.desired_state import ETCD, PROXY
from flightmode.provision.facts_with_parts import parse_facts, render_facts_script
from flightmode.provision.network import nat
from flightmode.provision.plan import plan_host_steps
from tests.unit.provision import cache_setup
from tests.unit.provision.plan_setup import BARE, CONFIG, NOW_S, RELEASE, TEXT, done, want


@pytest.mark.parametrize(
    ("host", "in_url", "wildcard"),
    [("10.0.0.1", "10.0.0.1", "0.0.0.0"), ("2001:db8::1", "[2001:db8::1]", "[::]")],
)
def test_etcd_listens_everywhere_and_advertises_the_public_address(host: str, in_url: str, wildcard: str) -> None:
    config = parse_config(TEXT.replace("10.0.0.1", host), name="it")
    (unit,) = [e for e in nat.adapt_to_nat(want("ams", config)).files if e.path.endswith(ETCD)]
    for kind, port in (("client", 2379), ("peer", 2380)):
        assert f"--listen-{kind}-urls=https://{wildcard}:{port}" in unit.content.decode()
        assert f"advertise-{kind}-urls=https://{in_url}:{port}" in unit.content.decode()


@pytest.mark.parametrize("name", [SERVER_CONF, SENTINEL_CONF])
def test_the_cache_listens_everywhere_and_announces_the_public_address(name: str) -> None:
    text = cache_setup.text_of(nat.adapt_to_nat(cache_setup.want("ams")), name)
    assert "\nbind 0.0.0.0\n" in text
    assert "announce-ip 10.0.0.1\n" in text


def test_the_address_is_added_before_any_service_starts_and_only_once() -> None:
    host = want("ams")
    titles = plan_host_steps(CONFIG, host, replace(BARE, behind_nat=True), RELEASE, NOW_S).step_titles
    assert next(each for each in titles if each.startswith("start ")) == f"start {nat.UNIT}"
    assert f"write {MARK}" in titles
    finished = replace(done(nat.adapt_to_nat(host)), behind_nat=True)
    assert plan_host_steps(CONFIG, host, finished, RELEASE, NOW_S).steps == ()
    assert all(each in render_facts_script(host) for each in nat.PATHS)
    assert f"start {nat.UNIT}" not in plan_host_steps(CONFIG, host, BARE, RELEASE, NOW_S).step_titles


@pytest.mark.parametrize(
    ("ip", "expected"),
    [
        ("echo 10.0.0.1 via 172.31.0.1 dev eth0", True),
        ("echo local 10.0.0.1 dev lo", False),
        ("exit 2", False),
    ],
)
def test_only_a_route_that_leaves_the_machine_shows_nat(ip: str, expected: bool) -> None:
    assert nat.render_nat_probe(want("ams")) in render_facts_script(want("ams"))
    line = f"ip() {{ {ip}; }}\n{nat.render_nat_probe(want('ams'))}\necho end"
    facts = parse_facts(subprocess.check_output(["sh", "-c", line], text=True))
    assert facts is not None
    assert facts.behind_nat is expected


def test_services_listen_everywhere_only_if_the_mark_names_their_address(tmp_path: Path) -> None:
    mark = tmp_path / "mark"
    assert listen_address("10.0.0.1", mark) == "10.0.0.1"
    mark.write_bytes(nat.adapt_to_nat(want("ams")).files[0].content)
    assert listen_address("10.0.0.1", mark) == "0.0.0.0"
    assert listen_address("10.0.0.2", mark) == "10.0.0.2"


def test_a_proxy_on_the_node_cannot_share_the_port_of_postgres() -> None:
    config = parse_config(f"{TEXT}[proxy]\nport = 5432\n", name="it")
    host, facts = want("ams", config), replace(BARE, behind_nat=True)
    with_proxy = replace(host, units=(*host.units, PROXY))
    (why,) = plan_host_steps(config, with_proxy, facts, RELEASE, NOW_S).unfit
    assert why.endswith("choose another proxy.port")
    assert not plan_host_steps(config, host, facts, RELEASE, NOW_S).unfit
    assert not nat.list_nat_port_conflicts(with_proxy, 6432)
