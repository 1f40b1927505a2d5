"""`provision` and `config apply` create databases before the machines change, or afterwards."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from flightmode.model.monitoring.status import Status
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.operations.rollout import apply_config, create_databases, provision
from flightmode.operations.rollout.hooks import Rollout
from tests.unit.operations.fake_cluster import Cut
from tests.unit.operations.rollout.databases_in_turn_setup import HERE


def noting(told: list[str], word: str, value: object = 0) -> Callable[..., Awaitable[object]]:
    async def note(*_: object, **__: object) -> object:
        told.append(word)
        return value

    return note


@asynccontextmanager
async def planned(*_: object, **__: object) -> AsyncIterator[SimpleNamespace]:
    yield SimpleNamespace(hosts=[], plans=[], remotes={}, release=None)


@pytest.fixture
def told(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    events: list[str] = []
    monkeypatch.setattr(create_databases, "wait_until_stable", noting([], "", Status(writes="ams")))
    monkeypatch.setattr(create_databases, "_connect_database_nodes", planned)
    monkeypatch.setattr(create_databases, "create_on_primary", noting(events, "databases"))
    return events


@pytest.mark.parametrize(
    ("primary", "name", "order"),
    [
        ("ams", "fra", ["databases", "machines"]),
        (None, "fra", ["machines", "databases"]),
        ("ams", "wit", ["machines"]),
    ],
)
async def test_provision_creates_them_once(
    told: list[str], monkeypatch: pytest.MonkeyPatch, primary: str, name: str, order: list[str]
) -> None:
    async def cut(*_: object) -> None:
        raise Cut

    monkeypatch.setattr(create_databases, "_find_healthy_primary", noting([], "", primary))
    monkeypatch.setattr(provision, "_plan_with_os_updates", planned)
    monkeypatch.setattr(provision, "execute_plans", noting(told, "machines"))
    monkeypatch.setattr(provision, "_reload_and_await_health", noting([], ""))
    monkeypatch.setattr(provision, "wait_until_serving", cut)
    with pytest.raises(Cut):
        await provision.provision(HERE, [name], during_flight=False, wait_s=1.0, report=ignore_progress)
    assert told == order


async def test_the_plan_of_a_new_cluster_names_them(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(create_databases, "_find_healthy_primary", noting([], "", None))
    monkeypatch.setattr(provision, "_connect_and_plan", planned)
    (plan,) = await provision.preview_plans(HERE, ["ams"], ignore_progress)
    assert plan.step_titles == ["create the database shop, unless it exists"]


@pytest.mark.parametrize("primary", ["ams", None])
async def test_config_apply_creates_them_once(
    told: list[str], monkeypatch: pytest.MonkeyPatch, primary: str | None
) -> None:
    rolling = SimpleNamespace(
        plan_machines=noting([], "", []),
        find_healthy_primary=noting([], ""),
        order_machines=lambda _: [],
        update_all=noting(told, "machines"),
        fetch_status=noting([], "", Status()),
        rollout=Rollout(HERE, [], 1.0, ignore_progress),
    )
    monkeypatch.setattr(create_databases, "_find_healthy_primary", noting([], "", primary))
    monkeypatch.setattr(apply_config, "config_only_rollout", lambda *_, **__: rolling)
    await apply_config.apply_settings(HERE, wait_s=1.0, report=ignore_progress)
    assert told == (["databases", "machines"] if primary else ["machines", "databases"])
