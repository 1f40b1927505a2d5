"""Tests that operations disturb no entry machine that customers use."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from flightmode.config import parse_config
from flightmode.config.derived.derive_entry_site import site_of
from flightmode.errors import EntryUnfinished, RequestRefused, RequestUnfinished, StepFailed
from flightmode.model.web.entry import AppState, EntryReport, EntryRequests, EntrySite, MachineDrain, MaintenanceMode
from flightmode.model.web.entry_controller_settings import DIRECTORY, EntrySettings
from flightmode.model.web.entry_overview import DRAIN_PATH, EntryOverview, LatestEntryReport
from flightmode.operations.clients.api import NodeResponse
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, News
from flightmode.operations.nodes.uninstall_cluster import plan_host_removal
from flightmode.operations.rollout import rolling_restarts, rolling_update
from flightmode.operations.rollout.hooks import Rollout, finish_rollout, raise_if_unfinished
from flightmode.operations.rollout.provision import _report_what_is_left
from flightmode.operations.rollout.rolling_update import RollingUpdate
from flightmode.parts.entry.drain import commands, temporary
from flightmode.parts.entry.drain.rules import wishes as drain_requests
from flightmode.parts.entry.provision import remove_entries
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.plan import HostPlan, ProvisionStep, agent_restart_step, plan_host_steps, proxy_takeover_step
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.step import AppWork
from flightmode.remote.port import RemoteCommandResult
from flightmode.store import codec
from tests.unit.config.text.entry_edit_setup import TEXT
from tests.unit.provision.plan_setup import BARE, BUNDLE, NOW_S, RELEASE

AGAIN = "flightmode upgrade --system"


@dataclass
class World:
    """Nodes whose entries obey at once, and machines that record what is done to them."""

    cluster_dir: ClusterDir
    site: EntrySite
    wishes: EntryRequests = field(default_factory=EntryRequests)
    down: set[str] = field(default_factory=set)
    outdated: set[str] = field(default_factory=lambda: {"wit", "fra", "ams"})
    web_sockets: int = 0
    fails: str = ""
    stays_down: str = ""
    primary: str = "ams"
    wall_s: float = 1000.0
    events: list[str] = field(default_factory=list)
    news: list[News] = field(default_factory=list)
    says: dict[str, RemoteCommandResult] = field(default_factory=dict)

    def seen(self) -> EntryOverview:
        out, names = {each.machine for each in self.wishes.drains}, ("ams", "fra")
        apps = tuple(AppState(n, n not in self.down, n in out, self.web_sockets) for n in names)
        heard = tuple(LatestEntryReport(0.0, EntryReport(name, obeys=1, apps=apps)) for name in names)
        return EntryOverview(self.site, self.wall_s, 60.0, heard, 0.0, 1, self.wishes)

    async def get_from_all(self, _: str) -> tuple[list[NodeResponse], dict[str, object]]:
        return [NodeResponse("wit", 200, codec.to_data(self.seen()))], {}

    async def post_to(self, node: str, path: str, body: dict[str, Any]) -> NodeResponse:
        if path == DRAIN_PATH:
            wish = MachineDrain(body["machine"], wall_s=self.wall_s, app_only=body["app_only"])
            self.wishes = drain_requests.add_drain(self.wishes, wish, self.seen())
        else:
            self.wishes = drain_requests.remove_drain(self.wishes, body["machine"], self.site)
        self.events.append(f"{path.rpartition('/')[2]} {body['machine']}")
        return NodeResponse(node, 202, {"revision": 1})

    async def run(self, command: str, **_: object) -> RemoteCommandResult:
        return self.says.get(command.split(maxsplit=1)[0], RemoteCommandResult(0, "end", ""))

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        raise AssertionError(path)

    async def close(self) -> None: ...

    @asynccontextmanager
    async def client(self, *_: object) -> AsyncIterator[World]:
        yield self

    @asynccontextmanager
    async def remotes(self, _: object, hosts: Sequence[DesiredHost]) -> AsyncIterator[dict[str, Any]]:
        yield {each.name: self for each in hosts}

    async def plans(self, hosts: list[DesiredHost], _: Mapping[str, object]) -> list[HostPlan]:
        steps = (ProvisionStep("upgrade"),)
        return [HostPlan(each.name, (), steps if each.name in self.outdated else ()) for each in hosts]

    async def carry_out(self, plans: Sequence[HostPlan], *_: object) -> None:
        (plan,) = plans
        if plan.name == self.fails:
            raise StepFailed("apt failed")
        self.outdated.discard(plan.name)
        self.down |= {plan.name} & {self.stays_down}
        self.events.append(f"{plan.steps[0].title} {plan.name}")

    async def upgrade(self) -> str:
        self.events.clear()
        report = self.news.append
        await RollingUpdate(
            self.cluster_dir, self.plans, NOTHING_NEW, wait_s=0, report=report, drains_as=AGAIN
        ).update_all(primary_last=True)
        return ", ".join(self.events)

    @property
    def cautions(self) -> str:
        return "\n".join(each.text for each in self.news if isinstance(each, Caution))


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> World:
    config = parse_config(TEXT, name="it")
    site = site_of(config)
    assert site is not None
    made = World(ClusterDir(config, tmp_path / "flightmode.toml"), site)

    async def nothing(*_: object) -> None: ...

    async def primary(_: RollingUpdate) -> str:
        return made.primary

    async def switch_over(_: RollingUpdate, name: str) -> None:
        made.primary = "fra"
        made.events.append(f"switch {name}")

    for name in ("check_no_node_moved", "wait_until_stable", "wait_until_agent_answers", "wait_for_entries"):
        monkeypatch.setattr(rolling_update, name, nothing)
    for module in (rolling_update, remove_entries):
        monkeypatch.setattr(module, "connect_to_hosts", made.remotes)
        monkeypatch.setattr(module, "run_plans", made.carry_out)
    for module in (temporary, remove_entries):
        monkeypatch.setattr(module, "operator_client", made.client)
    monkeypatch.setattr(rolling_update, "load_host_bundle", lambda *_: BUNDLE)
    monkeypatch.setattr(RollingUpdate, "find_healthy_primary", primary)
    monkeypatch.setattr(RollingUpdate, "switch_over", switch_over)
    monkeypatch.setattr(ClusterDir, "find_operator_cert", lambda *_: (tmp_path, "client"))
    monkeypatch.setattr(commands, "USUAL_S", 0)
    return made


async def test_each_entry_machine_is_drained_for_its_turn(world: World) -> None:
    assert await world.upgrade() == (
        "upgrade wit, drain fra, upgrade fra, undrain fra, drain ams, switch ams, upgrade ams, undrain ams"
    )
    assert await world.upgrade() == ""


@pytest.mark.parametrize("app_only", [True, False])
async def test_the_user_s_drain_is_kept(world: World, app_only: bool) -> None:
    world.outdated, world.wishes = {"fra"}, EntryRequests((MachineDrain("fra", app_only=app_only),))
    assert (await world.upgrade()).startswith("drain fra, upgrade fra")
    assert [each.app_only for each in world.wishes.drains] == [app_only]


@pytest.mark.slow
async def test_the_only_machine_that_serves_is_left_alone(world: World) -> None:
    world.down = {"fra"}
    with pytest.raises(RequestRefused, match=r"(?s)ams was not changed.*maintenance on"):
        await world.upgrade()
    assert world.events == ["upgrade wit", "drain fra", "upgrade fra", "undrain fra"]
    world.wishes = EntryRequests(maintenance=MaintenanceMode())
    assert await world.upgrade() == "switch ams, upgrade ams"


async def test_without_any_application_nothing_is_drained(world: World) -> None:
    world.down = {"ams", "fra"}
    assert await world.upgrade() == "upgrade wit, upgrade fra, switch ams, upgrade ams"


@pytest.mark.slow
async def test_a_repeated_upgrade_ends_its_own_drain(world: World) -> None:
    world.fails = "fra"
    with pytest.raises(StepFailed):
        await world.upgrade()
    assert f"To continue: {AGAIN}\nTo give up: flightmode undrain fra" in world.cautions
    world.fails, world.outdated, world.wall_s = "", set(), 9000.0
    assert await world.upgrade() == "undrain fra"


@pytest.mark.slow
async def test_a_repeated_upgrade_keeps_a_drain_that_the_user_has_made_since(world: World) -> None:
    world.fails, world.outdated = "fra", {"fra"}
    with pytest.raises(StepFailed):
        await world.upgrade()
    world.fails, world.wishes = "", EntryRequests((MachineDrain("fra", wall_s=9000.0),))
    assert await world.upgrade() == "drain fra, upgrade fra"


@pytest.mark.slow
async def test_the_next_machine_waits_until_the_application_is_back(world: World) -> None:
    world.stays_down = "fra"
    for _ in range(2):
        with pytest.raises(EntryUnfinished, match="application on fra fails") as stopped:
            await world.upgrade()
        assert (stopped.value.hint_text, world.outdated) == (AGAIN, {"ams"})
    world.down = set()
    assert (await world.upgrade()).startswith("drain ams")


@pytest.mark.slow
async def test_web_sockets_only_delay_the_upgrade(world: World) -> None:
    world.outdated, world.web_sockets = {"fra"}, 2
    assert await world.upgrade() == "drain fra, upgrade fra, undrain fra"
    assert "Continuing, although fra still handles 2" in world.cautions


@pytest.mark.parametrize(
    ("state", "resolved", "why"),
    [
        (
            "runs",
            RemoteCommandResult(0, "10.0.0.1 STREAM\n10.0.0.2 STREAM\n", ""),
            "still has 10.0.0.2",
        ),
        ("runs", RemoteCommandResult(2, "", ""), "could not be looked up"),
        ("runs", RemoteCommandResult(0, "198.51.100.9 STREAM\n", ""), "a CDN in front"),
        ("damaged", RemoteCommandResult(0, "10.0.0.1 STREAM\n", ""), "addresses are unknown"),
        ("runs", RemoteCommandResult(0, "10.0.0.1 STREAM\n", ""), ""),
        ("stopped", RemoteCommandResult(2, "", ""), ""),
    ],
)
async def test_a_former_entry_stays_while_customers_may_come(
    world: World, state: str, resolved: RemoteCommandResult, why: str
) -> None:
    config = parse_config(f'{TEXT}machines = ["ams"]\n', name="it")
    settings = codec.dump(EntrySettings("fra", world.site, ())).decode()
    world.says = {
        "case": RemoteCommandResult(0, settings if state == "runs" else state, ""),
        "getent": resolved,
    }
    world.site = replace(world.site, machines=world.site.machines[:1])
    here, host = replace(world.cluster_dir, config=config), build_desired_host(config, "fra", BUNDLE)
    rollout = Rollout(here, [(host, HostPlan("fra", (), (), loses_entry=True))], 0, world.news.append)
    await finish_rollout(rollout)
    assert why in world.cautions
    with pytest.raises(EntryUnfinished, match="entry on fra") if why else nullcontext():
        raise_if_unfinished(rollout)
    assert world.events == ([] if why else ["stop the web entry and the proxy fra"])


async def test_destroy_removes_an_entry_that_the_file_no_longer_names(world: World) -> None:
    host = build_desired_host(parse_config(f'{TEXT}machines = ["ams"]\n', name="it"), "fra", BUNDLE)
    assert "remove the web entry" not in (await plan_host_removal(host, world)).step_titles
    world.says = {"ls": RemoteCommandResult(0, f"{DIRECTORY}\n", "")}
    assert "remove the web entry" in (await plan_host_removal(host, world)).step_titles


async def test_the_nodes_proxies_are_replaced_after_all_agents(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    async def nothing(*_: object) -> None: ...

    async def does(plans: Sequence[HostPlan]) -> None:
        world.events += [f"{each.name} {step.title}" for each in plans for step in each.steps]

    monkeypatch.setattr(rolling_restarts, "poll_for_primary", nothing)
    monkeypatch.setattr(rolling_restarts, "wait_until_agent_answers", nothing)
    steps = (agent_restart_step(), proxy_takeover_step())
    plans = [HostPlan(name, (), steps) for name in ("ams", "fra")]
    await rolling_restarts.restart_hosts_in_turn(world.cluster_dir, plans, does, world.news.append, wait_s=0)
    assert world.events == [f"{name} {step.title}" for step in steps for name in ("ams", "fra")]


def test_a_new_entry_ends_with_what_to_do_next(world: World) -> None:
    config = world.cluster_dir.config
    hosts = [build_desired_host(config, name, BUNDLE) for name in config.nodes]
    planned = [(host, plan_host_steps(config, host, BARE, RELEASE, NOW_S)) for host in hosts]
    planned = [(host, replace(plan, app=AppWork.RELEASE)) for host, plan in planned]
    _report_what_is_left(Rollout(world.cluster_dir, planned, 0, world.news.append), ())
    (told,) = map(str, world.news)
    assert told.startswith("Next:\n  1. Your application has no release on ")
    assert told.count("Next") == 1
    assert "on ams and fra, listening on 127.0.0.1:8000" in told
    assert "Point the DNS records" in told
    assert "4. Check the web entry on ams and fra: flightmode entry --config" in told


async def test_an_update_reports_each_caution_once_also_without_steps(world: World) -> None:
    async def plan(hosts: list[DesiredHost], remotes: Mapping[str, object]) -> list[HostPlan]:
        return [replace(each, cautions=("needs a restart",)) for each in await world.plans(hosts, remotes)]

    world.outdated = {"fra"}
    rolling = RollingUpdate(world.cluster_dir, plan, NOTHING_NEW, wait_s=0, report=world.news.append)
    await rolling.plan_machines(["fra"])
    await rolling.update_all(primary_last=False)
    assert [world.cautions.count(f"{name} needs a restart") for name in ("ams", "fra")] == [1, 1]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("meanwhile", "expected"),
    [("", "wait fra, reboot fra"), ("failover", "wait fra, switch fra, reboot fra"), ("loss", "wait fra")],
)
async def test_a_reboot_asks_the_cluster_again_after_the_workers_tasks(
    world: World, monkeypatch: pytest.MonkeyPatch, meanwhile: str, expected: str
) -> None:
    steps = (ProvisionStep("wait", lasts=True), ProvisionStep("reboot", reboots=True))

    async def plan(hosts: list[DesiredHost], _: Mapping[str, object]) -> list[HostPlan]:
        return [HostPlan(host.name, (), steps if host.name == "fra" else ()) for host in hosts]

    async def run_plans(plans: Sequence[HostPlan], *_: object) -> None:
        world.events += [f"{step.title} fra" for step in plans[0].steps]
        if meanwhile == "failover":
            world.primary = "fra"

    async def wait_until_stable(*_: object) -> None:
        if meanwhile == "loss":
            raise RequestUnfinished("ams is silent")

    monkeypatch.setattr(rolling_update, "run_plans", run_plans)
    monkeypatch.setattr(rolling_update, "wait_until_stable", wait_until_stable)
    monkeypatch.setattr(rolling_update, "wait_for_reboot", AsyncMock())
    rolling = RollingUpdate(world.cluster_dir, plan, NOTHING_NEW, wait_s=0, report=world.news.append)
    with pytest.raises(RequestUnfinished) if meanwhile == "loss" else nullcontext():
        await rolling.update_all(primary_last=True)
    assert ", ".join(world.events) == expected
