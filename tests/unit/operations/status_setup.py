"""The setup that `test_status.py` shares with other tests."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from flightmode.errors import NodeUnreachable
from flightmode.operations.clients.api import NodeResponse

Body = dict[str, Any]
RECORDED = Path(__file__).parents[2] / "contract" / "status_answers" / "67b7881a.json"
GREEN = "ams is primary, and the next single failure costs nothing"


@dataclass
class Nodes:
    """Answers like a cluster whose agents report no findings."""

    backups: list[Body]
    """The answer of each node that answers."""
    speaks: bool = True
    processes: Body | None = None
    readings: Body | None = None

    async def get_from_all(self, _: str) -> tuple[list[NodeResponse], Body]:
        healthy = {"green": True, "findings": [], "headline": GREEN, "writes": "ams"}
        return [NodeResponse("ams", 200, json.loads(RECORDED.read_text()) | healthy)], {}

    async def get_best(self, _: str, better: Callable[[NodeResponse], float] = lambda _: 0.0) -> NodeResponse:
        if not self.backups:
            raise NodeUnreachable("no node answers")
        return min((NodeResponse("ams", 200, each) for each in self.backups), key=better)

    async def get(self, node: str, path: str) -> NodeResponse:
        answers = {"/health": {"speaks": self.speaks}, "/processes": self.processes}
        body = self.readings if path == "/readings" else answers.get(path)
        return NodeResponse(node, 404 if body is None else 200, body)
