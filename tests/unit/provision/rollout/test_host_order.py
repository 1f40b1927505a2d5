"""Restarts on a serving cluster: the order of the hosts, and what each one waits for."""

import os
import subprocess
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from flightmode.config import parse_config
from flightmode.errors import FlightmodeError, HostUnreachable, RequestUnfinished, StepFailed
from flightmode.model.monitoring.status import Status
from flightmode.provision.commands.restart_commands import NOT_YET, TAKEN_OVER_S
from flightmode.provision.plan import HostPlan, agent_restart_step, proxy_takeover_step
from flightmode.provision.rollout.host_restart_order import (
    list_new_problems,
    order_nodes,
    restarts_etcd,
    run_host_by_host,
    split_off_etcd_restart,
    split_off_restarts,
)
from tests.unit.provision.plan_setup import BARE, CONFIG, TEXT, done, planned, want
from tests.unit.provision.service_check_setup import node, status, with_node
from tests.unit.statuses import status_of
from tests.wait import WAIT_S

AGENT = "restart flightmode-agent.service"
STEWARD = "restart flightmode-steward.service"
HEIR = "flightmode-proxy.service: hand the clients over to a new process"
NODES = ("ams", "fra", "wit")


def edited(*names: str) -> list[HostPlan]:
    """The plans of machines that have everything but an older Flightmode."""
    return [planned(name, replace(done(want(name)), release="0.0.9-old")) for name in names]


def test_what_restarts_agents_and_etcd_comes_after_all_else() -> None:
    (plan,) = edited("ams")
    at_once, later = split_off_restarts(plan)
    assert [step.title for step in at_once.steps] == [
        "install 0.1.0-abc",
        STEWARD,
        "restart flightmode-wal-sender.service",
    ]
    assert [step.title for step in later.steps] == [AGENT]
    assert (at_once.done, at_once.of) == (0, 4), "they are numbered through"
    assert (later.done, later.of) == (3, 4)


@pytest.mark.slow
def test_a_cluster_that_does_not_exist_yet_is_made_on_all_machines_at_once() -> None:
    for name in (*NODES, "web"):
        at_once, later = split_off_restarts(planned(name, BARE))
        assert later.steps == ()
        assert at_once.steps == planned(name, BARE).steps


def test_a_proxy_is_followed_by_another_when_the_nodes_are_back() -> None:
    """The new proxy can't ask the nodes for the primary while they use old certificates."""
    at_once, later = split_off_restarts(*edited("web"))
    assert [step.title for step in at_once.steps] == ["install 0.1.0-abc"]
    assert [step.title for step in later.steps] == [HEIR]


def test_a_firewall_waits_for_nobody() -> None:
    host = want("ams")
    facts = replace(
        done(host),
        written_s={"/etc/flightmode/firewall.nft": 9.0},
        began_s={"flightmode-firewall.service": 1.0},
    )
    at_once, later = split_off_restarts(planned("ams", facts))
    assert [step.title for step in at_once.steps] == ["reload flightmode-firewall.service"]
    assert later.steps == ()


@pytest.mark.slow
def test_a_restart_of_etcd_is_known_as_one() -> None:
    host = want("fra")
    copy = "/etc/flightmode/etcd-tls/node.crt"
    facts = replace(done(host), held={p: h for p, h in done(host).held.items() if p != copy})
    _, later = split_off_restarts(planned("fra", facts))
    assert restarts_etcd(later)
    assert not restarts_etcd(split_off_restarts(*edited("fra"))[1])
    assert not restarts_etcd(planned("fra", BARE)), "its first start waits for nobody"


def test_where_etcd_does_not_answer_its_members_restart_apart_from_the_agents() -> None:
    host = want("fra")
    old = ("/etc/flightmode/etcd-tls/node.crt", "/etc/flightmode/tls/node.crt")
    facts = replace(done(host), held={p: h for p, h in done(host).held.items() if p not in old})
    at_once, later = split_off_restarts(planned("fra", facts))
    etcd, others = split_off_etcd_restart(later)
    assert at_once.steps[-2].title == "reload PostgreSQL's certificates"
    assert [step.title for step in etcd.steps] == ["restart flightmode-etcd.service"]
    assert [step.title for step in others.steps] == [AGENT]
    assert (at_once.done, etcd.done, others.done) == (0, 4, 5)
    assert {at_once.of, etcd.of, others.of} == {6}


