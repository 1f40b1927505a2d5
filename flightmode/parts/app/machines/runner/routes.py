"""The API's relay: it passes a conductor's call to a runner, and the reply back.  It reads neither."""

import asyncio
import secrets
from collections import defaultdict
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from flightmode.api.endpoint import GET, POST, Route
from flightmode.api.server.auth import CallerKind, caller_of
from flightmode.errors import RequestUnknown, RequestWrong
from flightmode.parts.app.machines.runner import paths

_RUNNERS: Final = frozenset((CallerKind.NODE, CallerKind.RUNNER))
"""A proxy has its machine's name, but is not root there."""
_TOO_LONG: Final = {400: "The request is too long."}

_POST_CALL: Final = POST(
    paths.CALL_PATH,
    "call_runner",
    "Passes a call of a release's conductor to a machine's runner, and waits for the reply.",
    {200: "The reply, or nothing after 10 seconds.", **_TOO_LONG},
    relays=True,
    admits=frozenset((CallerKind.NODE,)),
)
_GET_WANTED: Final = GET(
    paths.WAKE_PATH,
    "runner_wanted",
    "Waits for a new order, or a call for the runner on the caller's machine. Its proxy then starts the runner.",
    {200: "`yes`, or nothing after 10 seconds."},
    live=True,
    admits=frozenset((CallerKind.NODE, CallerKind.PROXY)),
)
_GET_CALL: Final = GET(
    paths.POLL_PATH,
    "take_runner_call",
    "Takes the next call for the caller's machine.",
    {200: "The call, or nothing after 10 seconds."},
    live=True,
    admits=_RUNNERS,
)
_POST_REPLY: Final = POST(
    paths.REPLY_PATH,
    "reply_to_runner_call",
    "Passes a runner's reply to the conductor.",
    {204: "Received.", **_TOO_LONG, 404: "No such call to the caller's machine waits for a reply."},
    relays=True,
    admits=_RUNNERS,
)


@dataclass(slots=True)
class _Mailbox:
    """The calls to one machine whose conductors still wait, by their ids."""

    untaken: dict[str, bytes] = field(default_factory=dict)
    replies: dict[str, asyncio.Future[bytes]] = field(default_factory=dict)
    arrived: asyncio.Event = field(default_factory=asyncio.Event)
    is_call_coming: bool = False

    async def call(self, body: bytes) -> bytes:
        call_id = secrets.token_hex(paths.CALL_ID_LENGTH // 2)
        reply: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self.untaken[call_id] = body
        self.replies[call_id] = reply
        self.arrived.set()
        try:
            return await reply
        finally:
            self.untaken.pop(call_id, None)
            self.replies.pop(call_id, None)

    async def wait_until_wanted(self) -> bytes:
        while not (self.untaken or self.is_call_coming):
            self.arrived.clear()
            await self.arrived.wait()
        self.is_call_coming = False
        return b"yes"

    async def take_call(self) -> bytes:
        while not self.untaken:
            self.arrived.clear()
            await self.arrived.wait()
        call_id = next(iter(self.untaken))
        return call_id.encode() + self.untaken.pop(call_id)


class _HeldResponse(Response):
    """Sends its head at once, and its body when that is known.  The wait ends if the client leaves.

    The request must have been read to its end, so that only a disconnect can follow.
    A stopping server hangs up on a response that has begun.  It would wait for any other.
    """

    def __init__(self, wait_for_body: Callable[[], Coroutine[None, None, bytes]]) -> None:
        super().__init__()
        self._wait_for_body = wait_for_body

    async def __call__(self, _scope: Scope, receive: Receive, send: Send) -> None:
        async def wait_for_disconnect() -> bytes:
            await receive()
            return b""

        headers = [(b"content-type", b"application/octet-stream")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        waits = (asyncio.create_task(self._wait_for_body()), asyncio.create_task(wait_for_disconnect()))
        try:
            ended, _ = await asyncio.wait(waits, timeout=paths.HOLD_S, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in waits:
                task.cancel()
        await send({"type": "http.response.body", "body": b"".join(task.result() for task in ended)})


class RunnerRoutes:
    """The relay of one node."""

    def __init__(self) -> None:
        self._mailboxes: defaultdict[str, _Mailbox] = defaultdict(_Mailbox)

    def list_routes(self) -> list[Route]:
        return [
            (_POST_CALL, self._post_call),
            (_GET_WANTED, self._get_wanted),
            (_GET_CALL, self._get_call),
            (_POST_REPLY, self._post_reply),
        ]

    def wake_runners(self) -> None:
        """Have each machine start its runner now, so that it has loaded when the conductor calls."""
        for mailbox in self._mailboxes.values():
            mailbox.is_call_coming = True
            mailbox.arrived.set()

    async def _post_call(self, request: Request) -> Response:
        body = await _read_body(request, paths.HEADER_BYTES + paths.INPUT_CHUNK_BYTES)
        return _HeldResponse(partial(self._mailboxes[request.path_params["machine"]].call, body))

    async def _get_wanted(self, request: Request) -> Response:
        await _read_body(request, 0)
        return _HeldResponse(self._mailboxes[caller_of(request).name].wait_until_wanted)

    async def _get_call(self, request: Request) -> Response:
        mailbox = self._mailboxes[caller_of(request).name]
        await _read_body(request, 0)
        return _HeldResponse(mailbox.take_call)

    async def _post_reply(self, request: Request) -> Response:
        # Claimed before the body is read, so that a machine can make the API hold one body for each call.
        reply = self._mailboxes[caller_of(request).name].replies.pop(request.path_params["call"], None)
        if reply is None:
            raise RequestUnknown("no such call waits for a reply")
        body = b""
        try:
            body = await _read_body(request, paths.HEADER_BYTES + paths.OUTPUT_CHUNK_BYTES)
        finally:
            if not reply.done():
                reply.set_result(body)
        return Response(status_code=204)


async def _read_body(request: Request, most_bytes: int) -> bytes:
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > most_bytes:
            raise RequestWrong("the request is too long")
    return bytes(body)
