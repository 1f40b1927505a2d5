"""A watch that moves to another member when one fails, and reports when it may have missed events.

A frozen member's stream looks exactly like a quiet one.  So the client sends a progress request
after each third of `silence_s` without a message, and leaves a member that sends nothing for `silence_s`.
etcd's own progress messages come only every 10 minutes, which is configurable only from 3.5 on.  A member that
ignores progress requests causes a reconnect every `silence_s`, but no gap.

The watch resumes at the last *event's* revision + 1.  The revision in the header of `created` and
of progress messages may be ahead of events that are still to come.

A member that has lost its leader ends the stream itself (`hasleader`).

The watch returns to the preferred member when that answers calls again.  Otherwise each event would cross the network.
"""

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine
from contextlib import aclosing, suppress
from typing import Final

from flightmode.store.etcd_endpoint_selection import EtcdEndpoints, FreshnessFloor
from flightmode.store.etcd_http_request import EtcdGateway, EtcdRequestFailed
from flightmode.store.etcd_messages import MalformedEtcdAnswer, WatchMessage, build_watch_request, parse_watch_message
from flightmode.store.port import StoreChange

type Yields[T] = AsyncGenerator[T]

PAUSES_S: Final = (0.0, 0.05, 0.1, 0.2, 0.4, 1.0)
"""The pause before the next member is tried, by the number of failures in a row."""


class EtcdWatch:
    """One watch, across any number of members."""

    def __init__(
        self,
        gateway: EtcdGateway,
        endpoints: EtcdEndpoints,
        *,
        clock: Callable[[], float],
        floor: Callable[[], FreshnessFloor],
        silence_s: float,
    ) -> None:
        self._gateway = gateway
        self._endpoints = endpoints
        self._clock = clock
        self._floor = floor
        self._silence_s = silence_s
        self._failures = 0
        self._heard_s = 0.0
        """When the last message came, by the event loop's clock."""

    async def run(self, prefix: str, from_revision: int) -> AsyncGenerator[tuple[StoreChange, ...]]:
        """Yield changes until the gateway is closed.  See `Store.watch`."""
        while not self._gateway.closed.is_set():
            url = self._endpoints.urls_by_preference()[0]
            try:
                async with aclosing(self.stream_from_member(url, prefix, from_revision)) as stream:
                    async for news in stream:
                        self._failures = 0
                        if news.compact_revision > from_revision:
                            from_revision = news.compact_revision
                            yield ()
                            break
                        if news.canceled is not None:
                            raise EtcdRequestFailed(f"the member ended the watch: {news.canceled}")
                        if news.changes:
                            from_revision = news.changes[-1].mod_revision + 1
                            yield news.changes
                        if self._endpoints.is_home and url != self._endpoints.urls[0]:
                            break
            except EtcdRequestFailed:
                self._endpoints.record_failure(url, self._clock())
                await self._back_off()

    async def _back_off(self) -> None:
        pause_s = PAUSES_S[min(self._failures, len(PAUSES_S) - 1)]
        self._failures += 1
        with suppress(TimeoutError):
            await asyncio.wait_for(self._gateway.closed.wait(), pause_s)

    async def stream_from_member(self, url: str, prefix: str, from_revision: int) -> Yields[WatchMessage]:
        """Yield the messages of one member's stream.  Raises Failed when it ends or goes silent."""
        requests = self._generate_requests(prefix, from_revision)
        opening = self._gateway.open_watch(url, requests, self._silence_s)
        stream = await self._await_with_timeout(opening)
        try:
            while True:
                news = parse_watch_message(await self._await_with_timeout(stream.read_message()))
                self._heard_s = asyncio.get_running_loop().time()
                FreshnessFloor(self._floor().cluster_id).check(news.header)
                yield news
        except MalformedEtcdAnswer as error:
            raise EtcdRequestFailed(str(error)) from error
        finally:
            stream.close()

    async def _await_with_timeout[T](self, waiting: Coroutine[None, None, T]) -> T:
        try:
            ends_at_s = asyncio.get_running_loop().time() + self._silence_s
            async with self._gateway.enforce_deadline(ends_at_s):
                return await waiting
        except TimeoutError as error:
            raise EtcdRequestFailed(f"no sign of life for {self._silence_s} s") from error

    async def _generate_requests(self, prefix: str, from_revision: int) -> AsyncIterator[bytes]:
        """Yield the watch request, and then progress requests while the stream is quiet."""
        yield json.dumps(build_watch_request(prefix, from_revision)).encode() + b"\n"
        loop = asyncio.get_running_loop()
        while True:
            since_s = loop.time()
            await asyncio.sleep(self._silence_s / 3)
            while self._heard_s > since_s:
                since_s = self._heard_s
                await asyncio.sleep(since_s + self._silence_s / 3 - loop.time())
            yield b'{"progress_request":{}}\n'
