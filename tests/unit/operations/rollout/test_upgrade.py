"""`flightmode upgrade`: what comes first, what its plan shows, and what it says in the end."""

from dataclasses import replace

import pytest

from flightmode.cli.commands.provision import show_rolling_plan
from flightmode.model.hosts.host_process_releases import HostProcess
from flightmode.operations.checks.verify_running_releases import list_release_warnings
from flightmode.provision.desired.desired_state import FENCE, PROXY
from flightmode.provision.facts.probe_process_releases import HostProcesses
from flightmode.provision.plan import HostPlan, ProvisionStep, summarize_plans
from tests.unit.provision.plan_setup import BARE, planned, titles

OLD_PROXY = HostProcess(PROXY, "proxy", "one")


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