def test_the_primary_is_last_and_without_one_the_order_is_that_of_the_file() -> None:
    assert order_nodes(CONFIG, "ams") == ["wit", "fra", "ams"]
    assert order_nodes(CONFIG, "fra") == ["wit", "ams", "fra"]
    assert order_nodes(CONFIG, None) == ["wit", "ams", "fra"]
    three = parse_config(TEXT.replace('kind = "witness"\n', ""), name="it")
    assert order_nodes(three, "fra") == ["ams", "wit", "fra"]


# ---------------------------------------------------------------------- each at its turn


class Run:
    """A fake rolling restart, in which the hosts in `lost` fail a step or don't come back."""

    def __init__(self, *orders: Sequence[str], lost: dict[str, FlightmodeError] | None = None):
        self.orders, self.lost, self.told = list(orders), lost or {}, list[str]()

    async def ordered(self) -> Sequence[str]:
        return self.orders.pop(0) if len(self.orders) > 1 else self.orders[0]

    async def bring(self, plan: HostPlan) -> None:
        self.told += [f"{plan.name}: {step.title}" for step in plan.steps]
        if isinstance(failure := self.lost.get(plan.name), StepFailed | HostUnreachable):
            raise failure

    async def back(self, name: str) -> None:
        if isinstance(failure := self.lost.get(name), RequestUnfinished):
            raise failure
        self.told.append(f"{name} is back")

    async def over(self, *names: str) -> list[str]:
        plans = [split_off_restarts(plan)[1] for plan in edited(*names)]
        await run_host_by_host(plans, self.ordered, self.bring, self.back)
        return self.told


async def test_each_restarts_when_the_one_before_is_back() -> None:
    assert await Run(["wit", "fra", "ams"]).over("ams", "fra", "wit", "web") == [
        f"wit: {AGENT}",
        "wit is back",
        f"fra: {AGENT}",
        "fra is back",
        f"ams: {AGENT}",
        "ams is back",
        f"web: {HEIR}",
        "web is back",
    ]


async def test_a_primary_that_became_it_meanwhile_is_last_as_well() -> None:
    told = await Run(["wit", "fra", "ams"], ["wit", "ams", "fra"]).over(*NODES)
    assert [line for line in told if line.endswith("is back")] == [
        "wit is back",
        "ams is back",
        "fra is back",
    ]


async def test_after_one_that_does_not_come_back_nothing_restarts_and_the_error_says_so() -> None:
    lost = RequestUnfinished("the cluster is not healthy after 120 s: fra is silent", hint="flightmode status")
    run = Run(["wit", "fra", "ams"], lost={"fra": lost})
    with pytest.raises(RequestUnfinished) as failure:
        await run.over(*NODES)
    assert failure.value.message == (
        "fra was restarted, and the cluster is not healthy after 120 s: fra is silent; "
        "not restarted: ams; run the command again to continue"
    )
    assert failure.value.hint_text == "flightmode status"
    assert run.told == [f"wit: {AGENT}", "wit is back", f"fra: {AGENT}"]


@pytest.mark.parametrize("kind", [StepFailed, HostUnreachable])
async def test_after_a_restart_that_fails_nothing_restarts_either(
    kind: type[StepFailed | HostUnreachable],
) -> None:
    run = Run(["wit", "fra", "ams"], lost={"wit": kind("wit: no")})
    with pytest.raises(kind, match="wit: no; not restarted: ams, fra"):
        await run.over(*NODES)
    assert run.told == [f"wit: {AGENT}"]


# ------------------------------------------------------------------ as healthy as before


@pytest.mark.parametrize(
    ("now", "words"),
    [
        (status(), ()),
        (status(writes=None), ("why",)),
        (status(store_reachable=False), ("ams gets no answer from etcd",)),
        (with_node("wit", heard=False), ("wit is silent",)),
        (with_node("fra", streaming=False), ("fra is not streaming",)),
        (with_node("fra", sync=False), ("no standby holds every commit",)),
    ],
)
def test_what_the_cluster_had_it_has_again(now: dict[str, Any], words: tuple[str, ...]) -> None:
    assert list_new_problems(status_of(status()), status_of(now)) == words


