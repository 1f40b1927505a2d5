"""The API process's copy of the agent's state: the last snapshot that the agent sent."""

import asyncio
import io
import pickle
import struct
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, fields, is_dataclass
from functools import cache
from typing import Any, Final

from flightmode.api.state.agent_state_interface import DecisionSummary, append_decision
from flightmode.config import Config
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import View

TALES: Final = 200
"""How many notable decisions are kept for GET /why."""

_LENGTH: Final = struct.Struct("!I")


@dataclass(frozen=True, slots=True)
class ApiSetup:
    """The first message to the API process."""

    config: Config
    node: str
    beat_s: float = 5.0
    """How often the API process sends a sign of life."""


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
    data = io.BytesIO()
    _ValuePickler(data, pickle.HIGHEST_PROTOCOL).dump(value)
    return _LENGTH.pack(data.tell()) + data.getvalue()


class _ValuePickler(pickle.Pickler):
    """Writes a value of the model as a call of its class.

    Python's own way lists the fields of the class again for each object, in both processes.
    """

    def reducer_override(self, value: Any) -> Any:
        kind: type = type(value)
        names = _list_constructor_fields(kind)
        return NotImplemented if names is None else (kind, tuple([getattr(value, name) for name in names]))


@cache
def _list_constructor_fields(kind: type) -> tuple[str, ...] | None:
    """Return the fields of a dataclass with slots, if its constructor only stores them all, in order."""
    if not is_dataclass(kind) or "__slots__" not in vars(kind) or hasattr(kind, "__post_init__"):
        return None
    own = fields(kind)
    return tuple(each.name for each in own) if all(each.init and not each.kw_only for each in own) else None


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
