"""Fake ntfy, Telegram and Pushover servers on loopback.  They can also fail on demand."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from aiohttp import web
from aiohttp.test_utils import TestServer

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


@dataclass
class Provider:
    """Records the delivered messages, and decides how the next requests are answered."""

    messages: list[dict[str, Any]] = field(default_factory=list)
    refusals: list[web.Response] = field(default_factory=list)
    """Responses for the next requests.  Each replaces the normal handler once."""
    lost_answers: int = 0
    """The number of next messages after whose delivery the sender's connection breaks."""
    requests: list[str] = field(default_factory=list)
    slow: asyncio.Event | None = None
    """Requests wait until this event is set."""

    @asynccontextmanager
    async def serve(self, host: str = "127.0.0.1") -> AsyncIterator[str]:
        """Run the server, and yield its base URL."""
        app = web.Application(middlewares=[self._bad_days()])
        self.routes(app.router)
        async with TestServer(app, host=host) as server:
            yield str(server.make_url("")).rstrip("/")

    def routes(self, router: web.UrlDispatcher) -> None:
        raise NotImplementedError

    def press(self, question: str) -> None:
        """Press the button of an alarm, as a person would on the phone."""
        raise NotImplementedError

    def delivered(self, message: dict[str, Any], request: web.Request) -> None:
        self.messages.append(message)
        if self.lost_answers > 0:
            self.lost_answers -= 1
            assert request.transport is not None
            request.transport.abort()
            raise asyncio.CancelledError

    def _bad_days(self) -> Any:
        @web.middleware
        async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
            self.requests.append(f"{request.method} {request.path_qs}")
            if self.slow is not None:
                await self.slow.wait()
            return self.refusals.pop(0) if self.refusals else await handler(request)

        return middleware


@dataclass
class NtfyServer(Provider):
    answers: list[str] = field(default_factory=list)
    tokens: dict[str, int | None] = field(default_factory=dict)
    """The account's tokens, and when each of them expires."""

    def routes(self, router: web.UrlDispatcher) -> None:
        router.add_post("/", self._publish)
        router.add_get("/v1/account", self._account)
        router.add_get("/{topic}/json", self._poll)
        router.add_post("/{topic}", self._try_button)

    async def _try_button(self, request: web.Request) -> web.Response:
        return web.json_response({"id": "x2", "event": "message"})

    async def _account(self, request: web.Request) -> web.Response:
        """List the account's tokens.  One that never expires has no `expires`."""
        shown = request.headers.get("Authorization", "").removeprefix("Bearer ")
        if shown not in self.tokens:
            return web.json_response({"code": 40101, "error": "unauthorized"}, status=401)
        known = [
            {"token": token, **({} if ends_s is None else {"expires": ends_s})} for token, ends_s in self.tokens.items()
        ]
        return web.json_response({"username": "jo", "role": "user", "tokens": known})

    async def _publish(self, request: web.Request) -> web.Response:
        message = await request.json()
        self.delivered(message, request)
        return web.json_response({"id": "x1", "event": "message", **message})

    async def _poll(self, request: web.Request) -> web.StreamResponse:
        """Stream the answers line by line, as ntfy does."""
        assert request.query["poll"] == "1"
        events = [
            {"event": "message", "topic": topic, "message": said}
            for topic in request.match_info["topic"].split(",")
            for said in self.answers
        ]
        reply = web.StreamResponse()
        await reply.prepare(request)
        for event in [*events, {"event": "keepalive"}] if events else ():
            await reply.write(json.dumps(event).encode() + b"\n")
            await asyncio.sleep(0.001)
        return reply

    def press(self, question: str) -> None:
        self.answers.append(question)


