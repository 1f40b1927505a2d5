"""The clients of `overload.py`.  They record each request, and close its connection to give it up."""

import asyncio
import itertools
import json
import math
import time
from collections.abc import AsyncIterator, Coroutine, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import asdict, dataclass, field, replace
from random import Random
from typing import Final

from bench.web.overload_https import HttpsClient
from bench.web.overload_traffic import Chatters, Clients, Page, Repeaters, Visitors, Work
from flightmode.polling import Poll

SERVED: Final = "200"
OPEN: Final = "open"
_USUAL_NETWORK: Final = "127.99.1"
_ADDED_NETWORK: Final = "127.99.2"
_RAMP_S: Final = 1.0
"""Repeaters and chatters begin one after another, within this time."""
_PAUSE_S: Final = 0.5
"""A repeater waits this long after a refusal.  It ignores Retry-After."""
_LONG_PATIENCE_S: Final = 120.0
_MESSAGE_EVERY_S: Final = 5.0
_SOCKETIO: Final = "/socket.io/?EIO=4&transport=polling"


@dataclass(slots=True)
class Request:
    """A request, or a Socket.IO message and its echo."""

    began_s: float
    work: Work
    is_added: bool
    is_retry: bool = False
    took_s: float = math.inf
    outcome: str = OPEN
    """The HTTP status, or what has happened instead."""

    def finish(self, outcome: str) -> None:
        self.took_s = time.monotonic() - self.began_s
        self.outcome = outcome


@dataclass(slots=True)
class LoadGenerator:
    """Sends one entry its traffic.  With the same seed, visitors arrive at the same times and ask for the same."""

    https: HttpsClient
    seed: str
    _group: asyncio.TaskGroup
    requests: list[Request] = field(default_factory=list)
    stall_ends_wall_s: float = 0.0
    _tasks: list[asyncio.Task[None]] = field(default_factory=list)

    def start(self, clients: Clients, *, is_added: bool) -> None:
        match clients:
            case Visitors():
                self._spawn(self._arrive(clients, is_added))
            case Repeaters():
                for number in range(clients.clients):
                    self._spawn(self._repeat(clients, number))
            case Chatters():
                for number in range(clients.clients):
                    self._spawn(self._chat(clients, number))

    async def wait_for(self, requests: Sequence[Request]) -> None:
        """Wait until these requests have ended.  Their clients' patience limits that."""
        async for _ in Poll(_LONG_PATIENCE_S, 0.2):
            if all(request.outcome != OPEN for request in requests):
                return

    def stop(self) -> None:
        for task in self._tasks:
            task.cancel()

    def _spawn(self, client: Coroutine[None, None, None]) -> None:
        self._tasks.append(self._group.create_task(client))

    async def _arrive(self, visitors: Visitors, is_added: bool) -> None:
        random = Random(f"{self.seed}/{is_added}")
        weights = [page.weight for page in visitors.pages]
        due_s = time.monotonic()
        while True:
            due_s += random.expovariate(visitors.per_s)
            # Even a sleep of 0 s would let a busy loop slow the arrivals.
            if (ahead_s := due_s - time.monotonic()) > 0:
                await asyncio.sleep(ahead_s)
            [page] = random.choices(visitors.pages, weights)
            source = _build_address(random.randrange(visitors.addresses), is_added)
            self._spawn(self._visit(visitors, source, page, Random(random.random()), is_added))

    async def _visit(self, visitors: Visitors, source: str, page: Page, random: Random, is_added: bool) -> None:
        path = page.draw_path(random)
        work = page.draw_work(random)
        for attempt in range(visitors.attempts):
            request = self._record(work, is_added=is_added, is_retry=attempt > 0)
            await self._ask(source, page.method, path, request, visitors.patience_s)
            if request.outcome == SERVED:
                return
            await asyncio.sleep(visitors.patience_s - request.took_s)

    async def _repeat(self, repeaters: Repeaters, number: int) -> None:
        random = Random(f"{self.seed}/{number}")
        page = repeaters.page
        await asyncio.sleep(_RAMP_S * number / repeaters.clients)
        source = _build_address(number % repeaters.addresses, is_added=True)
        while True:
            request = self._record(page.draw_work(random), is_added=True)
            await self._ask(source, page.method, page.draw_path(random), request, _LONG_PATIENCE_S)
            if request.outcome != SERVED:
                await asyncio.sleep(_PAUSE_S)

    async def _chat(self, chatters: Chatters, number: int) -> None:
        """A visitor who is thrown out does not come back, so all later messages are lost."""
        random = Random(f"{self.seed}/{number}")
        await asyncio.sleep(_RAMP_S * number / chatters.clients)
        chat = _Chat(self.https, _build_address(number, is_added=True))
        self._spawn(chat.poll(self._record(Work(), is_added=True)))
        while True:
            await asyncio.sleep(random.expovariate(1 / _MESSAGE_EVERY_S))
            self._spawn(chat.send(self._record(Work(), is_added=True)))

    def _record(self, work: Work, *, is_added: bool, is_retry: bool = False) -> Request:
        work = replace(work, stall_ends_wall_s=self.stall_ends_wall_s)
        self.requests.append(Request(time.monotonic(), work, is_added, is_retry))
        return self.requests[-1]

    async def _ask(self, source: str, method: str, path: str, request: Request, patience_s: float) -> None:
        header = f"X-Work: {json.dumps(asdict(request.work))}"
        try:
            async with asyncio.timeout(patience_s):
                response = await self.https.ask(source, method, path, header, "item=1" if method == "POST" else "")
            request.finish(response.status)
        except TimeoutError:
            request.finish("left")
        except OSError as error:
            request.finish(type(error).__name__)


