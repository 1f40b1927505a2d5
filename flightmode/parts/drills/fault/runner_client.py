"""Talks to this machine's fault runner: one line of JSON each way."""

import asyncio
import json
import os
from pathlib import Path
from typing import Any, Final

from flightmode.errors import FaultRefused, FaultUnknown
from flightmode.model.drills.drill_fault import SOCKET_VARIABLE, DrillFaultKind, FaultOrder, Obstacles

_NO_RUNNER: Final = "it has no fault runner; `flightmode provision` installs one"
_PATIENCE_S: Final = 30.0


def local_fault_client() -> FaultRunnerClient:
    """Return the client of the runner that this process's unit names."""
    named = os.environ.get(SOCKET_VARIABLE)
    return FaultRunnerClient(Path(named) if named else None)


class FaultRunnerClient:
    """Implements `port.FaultInjector`."""

    def __init__(self, socket: Path | None) -> None:
        self._socket = socket

    async def find_obstacles(self) -> Obstacles:
        try:
            told = (await self._send_request({"do": "look"}))["obstacles"]
        except (FaultRefused, FaultUnknown) as failure:
            return dict.fromkeys(DrillFaultKind, failure.message)
        return {each: told[each] for each in DrillFaultKind if each in told}

    async def inject_fault(self, order: FaultOrder) -> bool:
        asked = {"do": "make", "fault": order.fault, "id": order.drill_id, "seconds": order.seconds}
        return bool((await self._send_request(asked))["made"])

    async def end_fault(self, drill_id: str) -> None:
        try:
            await self._send_request({"do": "end", "id": drill_id})
        except FaultRefused as failure:
            raise FaultUnknown(failure.message) from None

    async def _send_request(self, asked: dict[str, object]) -> dict[str, Any]:
        if self._socket is None:
            raise FaultRefused(_NO_RUNNER)
        try:
            reader, writer = await asyncio.open_unix_connection(self._socket)
        except OSError as failure:
            text = f"its fault runner does not answer at {self._socket}: {failure.strerror}"
            raise FaultRefused(text) from None
        try:
            async with asyncio.timeout(_PATIENCE_S):
                writer.write(json.dumps(asked).encode() + b"\n")
                answer: dict[str, Any] = json.loads(await reader.readline())
        except OSError, ValueError:
            raise FaultUnknown("its fault runner gave no answer") from None
        finally:
            writer.close()
        if "refused" in answer:
            raise FaultRefused(answer["refused"])
        if "failed" in answer:
            raise FaultUnknown(answer["failed"])
        return answer