def test_what_it_lacked_before_is_not_waited_for() -> None:
    without = with_node("fra", heard=False, streaming=False, sync=False)
    assert list_new_problems(status_of(without), status_of(without)) == ()
    both = with_node("fra", heard=False, streaming=False, sync=False)
    both["nodes"][2]["heard"] = False
    assert list_new_problems(status_of(without), status_of(both)) == ("wit is silent",)
    for before in (None, Status()):
        assert list_new_problems(before, status_of(status(writes=None))) == ()


def test_after_a_failover_the_old_primary_follows_before_the_next_one_restarts() -> None:
    over = status(writes="fra")
    assert list_new_problems(status_of(status()), status_of(over)) == (
        "ams is not streaming",
        "no standby holds every commit",
    )
    over["nodes"][0] = node("ams", streaming=True, sync=True)
    assert list_new_problems(status_of(status()), status_of(over)) == ()


def test_a_machine_that_is_just_coming_is_not_waited_for() -> None:
    """The new node may be unable to join until the others have restarted."""
    now = status()
    now["nodes"].append(node("ber", heard=False))
    assert list_new_problems(status_of(status()), status_of(now)) == ()


# -------------------------------------------------------------------- replacing a proxy

SYSTEMCTL = """#!/bin/sh
case "$1" in
    show) cat "$HERE/pid" ;;
    reload) [ "$HEIR" = none ] || echo 2 > "$HERE/pid" ;;
esac
"""


@pytest.mark.parametrize(("heir", "ended"), [("comes", 0), ("none", 1)])
def test_a_proxy_s_step_ends_when_another_one_is_the_service_or_says_that_none_is(
    heir: str, ended: int, tmp_path: Path
) -> None:
    (tmp_path / "systemctl").write_text(SYSTEMCTL)
    (tmp_path / "systemctl").chmod(0o755)
    (tmp_path / "pid").write_text("1\n")
    command = proxy_takeover_step().command
    assert f"timeout {TAKEN_OVER_S} " in command
    within_s = 1 if heir == "none" else WAIT_S
    told = subprocess.run(
        ["sh", "-c", command.replace(f"timeout {TAKEN_OVER_S} ", f"timeout {within_s} ")],
        capture_output=True,
        text=True,
        env={"PATH": f"{tmp_path}:{os.environ['PATH']}", "HERE": str(tmp_path), "HEIR": heir},
    )
    assert told.returncode == ended
    assert ("the old one keeps running" in told.stderr) is bool(ended)


# ----------------------------------------------------------------------- an agent's stand-in

UNITS = """#!/bin/sh
echo "$*" >> "$HERE/calls"
case "$*" in
    *LoadState*) echo "$LOAD" ;;
    *ActiveState*)
        # It fails while it is being asked, between two questions.
        asked=$(grep -c ActiveState "$HERE/calls")
        [ "$STATE" != failed ] || [ "$asked" -gt 2 ] || STATE=activating
        grep -q restart "$HERE/calls" && echo inactive || echo "$STATE" ;;
    *StatusText*) echo "this machine takes 2.0 s for a look" ;;
esac
"""


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("load", "state", "ended", "told", "restarts"),
    [
        ("loaded", "active", 0, "", True),
        ("loaded", "activating", NOT_YET, "takes 2.0 s for a look", False),
        ("loaded", "failed", 1, "nothing can stand in", False),
        ("not-found", "inactive", 0, "", True),
    ],
    ids=["ready", "busy", "broken", "no unit"],
)
def test_an_agent_restarts_only_when_another_process_can_stand_in(
    load: str, state: str, ended: int, told: str, restarts: bool, tmp_path: Path
) -> None:
    (tmp_path / "systemctl").write_text(UNITS)
    (tmp_path / "systemctl").chmod(0o755)
    ran = subprocess.run(
        ["sh", "-c", agent_restart_step().command.replace("sleep 0.2", "true")],
        capture_output=True,
        text=True,
        env={
            **{"PATH": f"{tmp_path}:{os.environ['PATH']}", "HERE": str(tmp_path)},
            **{"LOAD": load, "STATE": state},
        },
    )
    assert ran.returncode == ended
    assert (told in ran.stderr) if told else (ran.stderr == "")
    calls = (tmp_path / "calls").read_text()
    assert ("restart flightmode-agent.service" in calls) is restarts
