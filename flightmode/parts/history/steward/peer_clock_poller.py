"""What the record needs of the other nodes: their clocks, and whether they record."""

import asyncio
from collections.abc import Sequence
from typing import Final

from flightmode.model.monitoring.history_record import EVERY_S, ClusterSample, RecordedClockOffset, RecorderStatus
from flightmode.parts.history.steward.node_client import RecordNodeClient
from flightmode.steward.loop import StewardClocks

_ASK_S: Final = 60.0
_OFFSET_S: Final = 3600.0
_DRIFT_S: Final = 0.05


class PeerPoller:
    """Asks the leader for each sample, and the others once a minute."""

    def __init__(self, names: Sequence[str], nodes: RecordNodeClient, clocks: StewardClocks) -> None:
        self.names, self._nodes, self._clocks = names, nodes, clocks
        self.problems: dict[str, str] = {}
        """Why a node does not record."""
        self._asked_s: dict[str, float] = {}
        self._written: dict[str, RecordedClockOffset] = {}

    def reset_clock_offsets(self) -> None:
        """Measure all clocks again, because this node's has jumped."""
        self._asked_s, self._written = {}, {}

    async def poll_peers(self, leader: str) -> tuple[ClusterSample | None, list[RecordedClockOffset]]:
        """Return what the leader has just measured, and the offsets that are worth a row."""
        now_s, offsets = self._clocks.now_s(), list[RecordedClockOffset]()
        due = [
            name
            for name in self.names
            if name == leader or name in self.problems or now_s - self._asked_s.get(name, -_ASK_S) >= _ASK_S
        ]
        answers = await asyncio.gather(*(self._poll_peer(name, offsets) for name in due))
        latest = dict(zip(due, answers, strict=True)).get(leader)
        if latest is None or latest.sample is None or latest.sample.leader != leader:
            return None, offsets
        return (latest.sample if latest.wall_s - latest.sample.wall_s < 2 * EVERY_S else None, offsets)

    async def _poll_peer(self, name: str, offsets: list[RecordedClockOffset]) -> RecorderStatus | None:
        self._asked_s[name] = began_s = self._clocks.now_s()
        latest = await self._nodes.fetch_latest_sample(name)
        self.problems.pop(name, None)
        if latest is None:
            return None
        if latest.problem:
            self.problems[name] = latest.problem
        error_s, wall_s = (self._clocks.now_s() - began_s) / 2, self._clocks.wall_s()
        now = RecordedClockOffset(wall_s, name, round(latest.wall_s - wall_s + error_s, 4), round(error_s, 4))
        if _should_record_offset(now, self._written.get(name)):
            self._written[name] = now
            offsets.append(now)
        return latest


def _should_record_offset(now: RecordedClockOffset, before: RecordedClockOffset | None) -> bool:
    return (
        before is None
        or now.wall_s - before.wall_s >= _OFFSET_S - 2 * _ASK_S
        or abs(now.ahead_s - before.ahead_s) > _DRIFT_S + now.error_s + before.error_s
        or 2 * now.error_s + _DRIFT_S < before.error_s
    )
