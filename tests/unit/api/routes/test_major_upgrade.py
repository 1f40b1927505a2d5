"""Asking for a major upgrade, what `status` says about it, and when it alerts."""

from dataclasses import replace

import pytest
from rich.console import Console

from flightmode.alerts.rules.signals import signals_from_status
from flightmode.api.routes.build_status_response import build_cluster_status, encode_status, redact_status
from flightmode.cli.output import render_status
from flightmode.decide.next_decision import decide
from flightmode.health.major_upgrade_status import hide_upgrade_findings
from flightmode.model.cluster.action import FinishRequest, SwapState
from flightmode.model.cluster.cluster_state import ClusterRequest, RequestKind
from flightmode.model.cluster.view import View
from flightmode.model.drills import drill
from flightmode.model.monitoring.status import Status
from flightmode.model.postgres.major_upgrade import PATH, MajorUpgradeRecord, UpgradePhase
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView
from flightmode.parts.drills.store.records import DrillRecords
from flightmode.store import codec, keys
from flightmode.store.alert_requests import FLIGHT_REQUEST, OwnerFlight
from flightmode.store.port import Put
from tests.unit.api.app_setup import Api, Face
from tests.unit.asgi import call
from tests.unit.views import NOW_S, STATE, WALL_S, member, seen, store, view

UPGRADE_BODY = {"major": 18, "within_s": 25}
HELD = MajorUpgradeRecord(
    "u1",
    "operator",
    UpgradePhase.UPGRADING,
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


def during(upgrade: MajorUpgradeRecord) -> View:
    """As the leader sees it, whose PostgreSQL is down."""
    return view(
        store=store(state=replace(STATE, upgrade=upgrade)),
        server=PostgresView(PostgresRunState.STOPPED),
    )


def alerts(seen_by: View) -> set[str]:
    status = codec.from_data(Status, encode_status(build_cluster_status(seen_by, None, NOW_S)))
    return {each.code for each in signals_from_status(hide_upgrade_findings(status)) if each.after_s < 60}


async def test_the_request_carries_the_major_and_the_limit() -> None:
    api = Api()
    assert (await api.post(PATH, UPGRADE_BODY)).status == 202
    ((_, request),) = await api.requests()
    assert (request.major, request.within_s) == (18, 25.0)


async def test_a_flight_refuses() -> None:
    api = Api()
    flight = codec.dump(OwnerFlight(WALL_S - 5, WALL_S + 5, "operator"))
    await api.store.commit((), (Put(keys.duty_request("main", FLIGHT_REQUEST), flight),))
    assert ((await api.post(PATH, UPGRADE_BODY)).status, await api.requests()) == (409, [])


async def test_a_drill_refuses() -> None:
    api = Api()
    key = (await DrillRecords(api.store, "main").read()).key
    drills = drill.DrillsRecord(drill.DrillRequest("d", (drill.DrillKind.PRIMARY,), "operator", WALL_S, WALL_S + 9))
    await api.store.commit((), (Put(key, codec.dump(drills)),))
    assert ((await api.post(PATH, UPGRADE_BODY)).status, await api.requests()) == (409, [])


@pytest.mark.parametrize(
    ("witness", "major", "why"),
    [("1.0", 18, None), ("0.9", 18, "wit runs Flightmode 0.9"), ("1.0", 15, "not newer")],
)
def test_the_leader_refuses_mixed_releases_and_a_major_that_is_not_newer(
    witness: str, major: int, why: str | None
) -> None:
    kind = RequestKind.MAJOR_UPGRADE
    request = ClusterRequest("u1", kind, None, "operator", WALL_S + 9, major=major, within_s=25.0)
    members = (seen(member("ams")), seen(member("fra")), seen(member("wit", version=witness)))
    actions = decide(view(store=store(*members, requests=(request,)))).actions
    (finish,) = [each for each in actions if isinstance(each, FinishRequest)]
    begins = any(isinstance(each, SwapState) and each.state.upgrade for each in actions)
    assert (finish.ok, begins) == (why is None, why is None)
    assert (why or "has begun") in finish.why


async def test_the_major_follows_the_swap_and_not_the_file() -> None:
    done = replace(HELD, phase=UpgradePhase.DONE, new_identifier="8001")
    for identifier, major in (("7001", 15), ("8001", 18)):
        state = replace(STATE, system_identifier=identifier, upgrade=done)
        api = Api(Face(view(store=store(state=state))))
        told = (await call(api.app, "GET", PATH, certificate="operator")).json
        assert (told["major"], told["upgrade"]["phase"]) == (major, "done")


def test_status_explains_the_wait() -> None:
    status = build_cluster_status(during(HELD), None, NOW_S)
    assert status.headline == "clients wait for the upgrade to PostgreSQL 18: ams runs pg_upgrade"
    assert status.customers == "stopped"
    assert redact_status(status).major_upgrade is None


def test_status_shows_a_failure_with_its_reason() -> None:
    failed = replace(HELD, phase=UpgradePhase.FAILED, why="no room", ended_wall_s=WALL_S - 1)
    status = build_cluster_status(view(store=store(state=replace(STATE, upgrade=failed))), None, NOW_S)
    console = Console(width=200)
    with console.capture() as shown:
        console.print(render_status(encode_status(status)))
    assert "keeps PostgreSQL 15 with every commit: no room" in shown.get()


@pytest.mark.parametrize(
    ("upgrade", "codes"),
    [
        (HELD, set()),
        (
            replace(HELD, phase=UpgradePhase.STARTING, within_s=1.0, swapped_wall_s=WALL_S - 1),
            set(),
        ),
        (replace(HELD, within_s=8.0), {"FM652"}),
        (replace(HELD, phase=UpgradePhase.RETURNING), {"FM652"}),
        (replace(HELD, phase=UpgradePhase.PREPARING, held_wall_s=None), {"FM652"}),
        (replace(HELD, phase=UpgradePhase.STARTING, swapped_wall_s=WALL_S - 16), {"FM652"}),
        (replace(HELD, phase=UpgradePhase.DONE, released_wall_s=WALL_S - 11), {"FM652"}),
        (replace(HELD, phase=UpgradePhase.FAILED, ended_wall_s=WALL_S - 1), {"FM652", "FM616"}),
        (replace(HELD, phase=UpgradePhase.FAILED, ended_wall_s=WALL_S - 1000), {"FM652"}),
        (
            replace(HELD, phase=UpgradePhase.FAILED, ended_wall_s=WALL_S, held_wall_s=None),
            {"FM652"},
        ),
    ],
)
def test_only_a_hold_that_keeps_its_time_raises_no_alarm(upgrade: MajorUpgradeRecord, codes: set[str]) -> None:
    assert alerts(during(upgrade)) == codes
