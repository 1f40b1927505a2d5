"""Tests which ports are tried, and what the answers mean.  tests/hosts/ has real firewalls."""

import pytest

from flightmode.cli.error_output import word_message
from flightmode.errors import HostUnfit
from flightmode.operations.local.progress_events import Caution
from flightmode.provision.network.port_check import (
    PortRoundTrip,
    ProbeOutcome,
    RequiredPort,
    judge_probe,
    list_required_ports,
)
from flightmode.provision.network.port_probe import ProbedPort, parse_probe_output
from tests.unit.provision.network.port_check_setup import Answers, checked
from tests.unit.provision.plan_setup import CONFIG, want

WATCHED = "sees\nready\nend\n"
TCP, UDP = "tcp/2380", "udp/8009"


def test_each_machine_needs_only_the_ports_that_it_uses() -> None:
    found: dict[str, list[str]] = {}
    for each in list_required_ports(CONFIG, [want(name) for name in ("ams", "fra", "wit", "web")]):
        found.setdefault(f"{each.source.name} {each.target.name}", []).append(str(each.port))
    of_nodes = ["8009/tcp", "8009/udp", "2379/tcp", "2380/tcp", "8008/tcp"]
    assert found["ams fra"] == found["fra ams"] == [*of_nodes, "5432/tcp"]
    assert (found["ams wit"], found["wit ams"]) == ([*of_nodes, "8010/tcp"], of_nodes)
    assert (found["web ams"], found["web wit"]) == (["8008/tcp", "5432/tcp"], ["8008/tcp"])
    assert len(found) == 9


@pytest.mark.parametrize(
    ("port", "tried", "target", "expected"),
    [
        (TCP, "connected", "", ProbeOutcome.OPEN),
        (TCP, "unsent", WATCHED, ProbeOutcome.UNTRIED),
        (TCP, "ENETUNREACH", "", ProbeOutcome.NO_ROUTE),
        (TCP, "silent", WATCHED, ProbeOutcome.PROVIDER),
        (TCP, "silent", f"{WATCHED}ufw", ProbeOutcome.PROVIDER),
        (TCP, "silent", f"{WATCHED}arrived {TCP} 1 10.0.0.3", ProbeOutcome.PROVIDER),
        (TCP, "silent", f"{WATCHED}ARRIVED", ProbeOutcome.HOST),
        (TCP, "silent", f"{WATCHED}ARRIVED\nufw", ProbeOutcome.NOT_ADMITTED),
        (TCP, "EHOSTUNREACH", f"{WATCHED}ARRIVED\nfirewalld", ProbeOutcome.FIREWALLD),
        (TCP, "silent", "sees\nready\nLISTENS", ProbeOutcome.UNTRIED),
        (TCP, "silent", "ready\nend\nLISTENS", ProbeOutcome.EITHER),
        (TCP, "ECONNREFUSED", f"{WATCHED}ARRIVED", ProbeOutcome.UNUSED),
        (TCP, "ECONNREFUSED", f"{WATCHED}ARRIVED\nLISTENS", ProbeOutcome.HOST),
        (UDP, "sent", f"{WATCHED}LISTENS\nreceived {UDP} 0", ProbeOutcome.OPEN),
        (UDP, "sent", f"{WATCHED}LISTENS\nARRIVED", ProbeOutcome.HOST),
        (UDP, "sent", f"{WATCHED}LISTENS", ProbeOutcome.PROVIDER),
        (UDP, "sent", f"{WATCHED}ARRIVED", ProbeOutcome.OPEN),
        (UDP, "sent", WATCHED, ProbeOutcome.UNTRIED),
        (UDP, "sent", f"{WATCHED}arrived {TCP} 0 10.0.0.1", ProbeOutcome.PROVIDER),
        (UDP, "EPERM", WATCHED, ProbeOutcome.SOURCE),
    ],
)
def test_a_probe_is_judged_by_both_ends(port: str, tried: str, target: str, expected: ProbeOutcome) -> None:
    over, number = port.split("/")
    need = RequiredPort(want("ams"), want("fra"), ProbedPort(int(number), over), "")
    target = target.replace("ARRIVED", f"arrived {port} 0 10.0.0.1")
    there = parse_probe_output(target.replace("LISTENS", f"listens {port}"))
    assert judge_probe(need, 0, parse_probe_output(f"tried 10.0.0.2/{port} {tried}"), there) is expected


