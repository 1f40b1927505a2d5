"""Tests that operations disturb no entry machine that customers use."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest

from flightmode.config import parse
from flightmode.config.site import site_of
from flightmode.errors import EntryUnfinished, RequestRefused, StepFailed
from flightmode.model.entry import AppState, Drain, EntryReport, Maintenance, Site, Wishes
from flightmode.model.entry_overview import DRAIN_PATH, EntryOverview, HeardEntry
from flightmode.model.entry_settings import DIRECTORY, EntrySettings
from flightmode.operations.clients.api import Answer
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Caution, News
from flightmode.operations.nodes.destroy import removal_of
from flightmode.operations.rollout import restarts, rolling
from flightmode.operations.rollout.provision import starts_entry, what_is_next
from flightmode.operations.rollout.rolling import Rolling
from flightmode.parts.entry.operations import drain, drained, remove_entries
from flightmode.parts.entry.rules import wishes as rules
from flightmode.provision.desired import Wanted
from flightmode.provision.parts import wanted
from flightmode.provision.plan import Plan, Step, agent_restart, plan, proxy_takeover
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.remote.port import Ran
from flightmode.store import codec
from tests.unit.config.test_entry_edit import TEXT
from tests.unit.provision.test_plan import BARE, BUNDLE, NOW_S, RELEASE

AGAIN = "flightmode upgrade --system"


@dataclass
class World:
    """Nodes whose entries obey at once, and machines that record what is done to them."""

    here: ClusterDir
    site: Site
    wishes: Wishes = field(default_factory=Wishes)
    down: set[str] = field(default_factory=set)
    outdated: set[str] = field(default_factory=lambda: {"wit", "fra", "ams"})
    web_sockets: int = 0
    fails: str = ""
    stays_down: str = ""
    primary: str = "ams"
    wall_s: float = 1000.0
    events: list[str] = field(default_factory=list)
    news: list[News] = field(default_factory=list)
    says: dict[str, Ran] = field(default_factory=dict)

    def seen(self) -> EntryOverview:
        out, names = {each.machine for each in self.wishes.drains}, ("ams", "fra")
        apps = tuple(AppState(n, n not in self.down, n in out, self.web_sockets) for n in names)
        heard = tuple(HeardEntry(0.0, EntryReport(name, obeys=1, apps=apps)) for name in names)
        return EntryOverview(self.site, self.wall_s, 60.0, heard, 0.0, 1, self.wishes)

    async def all(self, _: str) -> tuple[list[Answer], dict[str, object]]:
        return [Answer("wit", 200, codec.to_data(self.seen()))], {}

    async def post_to(self, node: str, path: str, body: dict[str, Any]) -> Answer:
        if path == DRAIN_PATH:
            wish = Drain(body["machine"], wall_s=self.wall_s, app_only=body["app_only"])
            self.wishes = rules.drain(self.wishes, wish, self.seen())
        else:
            self.wishes = rules.undrain(self.wishes, body["machine"], self.site)
        self.events.append(f"{path.rpartition('/')[2]} {body['machine']}")
        return Answer(node, 202, {"revision": 1})

    async def run(self, command: str, **_: object) -> Ran:
        return self.says.get(command.split(maxsplit=1)[0], Ran(0, "end", ""))

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        raise AssertionError(path)

    async def close(self) -> None: ...

    @asynccontextmanager
    async def client(self, *_: object) -> AsyncIterator["World"]:
        yield self

    @asynccontextmanager
    async def remotes(self, _: object, hosts: Sequence[Wanted]) -> AsyncIterator[dict[str, Any]]:
        yield {each.name: self for each in hosts}

    async def plans(self, hosts: list[Wanted], _: Mapping[str, object]) -> list[Plan]:
        steps = (Step("upgrade"),)
        return [Plan(each.name, (), steps if each.name in self.outdated else ()) for each in hosts]

    async def carry_out(self, plans: Sequence[Plan], *_: object) -> None:
        (plan,) = plans
        if plan.name == self.fails:
            raise StepFailed("apt failed")
        self.outdated.discard(plan.name)
        self.down |= {plan.name} & {self.stays_down}
        self.events.append(f"{plan.steps[0].title} {plan.name}")

    async def upgrade(self) -> str:
        self.events.clear()
        report = self.news.append
        await Rolling(
            self.here, self.plans, NOTHING_NEW, wait_s=0, report=report, drains_as=AGAIN
        ).all(primary_last=True)
        return ", ".join(self.events)

    @property
    def cautions(self) -> str:
        return "\n".join(each.text for each in self.news if isinstance(each, Caution))


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> World:
    config = parse(TEXT, name="it")
    site = site_of(config)
    assert site is not None
    made = World(ClusterDir(config, tmp_path / "flightmode.toml"), site)

    async def nothing(*_: object) -> None: ...

    async def primary(_: Rolling) -> str:
        return made.primary

    async def switch_over(_: Rolling, name: str) -> None:
        made.primary = "fra"
        made.events.append(f"switch {name}")

    for name in ("nobody_has_moved", "quiet", "wait_until_agent_answers", "wait_for_entries"):
        monkeypatch.setattr(rolling, name, nothing)
    for module in (rolling, remove_entries):
        monkeypatch.setattr(module, "remotes_of", made.remotes)
        monkeypatch.setattr(module, "carry_out", made.carry_out)
    for module in (drained, remove_entries):
        monkeypatch.setattr(module, "by_operator", made.client)
    monkeypatch.setattr(rolling, "bundle_of", lambda *_: BUNDLE)
    monkeypatch.setattr(Rolling, "primary", primary)
    monkeypatch.setattr(Rolling, "switch_over", switch_over)
    monkeypatch.setattr(ClusterDir, "tls", lambda *_: (tmp_path, "client"))
    monkeypatch.setattr(drain, "USUAL_S", 0)
    return made


async def test_each_entry_machine_is_drained_for_its_turn(world: World) -> None:
    assert await world.upgrade() == (
        "upgrade wit, drain fra, upgrade fra, undrain fra, "
        "drain ams, switch ams, upgrade ams, undrain ams"
    )
    assert await world.upgrade() == ""


@pytest.mark.parametrize("app_only", [True, False])
async def test_the_user_s_drain_is_kept(world: World, app_only: bool) -> None:
    world.outdated, world.wishes = {"fra"}, Wishes((Drain("fra", app_only=app_only),))
    assert (await world.upgrade()).startswith("drain fra, upgrade fra")
    assert [each.app_only for each in world.wishes.drains] == [app_only]


async def test_the_only_machine_that_serves_is_left_alone(world: World) -> None:
    world.down = {"fra"}
    with pytest.raises(RequestRefused, match=r"(?s)ams was not changed.*maintenance on"):
        await world.upgrade()
    assert world.events == ["upgrade wit", "drain fra", "upgrade fra", "undrain fra"]
    world.wishes = Wishes(maintenance=Maintenance())
    assert await world.upgrade() == "switch ams, upgrade ams"


async def test_without_any_application_nothing_is_drained(world: World) -> None:
    world.down = {"ams", "fra"}
    assert await world.upgrade() == "upgrade wit, upgrade fra, switch ams, upgrade ams"


async def test_a_repeated_upgrade_ends_its_own_drain(world: World) -> None:
    world.fails = "fra"
    with pytest.raises(StepFailed):
        await world.upgrade()
    assert f"To continue: {AGAIN}\nTo give up: flightmode undrain fra" in world.cautions
    world.fails, world.outdated, world.wall_s = "", set(), 9000.0
    assert await world.upgrade() == "undrain fra"


async def test_a_repeated_upgrade_keeps_a_drain_that_the_user_has_made_since(world: World) -> None:
    world.fails, world.outdated = "fra", {"fra"}
    with pytest.raises(StepFailed):
        await world.upgrade()
    world.fails, world.wishes = "", Wishes((Drain("fra", wall_s=9000.0),))
    assert await world.upgrade() == "drain fra, upgrade fra"


async def test_the_next_machine_waits_until_the_application_is_back(world: World) -> None:
    world.stays_down = "fra"
    for _ in range(2):
        with pytest.raises(EntryUnfinished, match="application on fra fails") as stopped:
            await world.upgrade()
        assert (stopped.value.hint_text, world.outdated) == (AGAIN, {"ams"})
    world.down = set()
    assert (await world.upgrade()).startswith("drain ams")


async def test_web_sockets_only_delay_the_upgrade(world: World) -> None:
    world.outdated, world.web_sockets = {"fra"}, 2
    assert await world.upgrade() == "drain fra, upgrade fra, undrain fra"
    assert "Continuing, although fra still handles 2" in world.cautions


@pytest.mark.parametrize(
    ("state", "resolved", "why"),
    [
        ("runs", Ran(0, "10.0.0.1 STREAM\n10.0.0.2 STREAM\n", ""), "still has 10.0.0.2"),
        ("runs", Ran(2, "", ""), "could not be looked up"),
        ("runs", Ran(0, "198.51.100.9 STREAM\n", ""), "a CDN in front"),
        ("damaged", Ran(0, "10.0.0.1 STREAM\n", ""), "addresses are unknown"),
        ("runs", Ran(0, "10.0.0.1 STREAM\n", ""), ""),
        ("stopped", Ran(2, "", ""), ""),
    ],
)
async def test_a_former_entry_stays_while_customers_may_come(
    world: World, state: str, resolved: Ran, why: str
) -> None:
    config = parse(f'{TEXT}machines = ["ams"]\n', name="it")
    settings = codec.dump(EntrySettings("fra", world.site, ())).decode()
    world.says = {"case": Ran(0, settings if state == "runs" else state, ""), "getent": resolved}
    world.site = replace(world.site, machines=world.site.machines[:1])
    here, host = replace(world.here, config=config), wanted(config, "fra", BUNDLE)
    removed = await remove_entries.remove_entries(here, [host], wait_s=0, report=world.news.append)
    assert why in world.cautions
    with pytest.raises(EntryUnfinished, match="entry on fra") if why else nullcontext():
        removed.check(here)
    assert world.events == ([] if why else ["stop the web entry and the proxy fra"])


async def test_destroy_removes_an_entry_that_the_file_no_longer_names(world: World) -> None:
    host = wanted(parse(f'{TEXT}machines = ["ams"]\n', name="it"), "fra", BUNDLE)
    assert "remove the web entry" not in (await removal_of(host, world)).titles
    world.says = {"ls": Ran(0, f"{DIRECTORY}\n", "")}
    assert "remove the web entry" in (await removal_of(host, world)).titles


async def test_the_nodes_proxies_are_replaced_after_all_agents(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def nothing(*_: object) -> None: ...

    async def does(plans: Sequence[Plan]) -> None:
        world.events += [f"{each.name} {step.title}" for each in plans for step in each.steps]

    monkeypatch.setattr(restarts, "as_found", nothing)
    monkeypatch.setattr(restarts, "wait_until_agent_answers", nothing)
    steps = (agent_restart(), proxy_takeover())
    plans = [Plan(name, (), steps) for name in ("ams", "fra")]
    await restarts.in_turn(world.here, plans, does, world.news.append, wait_s=0)
    assert world.events == [f"{name} {step.title}" for step in steps for name in ("ams", "fra")]


def test_a_new_entry_ends_with_what_to_do_next(world: World) -> None:
    config = world.here.config
    plans = (plan(config, wanted(config, n, BUNDLE), BARE, RELEASE, NOW_S) for n in config.nodes)
    told = what_is_next(world.here, [each.name for each in plans if starts_entry(each)])
    assert "on ams and fra, listening on 127.0.0.1:8000" in told
    assert "Point the DNS records" in told
    assert "3. flightmode entry --config" in told
