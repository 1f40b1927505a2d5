"""Asking for a major upgrade, what `status` says about it, and when it alerts."""

from dataclasses import replace

import pytest
from rich.console import Console

from flightmode.alert.from_status import signals_of
from flightmode.alert.requests import FLIGHT, Flight
from flightmode.api.routes.status import status_of, without_names
from flightmode.cli.show import status_view
from flightmode.decide import decide
from flightmode.model import drill
from flightmode.model.action import FinishRequest, SwapState
from flightmode.model.cluster import Request, RequestKind
from flightmode.model.major_upgrade import PATH, Phase, Upgrade
from flightmode.model.server import Run, Server
from flightmode.model.status import Status
from flightmode.model.view import View
from flightmode.parts.drills.store.records import DrillRecords
from flightmode.preflight.major_upgrade import without_upgrade
from flightmode.store import codec, keys
from flightmode.store.port import Put
from tests.unit.api.test_app import Api, Face
from tests.unit.asgi import call
from tests.unit.views import NOW_S, STATE, WALL_S, member, seen, store, view

WISH = {"major": 18, "within_s": 25}
HELD = Upgrade(
    "u1",
    "operator",
    Phase.UPGRADING,
    4,
    "ams",
    "fra",
    15,
    18,
    "7001",
    25.0,
    WALL_S - 60,
    WALL_S - 9,
)


def during(upgrade: Upgrade) -> View:
    """As the leader sees it, whose PostgreSQL is down."""
    return view(store=store(state=replace(STATE, upgrade=upgrade)), server=Server(Run.STOPPED))


def alerts(seen_by: View) -> set[str]:
    status = codec.from_data(Status, status_of(seen_by, None, NOW_S).model_dump(mode="json"))
    return {each.code for each in signals_of(without_upgrade(status)) if each.after_s < 60}


async def test_the_request_carries_the_major_and_the_limit() -> None:
    api = Api()
    assert (await api.post(PATH, WISH)).status == 202
    ((_, request),) = await api.requests()
    assert (request.major, request.within_s) == (18, 25.0)


async def test_a_flight_refuses() -> None:
    api = Api()
    flight = codec.dump(Flight(WALL_S - 5, WALL_S + 5, "operator"))
    await api.store.commit((), (Put(keys.wish("main", FLIGHT), flight),))
    assert ((await api.post(PATH, WISH)).status, await api.requests()) == (409, [])


async def test_a_drill_refuses() -> None:
    api = Api()
    key = (await DrillRecords(api.store, "main").read()).key
    drills = drill.Drills(drill.Request("d", (drill.Kind.PRIMARY,), "operator", WALL_S, WALL_S + 9))
    await api.store.commit((), (Put(key, codec.dump(drills)),))
    assert ((await api.post(PATH, WISH)).status, await api.requests()) == (409, [])


@pytest.mark.parametrize(
    ("witness", "major", "why"),
    [("1.0", 18, None), ("0.9", 18, "wit runs Flightmode 0.9"), ("1.0", 15, "not newer")],
)
def test_the_leader_refuses_mixed_releases_and_a_major_that_is_not_newer(
    witness: str, major: int, why: str | None
) -> None:
    kind = RequestKind.MAJOR_UPGRADE
    request = Request("u1", kind, None, "operator", WALL_S + 9, major=major, within_s=25.0)
    members = (seen(member("ams")), seen(member("fra")), seen(member("wit", version=witness)))
    actions = decide(view(store=store(*members, requests=(request,)))).actions
    (finish,) = [each for each in actions if isinstance(each, FinishRequest)]
    begins = any(isinstance(each, SwapState) and each.state.upgrade for each in actions)
    assert (finish.ok, begins) == (why is None, why is None)
    assert (why or "has begun") in finish.why


async def test_the_major_follows_the_swap_and_not_the_file() -> None:
    done = replace(HELD, phase=Phase.DONE, new_identifier="8001")
    for identifier, major in (("7001", 15), ("8001", 18)):
        state = replace(STATE, system_identifier=identifier, upgrade=done)
        api = Api(Face(view(store=store(state=state))))
        told = (await call(api.app, "GET", PATH, certificate="operator")).json
        assert (told["major"], told["upgrade"]["phase"]) == (major, "done")


def test_status_explains_the_wait() -> None:
    status = status_of(during(HELD), None, NOW_S)
    assert status.headline == "clients wait for the upgrade to PostgreSQL 18: ams runs pg_upgrade"
    assert status.customers == "stopped"
    assert without_names(status).major_upgrade is None


def test_status_shows_a_failure_with_its_reason() -> None:
    failed = replace(HELD, phase=Phase.FAILED, why="no room", ended_wall_s=WALL_S - 1)
    status = status_of(view(store=store(state=replace(STATE, upgrade=failed))), None, NOW_S)
    console = Console(width=200)
    with console.capture() as shown:
        console.print(status_view(status.model_dump(mode="json")))
    assert "keeps PostgreSQL 15 with every commit: no room" in shown.get()


@pytest.mark.parametrize(
    ("upgrade", "codes"),
    [
        (HELD, set()),
        (replace(HELD, phase=Phase.STARTING, within_s=1.0, swapped_wall_s=WALL_S - 1), set()),
        (replace(HELD, within_s=8.0), {"FM652"}),
        (replace(HELD, phase=Phase.RETURNING), {"FM652"}),
        (replace(HELD, phase=Phase.PREPARING, held_wall_s=None), {"FM652"}),
        (replace(HELD, phase=Phase.STARTING, swapped_wall_s=WALL_S - 16), {"FM652"}),
        (replace(HELD, phase=Phase.DONE, released_wall_s=WALL_S - 11), {"FM652"}),
        (replace(HELD, phase=Phase.FAILED, ended_wall_s=WALL_S - 1), {"FM652", "FM616"}),
        (replace(HELD, phase=Phase.FAILED, ended_wall_s=WALL_S - 1000), {"FM652"}),
        (replace(HELD, phase=Phase.FAILED, ended_wall_s=WALL_S, held_wall_s=None), {"FM652"}),
    ],
)
def test_only_a_hold_that_keeps_its_time_raises_no_alarm(upgrade: Upgrade, codes: set[str]) -> None:
    assert alerts(during(upgrade)) == codes
