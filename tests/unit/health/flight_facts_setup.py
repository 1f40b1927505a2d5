"""The setup that `test_flight_facts.py` shares with other tests."""

from typing import Any

from flightmode.model.monitoring.status import Status, StatusNode

NOW = 1.0e9
STATUS = Status(
    node="ams",
    headline="all is well",
    findings=(),
    customers="served",
    writes="ams",
    nodes=tuple(
        StatusNode(name, kind, certificate_ends_wall_s=NOW + 9e7)
        for name, kind in (("ams", "database"), ("fra", "database"), ("wit", "witness"))
    ),
)
HISTORY: list[dict[str, Any]] = [
    {"term": 1, "leader": "ams", "previous": None, "reason": "bootstrap", "wall_s": NOW - 9e5}
]
ALERTS: dict[str, Any] = {"heard": True, "alerts": [], "people": [], "flight": None}


def changed(hours_ago: float, reason: str) -> dict[str, Any]:
    wall_s = NOW - hours_ago * 3600
    return {"term": 2, "leader": "fra", "previous": "ams", "reason": reason, "wall_s": wall_s}
