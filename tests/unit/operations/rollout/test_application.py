"""Tests the order in which the application's machines change, and what a failure leaves."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from flightmode.config import parse_config
from flightmode.errors import AppChangeFailed, BuildFailed, DeployUnfinished, ReleaseUnhealthy
from flightmode.model.app.app_paths import PRODUCTION, WEB_UNIT
from flightmode.model.hosts.durable_shell import render_flushed
from flightmode.model.monitoring.status import Status
from flightmode.model.web.entry_controller_settings import HAPROXY
from flightmode.operations.clients.api import StatusAnswer
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, News
from flightmode.operations.rollout import provision, rolling_update
from flightmode.operations.rollout.hooks import Rollout, finish_rollout
from flightmode.parts.app.deploy.provision import app_update, settings_scripts
from flightmode.parts.app.deploy.provision.app_update import AppUpdate
from flightmode.parts.app.deploy.restart import Act
from flightmode.parts.app.machines.image_access import render_removal
from flightmode.parts.app.machines.provision import firewall, runner_units
from flightmode.parts.app.machines.provision.temporary_files import render_tmp_removal
from flightmode.parts.app.workers.provision import monitoring
from flightmode.parts.entry.provision import remove_entries
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.plan import HostPlan
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.step import AppWork, ProvisionStep
from flightmode.remote.port import RemoteCommandResult
from tests.unit.config.text.entry_edit_setup import TEXT
from tests.unit.provision.plan_setup import BUNDLE

CONFIG = parse_config(f'{TEXT}[app]\ncommand = "serve"\n')
HERE = ClusterDir(CONFIG, Path("/c/flightmode.toml"))
RESTART, RELEASE, REMOVE = AppWork.RESTART, AppWork.RELEASE, AppWork.REMOVE
NAMES = {
    settings_scripts.BEGIN: "save",
    settings_scripts.install_files_command(settings_scripts.NEXT): "new",
    settings_scripts.install_files_command(settings_scripts.BEFORE): "old",
    settings_scripts.RESTART: "restart",
    settings_scripts.END: "end",
    runner_units.REMOVAL
    + settings_scripts.STOP_ALL
    + monitoring.REMOVAL
    + firewall.REMOVAL
    + render_removal(PRODUCTION)
    + render_tmp_removal(PRODUCTION): "stop",
}


def render_step(script: str) -> str:
    """Only the restart writes nothing."""
    return script if script == settings_scripts.RESTART else render_flushed(script)


@dataclass
class World:
    """Records what is done to the machines, in place of SSH and of the entries."""

    events: list[str] = field(default_factory=list)
    news: list[News] = field(default_factory=list)
    down: str = ""
    checks: list[Exception] = field(default_factory=list)
    """What the next checks raise."""
    catches_up: list[str] | Exception = field(default_factory=list)

    def update(self, **work: AppWork) -> AppUpdate:
        planned = [(build_desired_host(CONFIG, n, BUNDLE), HostPlan(n, (), (), app=w)) for n, w in work.items()]
        return AppUpdate(HERE, planned, self.news.append)

    @property
    def told(self) -> str:
        return " ".join(self.events)

    @property
    def cautions(self) -> str:
        return str([each for each in self.news if isinstance(each, Caution)])

    def link(self, name: str) -> object:
        async def run(command: str, **_: object) -> RemoteCommandResult:
            self.events += [word for script, word in NAMES.items() if command == render_step(script)]
            return RemoteCommandResult(int(name == self.down and "Flightmode-probe" in command), "", "")

        async def put(path: str, _: bytes, *, mode: int, owner: str) -> None:
            assert path.startswith(settings_scripts.NEXT)
            assert mode == (0o600 if "environment" in path else 0o644)

        return SimpleNamespace(run=run, put=put)

    @asynccontextmanager
    async def connect_to_hosts(self, _: object, hosts: Sequence[DesiredHost]) -> AsyncIterator[object]:
        yield {each.name: self.link(each.name) for each in hosts}

    async def restart_drained(self, _: object, name: str, act: Act, **how: object) -> None:
        self.events.append(f"drain-{name}")
        await act()
        assert how["units"] == ([WEB_UNIT] if "old" in self.events else None)
        if self.checks:
            raise self.checks.pop(0)
        self.events.append(f"undrain-{name}")

    async def catch_up_machines(self, _: object, **__: object) -> list[str]:
        self.events.append("catch-up")
        if isinstance(self.catches_up, Exception):
            raise self.catches_up
        return self.catches_up


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    made = World()
    for name in ("connect_to_hosts", "restart_drained", "catch_up_machines"):
        monkeypatch.setattr(app_update, name, getattr(made, name))
    monkeypatch.setattr(app_update, "check_new_settings", AsyncMock())
    return made


def turn(name: str) -> str:
    return f"drain-{name} save new restart undrain-{name} end"


@pytest.mark.parametrize(("down", "order"), [("", ("ams", "fra")), ("fra", ("fra", "ams"))])
async def test_machines_change_one_by_one_and_a_failing_one_first(
    world: World, down: str, order: tuple[str, str]
) -> None:
    world.down = down
    assert await world.update(ams=RESTART, fra=RESTART).update_machines() == 2
    assert world.told == f"{turn(order[0])} {turn(order[1])} catch-up"


async def test_a_failover_does_not_put_another_machine_before_one_that_is_still_drained(world: World) -> None:
    await world.update(fra=RESTART, ams=RESTART).update_machines()
    assert world.told == f"{turn('ams')} {turn('fra')} catch-up"


async def test_a_bad_change_is_taken_back_and_goes_no_further(world: World) -> None:
    world.checks = [ReleaseUnhealthy("KeyError: SECRET_KEY")]
    with pytest.raises(AppChangeFailed, match=r"(?s)SECRET_KEY.*is healthy.*Not changed: fra"):
        await world.update(ams=RESTART, fra=RESTART).update_machines()
    assert world.told == "drain-ams save new restart drain-ams old restart end undrain-ams"


async def test_a_machine_that_stays_drained_is_named(world: World) -> None:
    world.checks = [ReleaseUnhealthy("new"), ReleaseUnhealthy("ams is down")]
    with pytest.raises(AppChangeFailed, match=r"failed too: ams is down\. It may still be drained"):
        await world.update(ams=RESTART).update_machines()


async def test_trouble_with_the_entries_is_not_blamed_on_the_settings(world: World) -> None:
    world.checks = [DeployUnfinished("not seen to get requests")]
    with pytest.raises(DeployUnfinished):
        await world.update(ams=RESTART).update_machines()
    assert "old" not in world.events


async def test_a_new_machine_serves_before_the_old_one_restarts(world: World) -> None:
    world.catches_up, update = ["fra"], world.update(ams=RESTART, fra=RELEASE)
    assert await update.update_machines() == 2
    assert (world.told, update.suggest_next_commands()) == (f"catch-up {turn('ams')} catch-up", [])


async def test_nothing_about_the_application_holds_up_a_replacement(world: World) -> None:
    world.catches_up = BuildFailed("no index")
    assert await world.update(ams=RESTART, fra=RELEASE).update_replacement_node() == 0
    assert world.told == "catch-up"
    assert "keeps its previous settings" in world.cautions
    assert "no index" in world.cautions


async def test_the_last_machine_with_a_release_keeps_it(world: World) -> None:
    update = world.update(ams=RELEASE, fra=RELEASE, wit=REMOVE)
    assert "flightmode deploy --config /c/flightmode.toml" in update.suggest_next_commands()[0]
    assert await update.remove_from_old_machines(keep=()) == 0
    update.caught_up = ["ams"]
    assert await update.remove_from_old_machines(keep=["wit"]) == 0
    assert world.told == ""
    assert await update.remove_from_old_machines(keep=()) > 0
    assert world.told == "stop"


async def test_a_machine_that_was_not_looked_at_may_have_no_release(world: World) -> None:
    assert await world.update(wit=REMOVE).remove_from_old_machines(keep=()) == 0
    assert "stays on wit" in world.cautions


@pytest.mark.parametrize(("reasons", "rest"), [([], " entry-gone stop"), (["still in DNS"], "")])
async def test_an_old_machine_loses_its_entry_after_the_restarts_and_its_application_last(
    world: World, monkeypatch: pytest.MonkeyPatch, reasons: list[str], rest: str
) -> None:
    async def remove_entry(*_: object) -> None:
        world.events.append("entry-gone")

    monkeypatch.setattr(remove_entries, "connect_to_hosts", world.connect_to_hosts)
    monkeypatch.setattr(remove_entries, "_wait_until_unused", returning(reasons))
    monkeypatch.setattr(remove_entries, "format_force_hint", lambda *_: "")
    monkeypatch.setattr(remove_entries, "run_plans", remove_entry)
    stays, (host, plan) = world.update(ams=RESTART, wit=REMOVE).planned
    await finish_rollout(Rollout(HERE, [(host, replace(plan, loses_entry=True)), stays], 0, world.news.append))
    assert world.told == f"{turn('ams')} catch-up{rest}"


@pytest.mark.parametrize(("caught_up", "verbs"), [([], ["deploy", "entry"]), (["ams"], ["entry"])])
async def test_the_deploy_is_advised_before_the_entry_if_it_is_needed(
    world: World, caught_up: list[str], verbs: list[str]
) -> None:
    ((host, plan),), world.catches_up = world.update(ams=RELEASE).planned, caught_up
    rollout = Rollout(
        HERE, [(host, replace(plan, steps=(ProvisionStep("any title", starts=HAPROXY),)))], 0, world.news.append
    )
    await finish_rollout(rollout)
    provision._report_what_is_left(rollout, ())
    (told,) = map(str, world.news)
    assert [each.split()[-3] for each in told.splitlines() if "--config" in each] == verbs


def returning(value: object) -> Callable[..., Any]:
    async def stand_in(*_: object, **__: object) -> object:
        return value

    return stand_in


@pytest.mark.parametrize("with_app", [True, False])
async def test_a_rolling_change_restarts_the_application_only_if_asked(
    world: World, monkeypatch: pytest.MonkeyPatch, with_app: bool
) -> None:
    async def planner(hosts: list[DesiredHost], _: object) -> list[HostPlan]:
        work = {"ams": RESTART, "wit": REMOVE}.get(hosts[0].name, AppWork.NOTHING)
        return [HostPlan(hosts[0].name, (), (), app=work)]

    for name in ("check_no_node_moved", "wait_for_entries", "find_primary"):
        monkeypatch.setattr(rolling_update, name, returning("ams"))
    monkeypatch.setattr(rolling_update, "require_nothing_pending", lambda *_: None)
    monkeypatch.setattr(rolling_update, "load_host_bundle", lambda *_: BUNDLE)
    monkeypatch.setattr(rolling_update, "connect_to_hosts", world.connect_to_hosts)
    await rolling_update.RollingUpdate(
        HERE, planner, NOTHING_NEW, wait_s=0, report=world.news.append, with_app=with_app
    ).update_all(primary_last=False)
    assert world.told == (f"{turn('ams')} catch-up stop" if with_app else "")


@pytest.mark.parametrize("replaces", [False, True])
async def test_provision_brings_the_application_and_says_what_is_next(
    world: World, monkeypatch: pytest.MonkeyPatch, replaces: bool
) -> None:
    hosts, plans = zip(*world.update(ams=RESTART, fra=RELEASE, wit=REMOVE).planned, strict=True)

    @asynccontextmanager
    async def updated(*_: object, **__: object) -> AsyncIterator[object]:
        remotes = {each.name: world.link(each.name) for each in hosts}
        yield SimpleNamespace(hosts=hosts, plans=plans, remotes=remotes, release=NOTHING_NEW)

    async def hurry(_: object, *, hurries: bool) -> None:
        world.events.append("hurry" if hurries else "look")
        raise DeployUnfinished("no node answers")

    async def nobody_flies(*_: object, **__: object) -> None:
        world.events.append("no-flight")

    monkeypatch.setattr(provision, "_plan_with_os_updates", updated)
    monkeypatch.setattr(provision, "require_no_flight", nobody_flies)
    monkeypatch.setattr("flightmode.parts.app.hooks.rollout.connect_to_nodes", lambda _: store())
    monkeypatch.setattr("flightmode.parts.app.deploy.drains.fetch_overview", hurry)
    for name in WAITS:
        monkeypatch.setattr(provision, name, returning(0))
    monkeypatch.setattr(provision, "wait_until_healthy", returning(StatusAnswer("ams", Status(), {})))
    monkeypatch.setattr(provision, "tunnel_to_etcd", lambda *_: store())
    await provision.provision(
        HERE,
        ["ams", "fra", "wit"],
        extra={"fra": ()} if replaces else {},
        during_flight=False,
        wait_s=0,
        report=world.news.append,
    )
    restarts = "" if replaces else f" {turn('ams')} catch-up"
    assert world.told == f"no-flight hurry catch-up{restarts} stop"
    assert "flightmode deploy" in str(world.news[-1])


WAITS = (
    "wait_for_new_member",
    *("_reload_and_await_health", "wait_until_serving", "verify_release", "wait_for_proxies"),
    "promote_learners",
)


@asynccontextmanager
async def store() -> AsyncIterator[object]:
    yield SimpleNamespace(members=None)
