"""Runs the port check in network namespaces, with real firewalls and 1:1 NAT."""

import asyncio
import socket
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.errors import HostUnfit
from flightmode.operations.checks.port_connectivity import check_ports
from flightmode.provision.desired.desired_state import TOML
from flightmode.provision.desired.nftables import render_node_firewall
from flightmode.provision.network import port_probe
from flightmode.provision.network.port_check import PortRoundTrip
from flightmode.remote.port import RemoteCommandResult
from flightmode.remote.system_python import SYSTEM_PYTHON
from hosts import providers
from hosts.commands import run
from tests.unit.provision.plan_setup import want

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.slow,
    pytest.mark.skipif(NamespaceLab.unavailable_reason() is not None, reason="needs network namespaces"),
]

NAMES = ("ams", "fra", "wit", "web")


@dataclass
class Shell:
    """Runs commands in a namespace.  Its own directory has its programs and its flightmode.toml."""

    namespace: str
    home: Path
    python: str = SYSTEM_PYTHON

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 0) -> RemoteCommandResult:
        line = f"PATH={self.home}:$PATH; {command.replace(TOML, str(self.home / 'toml'))}"
        argv = ("nsenter", f"--net=/run/netns/{self.namespace}", "sh", "-c", line.replace(SYSTEM_PYTHON, self.python))
        child = await asyncio.create_subprocess_exec(*argv, stdout=asyncio.subprocess.PIPE)
        out, _ = await child.communicate()
        return RemoteCommandResult(await child.wait(), out.decode(), "")

    def blocks(self, rule: str, hook: str = "input") -> None:
        chain = f"chain {hook} {{ type filter hook {hook} priority 0; {rule}; }}"
        providers.nft(self.namespace, f"table inet own {{ {chain}; }}")

    def has_program(self, name: str, script: str) -> None:
        (self.home / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.home / name).chmod(0o755)


@dataclass
class Net:
    at: dict[str, str]
    shells: dict[str, Shell]
    said: list[str] = field(default_factory=list)

    @property
    def text(self) -> str:
        nodes = "".join(f'[nodes.{name}]\nhost = "{self.at[name]}"\n' for name in NAMES[:3])
        app = f'[provision.apps.web]\nhost = "{self.at["web"]}"\n'
        return f'[cluster]\nname = "main"\n{nodes}kind = "witness"\n{app}'

    async def check(self) -> tuple[PortRoundTrip, ...]:
        config, self.said = parse_config(self.text, name="it"), []
        hosts = [want(name, config) for name in NAMES]
        # These shells share this machine's disk, so they must install nothing.
        return await check_ports(config, hosts, self.shells, lambda e: self.said.append(str(e)), is_preview=True)

    async def refusals(self) -> list[str]:
        with pytest.raises(HostUnfit) as refused:
            await self.check()
        return refused.value.message.splitlines()


@pytest.fixture
async def net(tmp_path: Path) -> AsyncIterator[Net]:
    async with NamespaceLab(NAMES) as lab:
        shells = {name: Shell(f"{lab.scratch_dir.name.split('-')[1]}-{name}", tmp_path / name) for name in NAMES}
        for each in shells.values():
            each.home.mkdir()
        yield Net({name: each.address for name, each in lab.hosts.items()}, shells)


async def test_open_ports_pass_and_every_pair_is_timed(net: Net) -> None:
    for _ in range(2):
        trips = await net.check()
        assert net.said[0] == "ports between the machines: 39 of 39 open"
    assert len(trips) == 9
    assert all(each.samples_ms and min(each.samples_ms) > 0 for each in trips)


async def test_the_providers_firewall_is_told_from_the_hosts_also_behind_nat(net: Net) -> None:
    wit = net.shells["wit"]
    wit.namespace, gateway = providers.nat(wit.namespace, net.at["wit"])
    await net.check()
    gateway.close(f"ip saddr {net.at['ams']} udp dport 8009")
    gateway.close(f"ip saddr {net.at['fra']} tcp dport 2380")
    net.shells["ams"].blocks(f"ip saddr {net.at['wit']} th dport 8009 reject")
    net.shells["fra"].blocks(f"ip daddr {net.at['ams']} udp dport 8009 drop", "output")
    expected = [
        "on 8009/udp (heartbeats): nothing arrives at wit",
        "on 8009/udp (heartbeats): a firewall on fra itself forbids it",
        "on 2380/tcp (etcd): nothing arrives at wit",
        "on 8009/tcp (heartbeats), 8009/udp (heartbeats): the packets arrive at ams",
    ]
    for line, words in zip(await net.refusals(), expected, strict=True):
        assert words in line


