"""A watch that moves to another member when one fails, and reports when it may have missed events.

A frozen member's stream looks exactly like a quiet one.  So the client sends a progress request
every third of `silence_s`, and leaves a member that sends nothing for `silence_s`.  etcd's own
progress messages come only every 10 minutes, which is configurable only from 3.5 on.  A member that
ignores progress requests causes a reconnect every `silence_s`, but no gap.

The watch resumes at the last *event's* revision + 1.  The revision in the header of `created` and
of progress messages may be ahead of events that are still to come.

A member that has lost its leader ends the stream itself (`hasleader`).
"""

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine
from contextlib import aclosing, suppress
from typing import Final, TypeVar

from flightmode.store.endpoints import Endpoints, Floor
from flightmode.store.gateway import Failed, Gateway
from flightmode.store.port import Change
from flightmode.store.wire import Malformed, WatchNews, read_watch, watch_body

T = TypeVar("T")
Yields = AsyncGenerator[T, None]

PAUSES_S: Final = (0.0, 0.05, 0.1, 0.2, 0.4, 1.0)
"""The pause before the next member is tried, by the number of failures in a row."""


class Watch:
    """One watch, across any number of members."""

    def __init__(
        self,
        gateway: Gateway,
        endpoints: Endpoints,
        *,
        clock: Callable[[], float],
        floor: Callable[[], Floor],
        silence_s: float,
    ) -> None:
        self._gateway = gateway
        self._endpoints = endpoints
        self._clock = clock
        self._floor = floor
        self._silence_s = silence_s
        self._failures = 0

    async def run(
        self, prefix: str, from_revision: int
    ) -> AsyncGenerator[tuple[Change, ...], None]:
        """Yield changes until the gateway is closed.  See `Store.watch`."""
        while not self._gateway.closed.is_set():
            url = self._endpoints.order()[0]
            try:
                async with aclosing(self.news(url, prefix, from_revision)) as stream:
                    async for news in stream:
                        self._failures = 0
                        if news.compact_revision > from_revision:
                            from_revision = news.compact_revision
                            yield ()
                            break
                        if news.canceled is not None:
                            raise Failed(f"the member ended the watch: {news.canceled}")
                        if news.changes:
                            from_revision = news.changes[-1].mod_revision + 1
                            yield news.changes
            except Failed:
                self._endpoints.failed(url, self._clock())
                await self._pause()

    async def _pause(self) -> None:
        pause_s = PAUSES_S[min(self._failures, len(PAUSES_S) - 1)]
        self._failures += 1
        with suppress(TimeoutError):
            await asyncio.wait_for(self._gateway.closed.wait(), pause_s)

    async def news(self, url: str, prefix: str, from_revision: int) -> Yields[WatchNews]:
        """Yield the messages of one member's stream.  Raises Failed when it ends or goes silent."""
        requests = self._requests(prefix, from_revision)
        opening = self._gateway.open_watch(url, requests, self._silence_s)
        stream = await self._unless_silent(opening)
        try:
            while True:
                news = read_watch(await self._unless_silent(stream.next()))
                Floor(self._floor().cluster_id).check(news.header)
                yield news
        except Malformed as error:
            raise Failed(str(error)) from error
        finally:
            stream.close()

    async def _unless_silent(self, waiting: Coroutine[None, None, T]) -> T:
        try:
            ends_at_s = asyncio.get_running_loop().time() + self._silence_s
            async with self._gateway.until(ends_at_s):
                return await waiting
        except TimeoutError as error:
            raise Failed(f"no sign of life for {self._silence_s} s") from error

    async def _requests(self, prefix: str, from_revision: int) -> AsyncIterator[bytes]:
        """Yield the watch request, and then regular progress requests."""
        yield json.dumps(watch_body(prefix, from_revision)).encode() + b"\n"
        while True:
            await asyncio.sleep(self._silence_s / 3)
            yield b'{"progress_request":{}}\n'
