"""`flightmode drill` announces, asks, watches any node, and exits 0 only if it saw a pass."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass, field, replace
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest

from flightmode.cli.commands import drill as command
from flightmode.cli.main import run
from flightmode.config import parse_config
from flightmode.errors import AgentUnavailable, DrillInProgress, DrillOutcomeUnknown, NodeUnreachable
from flightmode.model.drills.drill import (
    DrillKind,
    DrillMeasurements,
    DrillPlan,
    DrillPlanList,
    DrillRefusal,
    DrillRequest,
    DrillResultHistory,
    DrillsAnswer,
    DrillsRecord,
    DrillVerdict,
)
from flightmode.operations import preflight_fly_land
from flightmode.operations.checks import flight_guard
from flightmode.operations.clients.api import NodeResponse
from flightmode.parts.drills.operations.drill_client import DrillClient
from flightmode.store import codec
from tests.unit.drill_values import NOW, plan, result, running


@dataclass
class Nodes:
    """The API of a cluster whose first node is silent.  Each look shows the next of `steps`."""

    plans: tuple[DrillPlan, ...] = (plan(),)
    steps: list[DrillsRecord | BaseException] = field(default_factory=list)
    now: DrillsRecord = field(default_factory=DrillsRecord)
    posted: list[tuple[str, Any]] = field(default_factory=list)
    status: int = 200
    wall_s: float = NOW + 7260
    nodes: tuple[str, ...] = ("ams", "fra")

    async def get(self, node: str, path: str) -> NodeResponse:
        if node == "ams":
            raise NodeUnreachable("ams is silent")
        return replace(await self.get_best(path), status=self.status)

    async def get_best(self, path: str) -> NodeResponse:
        if path != "/drills":
            found = (
                DrillResultHistory((result(DrillKind.LINK),)) if "history" in path else DrillPlanList("a", self.plans)
            )
            return NodeResponse("fra", 200, codec.to_data(found))
        if self.posted and self.steps:
            if isinstance(step := self.steps.pop(0), BaseException):
                raise step
            self.now = step
        text = json.dumps(codec.to_data(DrillsAnswer(self.wall_s, self.now)))
        ours = self.posted[0][1].get("id", "r1") if self.posted else "r1"
        return NodeResponse("fra", 200, json.loads(text.replace('"r1"', f'"{ours}"')))

    async def post(self, path: str, body: object) -> None:
        self.posted.append((path, body))
        self.wall_s = NOW

    async def post_to(self, _: str, path: str, body: object) -> None:
        await self.post(path, body)


Types = Callable[[str], tuple[object, str]]
SHOP = """[cluster]
name = "shop"
[nodes]
ams = {kind = "database", host = "10.0.0.1"}
fra = {kind = "database", host = "10.0.0.2"}
wit = {kind = "witness", host = "10.0.0.3"}
"""
HERE = SimpleNamespace(find_operator_cert=lambda *_: None, config=parse_config(SHOP))


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch) -> Nodes:
    made = Nodes()

    @asynccontextmanager
    async def connected(*_: object) -> AsyncIterator[Nodes]:
        yield made

    for module in (command, preflight_fly_land):
        monkeypatch.setattr(module, "operator_client", connected)
    monkeypatch.setattr(command, "load_cluster_dir", lambda _: HERE)
    monkeypatch.setattr("flightmode.parts.drills.operations.drill_client.POLL_S", 0.0)
    monkeypatch.setattr("typer.prompt", lambda *_, **__: "another")
    return made


@pytest.fixture
def types(capsys: pytest.CaptureFixture[str]) -> Types:
    def typed(words: str) -> tuple[object, str]:
        with pytest.raises(SystemExit) as ended:
            run(["drill", *words.split()])
        said = capsys.readouterr()
        return ended.value.code, " ".join((said.err + said.out).split())

    return typed


def test_it_announces_and_starts_nothing_without_the_name(nodes: Nodes, types: Types) -> None:
    status, text = types("host")
    assert (status, nodes.posted) == (1, [])
    said = "machine ams fault ams stops expect a short pause limit writes may pause for 8 s way back"
    assert said in text


def test_it_shows_each_step_once_and_the_figures(nodes: Nodes, types: Types) -> None:
    nodes.steps = [
        running(),
        NodeUnreachable("for a moment"),
        running(),
        DrillsRecord(recent=(result(),)),
    ]
    status, text = types("host --yes")
    assert (status, text.count("the fault is active at ams")) == (0, 1)
    assert "host passed 2.50 s 8 s 900 1 0 50 s 1 drill passed" in text
    assert (nodes.posted[0][1]["kinds"], nodes.posted[0][1]["cluster"]) == (["host"], "shop")


@pytest.mark.parametrize("verdict", [each for each in DrillVerdict if each is not DrillVerdict.PASSED])
def test_nothing_but_a_pass_exits_with_0(nodes: Nodes, types: Types, verdict: DrillVerdict) -> None:
    nodes.steps = [DrillsRecord(recent=(result(verdict=verdict, figures=DrillMeasurements(1.0, 9, 0)),))]
    status, text = types("host --yes")
    assert status == 1
    assert f"9 0 unknown - host: {verdict}: its reason" in text


def test_an_earlier_pass_is_not_this_ones(nodes: Nodes, types: Types) -> None:
    nodes.now = DrillsRecord(recent=(result(request="r0"),))
    assert types("host --yes")[0] == 75


def test_all_skips_what_does_not_apply_and_names_what_did_not_run(nodes: Nodes, types: Types) -> None:
    waits = plan(DrillKind.LINK, refusals=(DrillRefusal("too soon", wait_s=30),))
    nodes.plans = (plan(), DrillPlan(DrillKind.ENTRY, not_applicable="no entry"), waits)
    nodes.steps = [DrillsRecord(recent=(result(),))]
    status, text = types("--all --yes --json")
    said = json.loads(text)
    assert (status, said["passed"], said["not_run"]) == (1, False, ["link"])
    assert (said["skipped"], nodes.posted[0][1]["kinds"]) == (
        {"entry": "no entry"},
        ["host", "link"],
    )


def test_all_runs_what_the_guard_allows_but_does_not_pass(nodes: Nodes, types: Types) -> None:
    gone = DrillPlan(DrillKind.WITNESS, not_applicable="no witness")
    nodes.plans = (plan(), plan(DrillKind.ENTRY, refusals=(DrillRefusal("no DNS"),)), gone)
    nodes.now, nodes.steps = (
        DrillsRecord(failed=(DrillKind.WITNESS,)),
        [DrillsRecord(recent=(result(),))],
    )
    status, text = types("--all --yes")
    assert (status, nodes.posted[0][1]["kinds"]) == (1, ["host", "witness"])
    assert "entry: refused: no DNS" in text


@pytest.mark.slow
def test_it_says_why_it_starts_nothing(nodes: Nodes, types: Types) -> None:
    def refuses(words: str, why: str) -> None:
        status, text = types(words)
        assert (bool(status), why in text, nodes.posted) == (True, True, []), text

    refuses("--yes host", "options belong behind `host`")
    refuses("--all --abort", "either")
    nodes.plans = (plan(refusals=(DrillRefusal("no backup", "flightmode backup now"),)),)
    refuses("host --yes", "`host`: no backup hint: flightmode backup now")
    nodes.plans = (plan(not_applicable="no standby"),)
    refuses("host --yes", "host: no standby")
    nodes.now = running()
    refuses("host --yes", "the drill `host` is running")


def test_ctrl_c_aborts_and_watches_the_way_back(nodes: Nodes, types: Types) -> None:
    aborted = DrillsRecord(recent=(result(verdict=DrillVerdict.ABORTED),))
    nodes.steps = [running(), KeyboardInterrupt(), NodeUnreachable("no etcd"), running(), aborted]
    status, text = types("host --yes")
    assert (status, nodes.posted[-1][0]) == (130, "/drills/abort")
    assert "host: aborted" in text


def test_ctrl_c_does_not_abort_the_drill_of_another(nodes: Nodes, types: Types) -> None:
    nodes.steps = [KeyboardInterrupt(), running(request="r2")]
    assert (types("host --yes")[0], len(nodes.posted)) == (130, 1)


def test_without_a_kind_it_shows_what_runs_and_what_ran(nodes: Nodes, types: Types) -> None:
    assert types("--abort") == (0, "no drill is running")
    nodes.now = replace(running(), request=DrillRequest("r1", (DrillKind.ALERT,), "jo", NOW, NOW))
    _, text = types("")
    for words in ("host has run for 2 h", "waiting: alert", "primary never", "link passed 2 h ago"):
        assert words in text
    assert json.loads(types("--json")[1])["last"]["link"]["verdict"] == "passed"
    nodes.steps = [DrillsRecord(recent=(result(verdict=DrillVerdict.ABORTED),))]
    assert (types("--abort")[0], nodes.posted) == (0, [("/drills/abort", {})])


def test_an_abort_passes_over_the_witness(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_: object) -> None:
        raise AgentUnavailable("this node is the witness")

    nodes.now = running()
    monkeypatch.setattr(nodes, "post_to", refuse)
    assert asyncio.run(DrillClient(nodes).abort()) == "r1"  # type: ignore[arg-type]
    assert nodes.posted == [("/drills/abort", {})]


def test_it_does_not_wait_for_ever(nodes: Nodes) -> None:
    nodes.now = running()
    drilling = DrillClient(nodes, count(step=100).__next__)  # type: ignore[arg-type]
    with pytest.raises(DrillOutcomeUnknown, match="no steward continues"):
        asyncio.run(drilling.watch_progress("r1", print))
    nodes.status = 503
    with pytest.raises(DrillOutcomeUnknown, match="no node has told"):
        asyncio.run(drilling.watch_progress("r1", print))


def test_nobody_flies_during_a_drill(nodes: Nodes) -> None:
    nodes.now = running()
    with pytest.raises(DrillInProgress):
        asyncio.run(preflight_fly_land.start_flight(HERE, NOW))  # type: ignore[arg-type]
    assert nodes.posted == []


@pytest.mark.parametrize(
    ("kinds", "after_s", "refuses"),
    [
        ((DrillKind.HOST,), 0, True),
        ((DrillKind.RESTORE, DrillKind.HOST), 0, True),
        ((DrillKind.RESTORE,), 0, False),
        ((DrillKind.HOST,), 900, False),
    ],
)
def test_nothing_is_restarted_beside_a_fault(
    monkeypatch: pytest.MonkeyPatch, kinds: tuple[DrillKind, ...], after_s: float, refuses: bool
) -> None:
    drills = replace(running(kinds[0]), request=DrillRequest("r1", kinds[1:], "jo", NOW, NOW + 9000))
    said = {"/alerts": {"flight": None, "flight_known": True}, "/drills": DrillsAnswer(NOW + after_s, drills)}

    async def get_best(path: str, *_: object) -> NodeResponse:
        return NodeResponse("fra", 200, codec.to_data(said[path]))

    monkeypatch.setattr(flight_guard, "operator_client", lambda *_: nullcontext(SimpleNamespace(get_best=get_best)))
    here: Any = HERE
    asyncio.run(flight_guard.refuse_known_flight(here, during_flight=False, report=print))
    asyncio.run(flight_guard.require_no_flight(here, during_flight=False, during_drill=True))
    with pytest.raises(DrillInProgress) if refuses else nullcontext():
        asyncio.run(flight_guard.require_no_flight(here, during_flight=False))
