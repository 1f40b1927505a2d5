"""The conductor's links to the runners, through its own node's API."""

import asyncio
import json
import secrets
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

from flightmode.config import Config
from flightmode.config.derived.derived_values import api_url
from flightmode.errors import HostUnreachable
from flightmode.node_client import NodeApiClient
from flightmode.parts.app.machines.runner.messages import MOST_OUTPUT_BYTES, SILENT_S, Call, Outcome, Reply
from flightmode.parts.app.machines.runner.paths import CALL_PATH, INPUT_CHUNK_BYTES, OUTPUT_CHUNK_BYTES, REQUEST_S
from flightmode.parts.app.machines.runner.verified_client import build_verified_client
from flightmode.process.background_tasks import start_reported_task
from flightmode.remote.port import RemoteCommandResult

CONNECT_S: Final = 15.0
_RETRY_S: Final = 0.2
_BETWEEN_POLLS_S: Final = 0.02
"""A runner normally delays its reply while a step runs.  This pause keeps a faulty one from flooding the API."""
_PING_EVERY_S: Final = 10.0
_FORGET_S: Final = 2.0
_HINT: Final = "journalctl -u flightmode-release-runner -u flightmode-proxy"


class RunnerLink:
    """The link to one machine's runner."""

    def __init__(self, client: NodeApiClient, node_url: str, machine: str, conductor: str) -> None:
        self._client = client
        self._url = node_url + CALL_PATH.format(machine=machine)
        self._machine = machine
        self._conductor = conductor
        self._pinging: asyncio.Task[None] | None = None

    async def open(self) -> None:
        """Wait until the runner answers, and keep it from exiting.  Raises HostUnreachable."""
        await self._call(Call(verb="ping"), within_s=CONNECT_S)
        self._pinging = start_reported_task(self._keep_awake())

    async def perform(self, step: Mapping[str, Any], stdin: bytes | None = None) -> RemoteCommandResult:
        """Run a step once, after the running steps of any other conductor have ended.

        Raises HostUnreachable, and then the step may or may not run.  Cancelling this does not stop it either.
        """
        step_json = json.dumps(dict(step)).encode()
        stdin_bytes = None if stdin is None else len(stdin)
        opening = Call(verb="open", conductor=self._conductor, step_bytes=len(step_json), stdin_bytes=stdin_bytes)
        reply, _ = await self._call(opening)
        step_id = reply.step_id

        offset = 0
        for part in (step_json, stdin or b""):
            for start in range(0, len(part), INPUT_CHUNK_BYTES):
                piece = part[start : start + INPUT_CHUNK_BYTES]
                reply, chunk = await self._advance(Call(verb="advance", step_id=step_id, input_offset=offset), piece)
                offset += len(piece)
        while reply.outcome is None:
            await asyncio.sleep(_BETWEEN_POLLS_S)
            reply, chunk = await self._advance(Call(verb="advance", step_id=step_id))
        return await self._fetch_result(step_id, reply.outcome, chunk)

    async def close(self) -> None:
        """Let the runner exit once it is idle.  May be repeated."""
        if self._pinging is not None:
            self._pinging.cancel()
            await asyncio.wait({self._pinging})

    async def _fetch_result(self, step_id: str, outcome: Outcome, first_chunk: bytes) -> RemoteCommandResult:
        size = outcome.out_bytes + outcome.err_bytes
        if size > MOST_OUTPUT_BYTES:
            raise self._build_error(f"a step's output is larger than {MOST_OUTPUT_BYTES // 10**6} MB")
        output = bytearray()
        chunk = first_chunk
        while True:
            if len(chunk) != min(OUTPUT_CHUNK_BYTES, size - len(output)):
                raise self._build_error("a step's output does not have the announced size")
            output += chunk
            if len(output) == size:
                break
            _, chunk = await self._advance(Call(verb="advance", step_id=step_id, output_offset=len(output)))
        if size > OUTPUT_CHUNK_BYTES:
            # This only frees the runner's memory earlier.
            await self._client.post(self._url, Call(verb="forget", step_id=step_id).encode(), _FORGET_S)
        view = memoryview(output)
        try:
            out = str(view[: outcome.out_bytes], errors="surrogatepass")
            err = str(view[outcome.out_bytes :], errors="surrogatepass")
        except UnicodeDecodeError:
            raise self._build_error("a step's output is no text") from None
        return RemoteCommandResult(outcome.status, out, err)

    async def _advance(self, call: Call, chunk: bytes = b"") -> tuple[Reply, bytes]:
        reply, output = await self._call(call, chunk)
        if not reply.step_id:
            raise self._build_error("the runner was restarted during a step")
        return reply, output

    async def _call(self, call: Call, chunk: bytes = b"", within_s: float | None = None) -> tuple[Reply, bytes]:
        """Repeat the call until the runner replies.  Raises HostUnreachable."""
        body = call.encode(chunk)
        problem = "the runner does not answer"
        try:
            async with asyncio.timeout(within_s or SILENT_S):
                while True:
                    answer = await self._client.post(self._url, body, REQUEST_S)
                    if answer.body and not answer.problem:
                        return Reply.decode(answer.body)
                    problem = "the runner does not answer"
                    if answer.problem:
                        problem = f"the node's API does not relay to the runner: {answer.problem}"
                    await asyncio.sleep(_RETRY_S)
        except TimeoutError:
            raise self._build_error(problem) from None
        except ValueError:
            raise self._build_error("the runner's reply is malformed") from None

    async def _keep_awake(self) -> None:
        """Keep the runner alive while other machines have their turn, so that the next step need not start it."""
        while True:
            await asyncio.sleep(_PING_EVERY_S)
            with suppress(HostUnreachable):
                await self._call(Call(verb="ping"))

    def _build_error(self, problem: str) -> HostUnreachable:
        return HostUnreachable(f"{self._machine}: {problem}", hint=_HINT)


class Relay:
    """Opens one conductor's links."""

    def __init__(self, client: NodeApiClient, node_url: str) -> None:
        self._client = client
        self._node_url = node_url
        self._conductor = secrets.token_hex(16)
        self._links: list[RunnerLink] = []

    async def connect(self, machine: str) -> RunnerLink:
        """Wake the machine's runner.  Raises HostUnreachable after `CONNECT_S`."""
        link = RunnerLink(self._client, self._node_url, machine, self._conductor)
        self._links.append(link)
        await link.open()
        return link

    async def close(self) -> None:
        """Close all links."""
        for link in self._links:
            await link.close()


@asynccontextmanager
async def open_relay(config: Config, node: str) -> AsyncIterator[Relay]:
    """Open the relay of the database node that this is.  Raises FileMissing, FileUnsafe, CertificateInvalid."""
    async with build_verified_client(config, node) as client:
        relay = Relay(client, api_url(config, node))
        try:
            yield relay
        finally:
            await relay.close()