async def test_ufw_does_not_refuse_but_a_provider_in_front_of_it_does(net: Net) -> None:
    wit = net.shells["wit"]
    wit.namespace, gateway = providers.nat(wit.namespace, net.at["wit"])
    wit.has_program("ufw", "echo 'Status: active'")
    wit.blocks("th dport < 10000 drop")
    await net.check()
    assert "unknown: 13 (provision has yet to open the firewall)" in net.said[0]
    gateway.close(f"ip saddr {net.at['web']} tcp dport 8008")
    (line,) = await net.refusals()
    assert "on 8008/tcp (the API): nothing arrives at wit" in line


async def test_our_own_firewall_does_not_refuse_a_new_machine(net: Net) -> None:
    before = parse_config(net.text.replace(f'"{net.at["wit"]}"', '"192.0.2.1"'), name="before")
    for name in ("ams", "fra"):
        (net.shells[name].home / "toml").touch()
        providers.nft(net.shells[name].namespace, render_node_firewall(before, name))
    await net.check()
    assert all(each.startswith("the round trip") for each in net.said[1:])
    assert "6 (provision has yet to open the firewall)" in net.said[0]


async def test_a_host_without_python_is_named_and_the_others_are_checked(net: Net) -> None:
    net.shells["fra"].python = "/nowhere/python3"
    await net.check()
    assert "the ports to and from fra can't be tried before Python is installed" in net.said[0]
    assert "no probe was possible" in net.said[1]
    net.shells["ams"].blocks("tcp dport 2380 reject")
    (line,) = await net.refusals()
    assert "on 2380/tcp (etcd): the packets arrive at ams" in line


async def test_other_traffic_does_not_crowd_a_probe_out(net: Net) -> None:
    ams, fra, port, first = net.shells["ams"], net.shells["fra"], port_probe.ProbedPort(8009, "udp"), 61056
    started = await ams.run(port_probe.start_watcher_command("check", first, []))
    sender = "import socket; link = socket.socket(type=socket.SOCK_DGRAM)"
    traffic = f"{sender}; [link.sendto(bytes(1400), ('{net.at['ams']}', 5432)) for _ in range(20_000)]"
    assert (await fra.run(f'{SYSTEM_PYTHON} -c "{traffic}"')).status == 0
    await fra.run(port_probe.send_probes_command("check", first, 63, [(net.at["ams"], port)]))
    collected = await ams.run(port_probe.collect_results_command("check"))
    assert port_probe.parse_probe_output(started.out + collected.out).arrived == {(port, 63): net.at["fra"]}


async def test_a_node_that_sends_from_another_address_is_refused(net: Net) -> None:
    first, net.at["fra"] = net.at["fra"], f"{net.at['fra'].rpartition('.')[0]}.77"
    run("ip", "-n", net.shells["fra"].namespace, "address", "add", net.at["fra"], "dev", "eth0")
    assert f"fra reaches ams from {first}, but" in (await net.refusals())[0]


@pytest.mark.skipif(not socket.has_ipv6, reason="needs IPv6")
async def test_ipv6_is_checked_and_a_machine_without_it_is_named(net: Net) -> None:
    for name in NAMES[:3]:
        net.at[name], ip = providers.ipv6_of(net.at[name]), ("ip", "-n", net.shells[name].namespace)
        run(*ip, "address", "add", f"{net.at[name]}/64", "dev", "eth0", "nodad")
    net.shells["ams"].blocks(f"ip6 saddr {net.at['fra']} tcp dport 5432 drop")
    host, *rest = await net.refusals()
    assert "on 5432/tcp (PostgreSQL): the packets arrive at ams" in host
    assert ["web has no route" in each for each in rest] == [True] * 3


async def test_a_gateway_that_changes_address_and_port_is_refused(net: Net) -> None:
    wit, other = net.shells["wit"], net.at["wit"].rpartition(".")[0] + ".77"
    run("ip", "-n", wit.namespace, "address", "add", f"{other}/32", "dev", "eth0")
    rule = f"meta l4proto {{ tcp, udp }} snat to {other}:20000-30000"
    chain = f"chain out {{ type nat hook postrouting priority 100; {rule}; }}"
    providers.nft(wit.namespace, f"table ip gateway {{ {chain}; }}")
    refusals = await net.refusals()
    assert [f"from {other}, but" in each for each in refusals] == [True, True]
