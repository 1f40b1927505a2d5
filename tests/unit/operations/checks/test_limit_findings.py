"""`flightmode status` is not green about limits that nobody has ever measured."""

from dataclasses import dataclass
from typing import cast

import pytest

from flightmode.errors import NodeUnreachable
from flightmode.health.finding import Finding
from flightmode.model.monitoring.resource_limits import LimitsReport
from flightmode.operations.checks.shortage_findings import fetch_limit_findings
from flightmode.operations.clients.api import ClusterClient, NodeResponse
from flightmode.store import codec
from tests.unit.statuses import status_of

NOW_S, LONG_S = 1e6, 301.0


@dataclass
class Nodes:
    """The witness answers /status, and ams leads."""

    reported: tuple[str, ...]
    of_ams: dict[str, float] | int | None
    """What ams adds to its answer, or its HTTP status.  None: it doesn't answer."""
    nodes: tuple[str, ...] = ("ams", "fra", "wit")

    async def get(self, node: str, _: str) -> NodeResponse:
        own = self.of_ams if node == "ams" else {"running_s": LONG_S}
        if own is None:
            raise NodeUnreachable("no answer")
        if isinstance(own, int):
            return NodeResponse(node, own, None)
        reports = [codec.to_data(LimitsReport(each, NOW_S)) for each in self.reported]
        return NodeResponse(node, 200, {"wall_s": NOW_S, "reports": reports, **own})


async def found(nodes: Nodes, term_s: float = LONG_S) -> list[Finding]:
    status = {
        "node": "wit",
        "wall_s": NOW_S,
        "store_reachable": True,
        "state": {"leader": "ams", "since_wall_s": NOW_S - term_s},
        "nodes": [{"name": name, "heard": name != "fra"} for name in ("ams", "fra", "wit")],
    }
    return await fetch_limit_findings(cast("ClusterClient", nodes), status_of(status))


async def test_each_missing_report_of_a_long_running_cluster_is_unknown() -> None:
    findings = await found(Nodes(("ams",), {"running_s": LONG_S}))
    assert [(each.code, each.node) for each in findings] == [
        ("FM988", None),
        ("FM988", "wit"),
    ]
    assert await found(Nodes(("", "ams", "wit"), {"running_s": LONG_S})) == []


async def test_a_new_cluster_has_time_for_its_first_reports() -> None:
    assert await found(Nodes((), {"running_s": LONG_S}), term_s=299) == []


@pytest.mark.parametrize("of_ams", [{"running_s": 299.0}, {}, 404, None])
async def test_a_node_that_is_being_upgraded_owes_no_report(
    of_ams: dict[str, float] | int | None,
) -> None:
    assert await found(Nodes(("wit",), of_ams)) == []
