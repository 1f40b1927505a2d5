"""What the record needs of the other nodes: their clocks, and whether they record."""

import asyncio
from collections.abc import Sequence
from typing import Final

from flightmode.model.record import EVERY_S, Latest, Offset, Sample
from flightmode.parts.history.steward.nodes import Nodes
from flightmode.steward.loop import Clocks

_ASK_S: Final = 60.0
_OFFSET_S: Final = 3600.0
_DRIFT_S: Final = 0.05


class Peers:
    """Asks the leader for each sample, and the others once a minute."""

    def __init__(self, names: Sequence[str], nodes: Nodes, clocks: Clocks) -> None:
        self.names, self._nodes, self._clocks = names, nodes, clocks
        self.problems: dict[str, str] = {}
        """Why a node does not record."""
        self._asked_s: dict[str, float] = {}
        self._written: dict[str, Offset] = {}

    def forget(self) -> None:
        """Measure all clocks again, because this node's has jumped."""
        self._asked_s, self._written = {}, {}

    async def ask(self, leader: str) -> tuple[Sample | None, list[Offset]]:
        """Return what the leader has just measured, and the offsets that are worth a row."""
        now_s, offsets = self._clocks.now_s(), list[Offset]()
        due = [
            name
            for name in self.names
            if name == leader
            or name in self.problems
            or now_s - self._asked_s.get(name, -_ASK_S) >= _ASK_S
        ]
        answers = await asyncio.gather(*(self._ask(name, offsets) for name in due))
        latest = dict(zip(due, answers, strict=True)).get(leader)
        if latest is None or latest.sample is None or latest.sample.leader != leader:
            return None, offsets
        return (
            latest.sample if latest.wall_s - latest.sample.wall_s < 2 * EVERY_S else None,
            offsets,
        )

    async def _ask(self, name: str, offsets: list[Offset]) -> Latest | None:
        self._asked_s[name] = began_s = self._clocks.now_s()
        latest = await self._nodes.latest(name)
        self.problems.pop(name, None)
        if latest is None:
            return None
        if latest.problem:
            self.problems[name] = latest.problem
        error_s, wall_s = (self._clocks.now_s() - began_s) / 2, self._clocks.wall_s()
        now = Offset(wall_s, name, round(latest.wall_s - wall_s + error_s, 4), round(error_s, 4))
        if _is_news(now, self._written.get(name)):
            self._written[name] = now
            offsets.append(now)
        return latest


def _is_news(now: Offset, before: Offset | None) -> bool:
    return (
        before is None
        or now.wall_s - before.wall_s >= _OFFSET_S - 2 * _ASK_S
        or abs(now.ahead_s - before.ahead_s) > _DRIFT_S + now.error_s + before.error_s
        or 2 * now.error_s + _DRIFT_S < before.error_s
    )
