"""`flightmode upgrade`: what comes first, what its plan shows, and what it says in the end."""

from dataclasses import dataclass, replace

import pytest

from flightmode.cli.commands.provision import show_rolling_plan
from flightmode.model.hosts.host_process_releases import HostProcess
from flightmode.operations.checks.verify_running_releases import list_release_warnings
from flightmode.operations.rollout.close_etcd_to_apps import find_reasons_to_keep_etcd
from flightmode.operations.upgrade_release_or_os import plan_proxy_takeovers
from flightmode.provision.desired.desired_state import AGENT, FENCE, PROXY
from flightmode.provision.facts.probe_process_releases import HostProcesses
from flightmode.provision.plan import HostPlan, ProvisionStep, summarize_plans
from flightmode.remote.port import RemoteCommandResult
from tests.unit.provision.plan_setup import BARE, planned, titles, want

OLD_PROXY = HostProcess(PROXY, "proxy", "one")


@pytest.mark.parametrize(
    ("agent", "installed", "first"),
    [("two", "two", ["web"]), ("three", "two", ["web"]), ("one", "two", []), ("two", "one", [])],
)
def test_only_a_proxy_that_an_upgrade_left_behind_is_replaced_before_the_nodes(
    agent: str, installed: str, first: list[str]
) -> None:
    node = HostProcesses(agent, (HostProcess(AGENT, "agent", agent),))
    plans = plan_proxy_takeovers({"ams": node, "web": HostProcesses(installed, (OLD_PROXY,))})
    assert [each.name for each in plans] == first


def plan(name: str, *steps: str) -> HostPlan:
    return HostPlan(name, (), tuple(map(ProvisionStep, steps)))


def test_a_plan_lists_its_steps_as_they_run(capsys: pytest.CaptureFixture[str]) -> None:
    plans = [plan("wit", "write", "install"), plan("fra"), plan("ams", "restart"), plan("web", "a")]
    show_rolling_plan(plans, switches_over="ams", json=False)
    assert [line.strip() for line in capsys.readouterr().out.splitlines()] == [
        "in this order:",
        "1. wit: write",
        "2. wit: install",
        "3. ams: switch over to a standby",
        "4. ams: restart",
        "5. web: a",
        "5 things to do",
    ]


@pytest.mark.parametrize("names", [("ams", "wit", "web"), ("web", "wit", "ams")])
def test_the_summary_keeps_the_order_of_a_database_node_s_steps(names: tuple[str, ...]) -> None:
    lines = [line.rpartition(": ") for line in summarize_plans([planned(name, BARE) for name in names])]
    assert [title for title, _, hosts in lines if "ams" in hosts] == titles("ams", BARE)


def test_a_primary_without_steps_is_not_switched_over(capsys: pytest.CaptureFixture[str]) -> None:
    show_rolling_plan([plan("ams"), plan("web", "install")], switches_over="ams", json=False)
    assert capsys.readouterr().out == "in this order:\n   1. web: install\n1 thing to do\n"


def test_processes_that_may_stay_behind_are_named() -> None:
    running = {
        "ams": HostProcesses("two", (HostProcess(FENCE, "fence", "one"),)),
        "web": HostProcesses("two", (replace(OLD_PROXY, replaced=True), HostProcess(PROXY, "proxy", "two"))),
    }
    fence, proxy = list_release_warnings(running, "two", ["fence"], "flightmode upgrade")
    assert fence == "ams: its fence still runs one. To replace it: flightmode upgrade"
    assert proxy.startswith("web: a proxy of one still serves clients")


@dataclass
class Web:
    """An application's machine that gives these answers."""

    processes: str
    nodes: RemoteCommandResult

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 0) -> RemoteCommandResult:
        if "pids_of" in command:
            return RemoteCommandResult(0, f"installed /opt/flightmode/two\n{self.processes}", "")
        return self.nodes


NEW = f"process {PROXY} 1 /opt/flightmode/two/bin/python3\n"
REACHES = RemoteCommandResult(0, "end\n", "")


@pytest.mark.parametrize(
    ("web", "said"),
    [
        (Web(f"{NEW}end", REACHES), None),
        (Web(f"{NEW}{NEW.replace(' 1 ', ' 0 ')}end", REACHES), "an old proxy still has clients"),
        (Web(f"{NEW.replace('two', 'one')}end", REACHES), "its proxy runs one, not two"),
        (Web(f"unknown {PROXY}\nend", REACHES), "the release of its proxy is unknown"),
        (Web(NEW, REACHES), "the release of its proxy is unknown"),
        (
            Web(f"{NEW}end", RemoteCommandResult(1, "", "No module")),
            "it is unknown whether it reaches the nodes",
        ),
        (
            Web(f"{NEW}end", RemoteCommandResult(0, "wit is silent\nend\n", "")),
            "wit is silent. Make sure",
        ),
    ],
)
async def test_etcd_stays_open_for_the_real_reason(web: Web, said: str | None) -> None:
    found = await find_reasons_to_keep_etcd(web, want("web"), within_s=0)
    assert [each[: len(said or "")] for each in found] == ([] if said is None else [said])