SILENT = f"tried 10.0.0.1/{TCP} silent"
CLOSED = "fra (10.0.0.2) can't reach ams (10.0.0.1) on 2380/tcp (etcd): nothing arrives at ams"


@pytest.mark.parametrize(("ams", "fra"), [("new\n", ""), ("", "new\n")])
async def test_a_closed_port_of_a_new_machine_is_refused(ams: str, fra: str) -> None:
    with pytest.raises(HostUnfit) as refused:
        await checked(Answers(f"{ams}sees\nready", "", "end"), Answers(fra, SILENT, ""))
    assert CLOSED in refused.value.message


async def test_a_machine_without_python_gets_it_and_its_closed_port_is_refused() -> None:
    ams = Answers("new\nnopython", "", "", "installed", "new\nsees\nready", "", "end")
    fra = Answers(*("", SILENT, "") * 2)
    with pytest.raises(
        HostUnfit,
    ) as refused:
        await checked(ams, fra)
    assert word_message(refused.value).endswith("ams: install python3")
    assert CLOSED in refused.value.message
    assert "--no-install-recommends python3" in ams.commands[3]
    assert "apt-get" not in "".join(fra.commands)


async def test_a_preview_installs_no_python() -> None:
    ams = Answers("new\nnopython", "", "")
    _, (caution, summary, *_) = await checked(ams, Answers("", SILENT, ""), is_preview=True)
    assert "apt-get" not in "".join(ams.commands)
    assert "to and from ams" in str(caution)
    assert "0 of 12 open; unknown: 12" in str(summary)


async def test_a_closed_port_of_a_running_cluster_is_only_a_caution() -> None:
    fra = Answers("", f"{SILENT}\ntrip 10.0.0.1 1500\ntrip 10.0.0.1 2000", "")
    trips, (caution, *_) = await checked(Answers("sees\nready", "", "end"), fra)
    assert isinstance(caution, Caution)
    assert CLOSED in caution.text
    assert trips == (PortRoundTrip("fra", "ams", (1.5, 2.0)),)
    assert " 1 4 10 10.0.0.1/tcp/8009 10.0.0.1/udp/8009 " in fra.commands[1]


async def test_a_firewall_that_does_not_know_the_new_machine_yet_refuses_nothing() -> None:
    ams = Answers("sees\nready", "", f"arrived {TCP} 1 10.0.0.2\nend")
    _, (summary, *_) = await checked(ams, Answers("new", SILENT, ""))
    assert "0 of 12 open; unknown: 11 (no probe was possible), 1 (provision has yet" in str(summary)


async def test_a_new_node_that_sends_from_another_address_is_refused() -> None:
    ams = Answers("sees\nready", "", f"arrived {TCP} 1 10.0.0.77\nend")
    with pytest.raises(HostUnfit, match=r"fra reaches ams from 10\.0\.0\.77"):
        await checked(ams, Answers("new", "", ""))


async def test_a_gateway_that_also_changes_the_port_is_found_by_the_datagram() -> None:
    ams = Answers("new\nsees\nready", "", f"from 1 ::ffff:10.0.0.77\nreceived {UDP} 1\nend")
    with pytest.raises(HostUnfit, match=r"fra reaches ams from 10\.0\.0\.77"):
        await checked(ams, Answers("new", "", ""))
    await checked(Answers("new\nready", "", "from 1 ::ffff:10.0.0.2\nend"), Answers("", "", ""))
