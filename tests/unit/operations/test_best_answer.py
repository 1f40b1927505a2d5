"""The commands don't show the answer of a node that knows less."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest

from flightmode.operations.clients.api import ClusterClient, NodeResponse, StatusAnswer
from flightmode.operations.clients.choose_best_status import choose_best_status, fetch_alerts
from tests.unit.statuses import status_of


def status(node: str, **changes: object) -> StatusAnswer:
    state = {"leader": "ams", "term": 4}
    body = {"node": node, "state": state, "store_reachable": True, "age_s": 0.1}
    return StatusAnswer(node, status_of(body | changes), {})


@pytest.mark.parametrize(
    ("leader", "standby", "chosen"),
    [
        ({}, {"customers": "hurt"}, "fra"),
        ({"customers": "unknown"}, {"customers": "stopped"}, "fra"),
        ({}, {"customers": "served"}, "ams"),
        ({"customers": "served"}, {"customers": "stopped"}, "ams"),
        ({}, {"customers": "stopped", "store_reachable": False}, "ams"),
        ({}, {"customers": "stopped", "age_s": 60.0}, "ams"),
    ],
)
def test_a_leader_without_a_verdict_does_not_hide_harm(
    leader: dict[str, Any], standby: dict[str, Any], chosen: str
) -> None:
    assert choose_best_status([status("fra", **standby), status("ams", **leader)]).node == chosen


def book(looked_wall_s: float, *, has_etcd: bool) -> dict[str, Any]:
    return {"flight_known": has_etcd, "stretches": [{"ended_wall_s": looked_wall_s}]}


@pytest.mark.parametrize(
    ("first", "better"),
    [
        (book(1.8e9 + 9, has_etcd=False), book(1.8e9, has_etcd=True)),
        (book(1.8e9, has_etcd=False), book(1.8e9 + 9, has_etcd=False)),
        ({"flight_known": True, "stretches": []}, book(1.8e9, has_etcd=True)),
    ],
    ids=["cut off", "another node sends without etcd", "no steward has looked"],
)
async def test_the_alerts_come_from_the_node_that_knows_most(first: Any, better: Any) -> None:
    async def best(_: str, rank: Callable[[NodeResponse], float]) -> NodeResponse:
        return min((NodeResponse("ams", 200, first), NodeResponse("fra", 200, better)), key=rank)

    assert await fetch_alerts(cast("ClusterClient", SimpleNamespace(get_best=best))) == better
