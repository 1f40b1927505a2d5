"""Tests how the downtime during a flight is computed from the cluster's history and alerts."""

import json
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.alerts.rules.signals import STOPPED
from flightmode.api.routes.alerts import FlyBody, end_flight, start_flight
from flightmode.cli.commands import flight
from flightmode.decide.next_decision import decide
from flightmode.health.finding_codes import Alone, NobodyServes
from flightmode.model.cluster.action import SwapState
from flightmode.model.cluster.term_cause import TermCause, TermKind
from flightmode.operations.preflight_fly_land import FlightSummary, estimate_failover_outage_s
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.decide.host_loss_setup import lost
from tests.unit.decide.views import DETACHED


def alert(code: str, began_s: float, ended_s: float | None) -> dict[str, Any]:
    times = {"raised_wall_s": began_s, "seen_wall_s": ended_s or began_s, "cleared_wall_s": ended_s}
    return {"code": code, "customers": "", "present": ended_s is None, **times}


def test_the_time_of_outages_and_failovers_is_added_up_once() -> None:
    landing = FlightSummary(
        0.0,
        1000.0,
        [
            {"term": 2, "wall_s": 50.0, "reason": "ams has been silent for 5.2 s"},
            {"term": 3, "wall_s": 150.0, "reason": "ams has been silent for 5.2 s"},
        ],
        [
            alert(NobodyServes.code, 100.0, 200.0),
            alert(NobodyServes.code, 180.0, 220.0),
            alert(Alone.code, 0.0, None),
        ],
        {},
    )
    assert round(landing.write_outage_s, 1) == 120 + 5.5


def test_an_outage_is_over_before_its_alert_is() -> None:
    """An alert is cleared only once its reason has stayed away for a minute."""
    told = {**alert(NobodyServes.code, 100.0, 172.0), "seen_wall_s": 110.0}
    assert FlightSummary(0.0, 1000.0, [], [told], {}).write_outage_s == 10


def test_what_a_proxy_turned_away_counts_and_what_was_before_the_flight_does_not() -> None:
    told = {**alert("FM975", 50.0, 172.0), "seen_wall_s": 110.0, "customers": STOPPED}
    some = {**told, "customers": "Some of your customers wait."}
    assert FlightSummary(100.0, 1000.0, [], [told, some], {}).write_outage_s == 10


def got(what: str, began_s: float, ended_s: float) -> dict[str, Any]:
    return {"got": what, "began_wall_s": began_s, "ended_wall_s": ended_s}


def test_the_times_come_from_what_the_stewards_saw_and_a_gap_is_unknown() -> None:
    """The alert spans two outages, and the time between them does not count."""
    seen = [
        got("served", -50.0, 100.0),
        got("probably stopped", 100.0, 130.0),
        got("served", 130.0, 200.0),
        got("hurt", 200.0, 202.0),
        got("unknown", 202.0, 210.0),
        got("unmeasured", 210.0, 300.0),
        got("served", 400.0, 996.0),
    ]
    told = [alert(NobodyServes.code, 100.0, 260.0)]
    found = FlightSummary(0.0, 1000.0, [], told, {}, stretches=seen)
    assert (found.write_outage_s, found.degraded_s, found.unmeasured_s, found.unknown_s) == (
        30,
        2,
        90,
        108,
    )


def test_nothing_happened_and_nothing_was_lost() -> None:
    assert FlightSummary(0.0, 1.0, [], [], {}).write_outage_s == 0


def test_the_reason_of_a_failover_says_how_long_the_primary_was_silent() -> None:
    (claim,) = (each for each in decide(lost(server=DETACHED)).actions if type(each) is SwapState)
    assert round(estimate_failover_outage_s(claim.state.term_cause), 1) == 1.9
    assert estimate_failover_outage_s(TermCause(2, TermKind.HANDOVER)) == 0.3


async def test_a_flight_that_is_extended_began_when_it_began() -> None:
    """Otherwise the report would omit everything before the extension."""
    store = MemoryStore(MemoryCluster())
    first = await start_flight(store, "shop", FlyBody(until_wall_s=900.0), "operator", 100.0)
    longer = await start_flight(store, "shop", FlyBody(until_wall_s=1900.0), "operator", 500.0)
    assert (first.began_wall_s, longer.began_wall_s, longer.until_wall_s) == (100.0, 100.0, 1900.0)
    await end_flight(store, "shop", 1000.0)
    again = await start_flight(store, "shop", FlyBody(until_wall_s=2900.0), "operator", 2000.0)
    assert again.began_wall_s == 2000.0


def test_land_prints_the_times_as_json(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    summary = FlightSummary(0.0, 1000.0, [], [alert(NobodyServes.code, 100.0, 200.0)], {})
    monkeypatch.setattr(flight, "load_cluster_dir", Mock())
    monkeypatch.setattr("flightmode.operations.preflight_fly_land.end_flight", AsyncMock(return_value=summary))
    flight.land(json=True)
    told = json.loads(capsys.readouterr().out)
    assert [told[key] for key in ("stopped_s", "hurt_s", "unmeasured_s", "unknown_s")] == [100, 0, 0, 900]