@dataclass
class TelegramServer(Provider):
    """One bot.  `getUpdates` follows the rules of tdlib/telegram-bot-api's Client.cpp."""

    updates: list[dict[str, Any]] = field(default_factory=list)
    thanked: list[str] = field(default_factory=list)
    chat: int = 77
    webhook: str = ""
    allowed_updates: list[str] | None = None
    _last_id: int = 2_000_000
    _last_offset: int | None = None

    def routes(self, router: web.UrlDispatcher) -> None:
        router.add_post("/bot{token}/{method}", self._call)

    async def _call(self, request: web.Request) -> web.Response:
        body = await request.json()
        result: Any = True
        match request.match_info["method"]:
            case "sendMessage":
                self.delivered(body, request)
                chat = self.chat if body["chat_id"].startswith("@") else int(body["chat_id"])
                result = {"message_id": len(self.messages), "chat": {"id": chat}}
            case "answerCallbackQuery":
                self.thanked.append(body["callback_query_id"])
            case "getChat":
                result = {"id": self.chat}
            case "getWebhookInfo":
                result = {"url": self.webhook}
                result |= {"allowed_updates": self.allowed_updates} if self.allowed_updates else {}
            case _ if self.webhook:
                return web.json_response({"ok": False, "error_code": 409}, status=409)
            case _:
                result = self._get_updates(body)
        return web.json_response({"ok": True, "result": result})

    def _get_updates(self, body: dict[str, Any]) -> list[dict[str, Any]]:
        """The offset confirms all earlier updates.  A quickly repeated one gets only one update."""
        self.allowed_updates = body.get("allowed_updates", self.allowed_updates)
        offset = body.get("offset", 0)
        limit, self._last_offset = 1 if offset == self._last_offset else 100, offset
        self.updates = [each for each in self.updates if each["update_id"] >= offset]
        return self.updates[:limit]

    def press(self, question: str, chat: int | None = None) -> None:
        self._last_id += 1
        query = {
            "id": f"q{self._last_id}",
            "data": question,
            "message": {"chat": {"id": self.chat if chat is None else chat}},
        }
        self.updates.append({"update_id": self._last_id, "callback_query": query})

    def chatter(self, count: int) -> None:
        """Write ordinary messages to the bot."""
        for _ in range(count):
            self._last_id += 1
            self.updates.append({"update_id": self._last_id, "message": {"text": "hello"}})


@dataclass
class PushoverServer(Provider):
    receipts: dict[str, bool] = field(default_factory=dict)
    cancelled: set[str] = field(default_factory=set)

    @property
    def ringing(self) -> set[str]:
        return {each for each, answered in self.receipts.items() if not answered} - self.cancelled

    def routes(self, router: web.UrlDispatcher) -> None:
        router.add_post("/1/messages.json", self._publish)
        router.add_post("/1/users/validate.json", self._validate)
        router.add_get("/1/receipts/{receipt}", self._receipt)
        router.add_post("/1/receipts/{receipt}/cancel.json", self._cancel)

    async def _publish(self, request: web.Request) -> web.Response:
        message = dict(await request.post())
        answer: dict[str, Any] = {"status": 1, "request": "r"}
        if message["priority"] == "2":
            assert int(str(message["retry"])) >= 30
            assert int(str(message["expire"])) <= 10800
            answer["receipt"] = f"rcpt{len(self.receipts)}"
            self.receipts[answer["receipt"]] = False
        self.delivered(message, request)
        return web.json_response(answer)

    async def _validate(self, request: web.Request) -> web.Response:
        return web.json_response({"status": 1, "request": "r"})

    async def _receipt(self, request: web.Request) -> web.Response:
        receipt = request.match_info["receipt"].removesuffix(".json")
        if receipt not in self.receipts:
            return web.json_response({"status": 0, "errors": ["receipt not found"]}, status=404)
        return web.json_response({"status": 1, "acknowledged": int(self.receipts[receipt])})

    async def _cancel(self, request: web.Request) -> web.Response:
        receipt = request.match_info["receipt"]
        if receipt not in self.receipts or "token" not in await request.post():
            return web.json_response({"status": 0, "errors": ["receipt not found"]}, status=404)
        self.cancelled.add(receipt)
        return web.json_response({"status": 1, "request": "r"})

    def press(self, question: str) -> None:
        """Acknowledge the last emergency message, because Pushover doesn't know our IDs."""
        self.receipts[next(reversed(self.receipts))] = True
