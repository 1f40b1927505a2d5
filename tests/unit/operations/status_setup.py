"""The setup that `test_status.py` shares with other tests."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from flightmode.errors import NodeUnreachable
from flightmode.operations.clients.api import NodeResponse

Body = dict[str, Any]
RECORDED = Path(__file__).parents[2] / "contract" / "status_answers" / "efdf1e11.json"
GREEN = "ams is primary, and the next single failure costs nothing"
"""The headline of the recorded answer, in the words of 0.3.0."""


@dataclass
class Nodes:
    """Answers like a cluster whose agents report no findings."""

    backups: list[Body]
    """The answer of each node that answers."""
    speaks: bool = True
    processes: Body | None = None
    readings: Body | None = None
    nodes: tuple[str, ...] = ("ams", "fra", "wit")

    async def get_from_all(self, _: str) -> tuple[list[NodeResponse], Body]:
        return [NodeResponse("ams", 200, json.loads(RECORDED.read_text()))], {}

    async def get_best(self, _: str) -> NodeResponse:
        if not self.backups:
            raise NodeUnreachable("no node answers")
        return NodeResponse("ams", 200, self.backups[0])

    async def get(self, node: str, path: str) -> NodeResponse:
        answers = {
            "/health": {"speaks": self.speaks},
            "/processes": self.processes or {"installed": None},
            "/passwords": {"unfinished": {}},
            "/limits": {"wall_s": 0.0, "running_s": 0.0, "reports": []},
            "/readings": self.readings or {"nodes": []},
        }
        return NodeResponse(node, 200 if path in answers else 404, answers.get(path))
