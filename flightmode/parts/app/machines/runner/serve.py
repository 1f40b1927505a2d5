"""The runner: takes calls from every database node, and runs their steps."""

import asyncio
import json
import secrets
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from io import BytesIO
from typing import Any, Final

import structlog

from flightmode.config import Config
from flightmode.config.derived.derived_values import api_url, list_database_nodes
from flightmode.node_client import NodeApiClient
from flightmode.parts.app.machines.runner.messages import SILENT_S, Call, Outcome, Reply, encode_text
from flightmode.parts.app.machines.runner.paths import (
    CALL_ID_LENGTH,
    OUTPUT_CHUNK_BYTES,
    POLL_PATH,
    REPLY_PATH,
    REQUEST_S,
)
from flightmode.parts.app.machines.runner.verified_client import build_verified_client
from flightmode.process.background_tasks import start_lasting_task, start_reported_task
from flightmode.remote.port import RemoteCommandResult

_log = structlog.get_logger("release.runner")

IDLE_S: Final = SILENT_S + 15.0
"""Without a call for this long, a step is forgotten and the runner exits.  Its conductor has given up by then."""
_WAIT_S: Final = 3.0
"""The longest wait of a call for its step's end.  Each reply is a sign of life."""
_RETRY_S: Final = 0.5

ExecuteStep = Callable[[Mapping[str, Any], bytes | None], Awaitable[RemoteCommandResult]]


@dataclass(slots=True)
class _Step:
    opening: Call
    asked_s: float
    step_json: BytesIO = field(default_factory=BytesIO)
    stdin: BytesIO = field(default_factory=BytesIO)
    received_bytes: int = 0
    task: asyncio.Task[None] | None = None
    outcome: Outcome | None = None
    output: bytes = b""

    @property
    def has_input(self) -> bool:
        return self.received_bytes == self.opening.step_bytes + (self.opening.stdin_bytes or 0)

    @property
    def is_running(self) -> bool:
        return self.task is not None and not self.task.done()

    def add_input(self, offset: int, chunk: bytes) -> None:
        """Add the next chunk, and ignore a repeated one.  No chunk spans the step and its stdin."""
        if chunk and offset == self.received_bytes:
            (self.step_json if offset < self.opening.step_bytes else self.stdin).write(chunk)
            self.received_bytes += len(chunk)


class StepTable:
    """The steps that this runner knows."""

    def __init__(self, execute: ExecuteStep, idle_s: float) -> None:
        self._execute = execute
        self._idle_s = idle_s
        self._steps: dict[str, _Step] = {}
        self._called_s = time.monotonic()

    async def answer(self, call: Call, chunk: bytes) -> bytes:
        """Carry out a call, and return the encoded reply."""
        self._called_s = time.monotonic()
        if call.verb == "open":
            step_id = secrets.token_hex(16)
            self._steps[step_id] = _Step(call, self._called_s)
            return Reply(step_id=step_id).encode()
        step = self._steps.get(call.step_id)
        if step is None:
            return Reply().encode()
        if call.verb == "forget":
            del self._steps[call.step_id]
            return Reply().encode()
        step.asked_s = self._called_s
        step.add_input(call.input_offset, chunk)
        if step.has_input:
            await self._start_and_wait(step)
        output = step.output[call.output_offset : call.output_offset + OUTPUT_CHUNK_BYTES]
        return Reply(step_id=call.step_id, outcome=step.outcome).encode(output)

    async def wait_until_idle(self) -> None:
        """Forget the steps for which nobody asks.  Return when there are none, and no calls."""
        while self._steps or time.monotonic() - self._called_s < self._idle_s:
            await asyncio.sleep(min(1.0, self._idle_s))
            since_s = time.monotonic() - self._idle_s
            self._steps = {key: step for key, step in self._steps.items() if step.is_running or step.asked_s > since_s}

    async def _start_and_wait(self, step: _Step) -> None:
        """Start the step, unless a step of another conductor still runs, such as a dead conductor's migration.

        Only a call starts a step, so it does not start long after its own conductor has died.
        """
        awaited = [step] if step.task else self._list_running_of_others(step.opening.conductor)
        if not awaited:
            step.task = start_reported_task(self._run(step))
            awaited = [step]
        await asyncio.wait([other.task for other in awaited if other.task], timeout=_WAIT_S)

    def _list_running_of_others(self, conductor: str) -> list[_Step]:
        return [step for step in self._steps.values() if step.is_running and step.opening.conductor != conductor]

    async def _run(self, step: _Step) -> None:
        stdin = None if step.opening.stdin_bytes is None else step.stdin.getvalue()
        step.stdin.close()
        try:
            result = await self._execute(json.loads(step.step_json.getvalue()), stdin)
        except Exception:
            _log.exception("internal error in a step")
            result = RemoteCommandResult(1, "", "the runner had an internal error: see its log")
        out = encode_text(result.out)
        err = encode_text(result.err)
        step.output = out + err
        step.outcome = Outcome(status=result.status, out_bytes=len(out), err_bytes=len(err))


class _NodePoller:
    """Takes one node's calls, and replies to each in a task of its own."""

    def __init__(self, client: NodeApiClient, node_url: str, steps: StepTable) -> None:
        self._client = client
        self._node_url = node_url
        self._steps = steps
        self._replies: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        last_problem = ""
        try:
            while True:
                answer = await self._client.get(self._node_url + POLL_PATH, REQUEST_S)
                if answer.problem:
                    if answer.problem != last_problem:
                        _log.warning("can't take calls from a node", url=self._node_url, why=answer.problem)
                    await asyncio.sleep(_RETRY_S)
                elif answer.body:
                    task = start_reported_task(self._reply(answer.body))
                    self._replies.add(task)
                    task.add_done_callback(self._replies.discard)
                last_problem = answer.problem
        finally:
            for task in self._replies:
                task.cancel()

    async def _reply(self, body: bytes) -> None:
        """Reply once.  If that is lost, the conductor calls again."""
        url = self._node_url + REPLY_PATH.format(call=body[:CALL_ID_LENGTH].decode())
        reply = await self._steps.answer(*Call.decode(body[CALL_ID_LENGTH:]))
        await self._client.post(url, reply, REQUEST_S)


async def serve_steps(config: Config, machine: str, execute: ExecuteStep, idle_s: float = IDLE_S) -> None:
    """Serve until idle.  Raises FileMissing, FileUnsafe, CertificateInvalid."""
    steps = StepTable(execute, idle_s)
    async with build_verified_client(config, machine) as client:
        urls = [api_url(config, node) for node in list_database_nodes(config)]
        pollers = [start_lasting_task(_NodePoller(client, url, steps).run) for url in urls]
        try:
            await steps.wait_until_idle()
        finally:
            for poller in pollers:
                poller.cancel()
            await asyncio.wait(pollers)
