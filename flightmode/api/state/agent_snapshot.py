"""The API process's copy of the agent's state: the last snapshot that the agent sent."""

import asyncio
import pickle
import struct
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from flightmode.api.state.agent_state_interface import DecisionSummary, append_decision
from flightmode.model.decision import Decision
from flightmode.model.view import View

TALES: Final = 200
"""How many notable decisions are kept for GET /why."""

_LENGTH: Final = struct.Struct("!I")


@dataclass(frozen=True, slots=True)
class AgentSnapshot:
    """What the agent saw and decided last."""

    view: View
    decision: Decision
    dropped: int
    """Records of its journal that could not be written."""
    tales: tuple[DecisionSummary, ...]
    """The notable decisions since the previous snapshot."""


def encode_frame(value: object) -> bytes:
    """Encode a message between the agent and its API process.

    Pickle is safe here: they are parent and child, of the same version and the same user.
    """
    data = pickle.dumps(value, pickle.HIGHEST_PROTOCOL)
    return _LENGTH.pack(len(data)) + data


async def read_frame(reader: asyncio.StreamReader) -> Any:
    """Read the next message.  Raises EOFError if the other process has ended."""
    try:
        (length,) = _LENGTH.unpack(await reader.readexactly(_LENGTH.size))
        return pickle.loads(await reader.readexactly(length))
    except (asyncio.IncompleteReadError, ConnectionError) as ended:
        raise EOFError("the other process has ended") from ended


class AgentStateMirror:
    """An `AgentStateReader` that answers from the last snapshot, without contacting the agent."""

    def __init__(self) -> None:
        self.view: View | None = None
        self.decision: Decision | None = None
        self.dropped = 0
        self._decisions: deque[DecisionSummary] = deque(maxlen=TALES)

    def apply_snapshot(self, snapshot: AgentSnapshot) -> None:
        """Apply a new snapshot."""
        self.view, self.decision = snapshot.view, snapshot.decision
        self.dropped = snapshot.dropped
        for summary in snapshot.tales:
            append_decision(self._decisions, summary)

    def now_s(self) -> float:
        return time.clock_gettime(time.CLOCK_BOOTTIME)

    def wall_s(self) -> float:
        return time.time()

    def recent_decisions(self, count: int) -> Sequence[DecisionSummary]:
        return list(self._decisions)[-count:] if count > 0 else []