def _build_address(host: int, is_added: bool) -> str:
    return f"{_ADDED_NETWORK if is_added else _USUAL_NETWORK}.{host + 1}"


class _Chat:
    """One session of Socket.IO over Engine.IO's polling.  As in a browser, any failed request ends it."""

    def __init__(self, https: HttpsClient, source: str) -> None:
        self._https = https
        self._source = source
        self._path = _SOCKETIO
        self._numbers = itertools.count()
        self._unechoed: dict[int, Request] = {}
        self._has_joined = asyncio.Event()
        self._one_post = asyncio.Lock()
        self._is_thrown_out = False

    async def poll(self, joining: Request) -> None:
        with self._end_at_failure():
            self._path += f"&sid={json.loads((await self._exchange('GET'))[1:])['sid']}"
            await self._post("40")
            while not self._is_thrown_out:
                for packet in (await self._exchange("GET")).split("\x1e"):
                    if packet == "2":
                        await self._post("3")
                    elif packet.startswith("40"):
                        joining.finish(SERVED)
                        self._has_joined.set()
                    elif packet.startswith("42") and not self._is_thrown_out:
                        self._unechoed.pop(json.loads(packet[2:])[1]).finish(SERVED)

    async def send(self, message: Request) -> None:
        number = next(self._numbers)
        self._unechoed[number] = message
        await self._has_joined.wait()
        if self._is_thrown_out:
            self._throw_out()
            return
        with self._end_at_failure():
            await self._post(f'42["echo",{number}]')

    async def _post(self, packet: str) -> None:
        async with self._one_post:
            await self._exchange("POST", packet)

    async def _exchange(self, method: str, body: str = "") -> str:
        response = await self._https.ask(self._source, method, self._path, "Content-Type: text/plain", body)
        if response.status != SERVED:
            raise ConnectionError(f"status {response.status}")
        return response.body.decode()

    @contextmanager
    def _end_at_failure(self) -> Iterator[None]:
        try:
            yield
        except OSError:
            self._throw_out()

    def _throw_out(self) -> None:
        self._is_thrown_out = True
        self._has_joined.set()
        while self._unechoed:
            self._unechoed.popitem()[1].finish("thrown out")


@asynccontextmanager
async def generate_load(https: HttpsClient, seed: str) -> AsyncIterator[LoadGenerator]:
    """All clients hang up at the end of the block.  Their last requests stay OPEN."""
    async with asyncio.TaskGroup() as tasks:
        load = LoadGenerator(https, seed, tasks)
        yield load
        load.stop()
