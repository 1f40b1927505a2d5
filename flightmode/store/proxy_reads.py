"""Relays a cluster's state and members to proxies, in the format of etcd's gateway.

The nodes' API serves it.  So a proxy asks a node just as it would ask etcd, and moves on to the
next node for the same reasons.  But it can write nothing, and read no other keys.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import replace
from typing import Final, Protocol

from flightmode.store import keys, wire
from flightmode.store.calls import Call, Calls
from flightmode.store.endpoints import Endpoints
from flightmode.store.etcd_watch import Watch
from flightmode.store.gateway import Failed
from flightmode.store.port import Snapshot
from flightmode.store.wire import Header, Json

_SHARED_S: Final = 0.002
"""All proxies ask after a change.  Requests within this time share one read."""


class Records(Protocol):
    """The cluster's agreed state and its members' records."""

    async def read(self) -> bytes:
        """Return all records from a linearizable read that starts after this call.

        Raises StoreUnknown.
        """

    def watch(self, from_revision: int) -> AsyncIterator[bytes]:
        """Yield changes from that revision on, and signs of life,
        until the etcd member's stream ends."""


class Relay:
    """`Records` from etcd."""

    def __init__(
        self,
        calls: Calls,
        endpoints: Endpoints,
        watch: Callable[[], Watch],
        clock: Callable[[], float],
        cluster: str,
    ) -> None:
        self._calls, self._endpoints, self._watch, self._clock = calls, endpoints, watch, clock
        self._prefix = keys.prefix(cluster)
        self._shown = (keys.state(cluster), keys.members(cluster))
        self._next: asyncio.Task[bytes] | None = None

    async def read(self) -> bytes:
        if self._next is None:
            self._next = asyncio.create_task(self._read())
        return await asyncio.shield(self._next)

    async def _read(self) -> bytes:
        await asyncio.sleep(_SHARED_S)
        self._next = None
        call = Call("/v3/kv/range", wire.range_body(self._prefix), _with_header)
        header, snapshot = await self._calls.ask(call)
        shown = [each for each in snapshot.entries.values() if each.key.startswith(self._shown)]
        return _line(wire.range_answer(header, shown))

    async def watch(self, from_revision: int) -> AsyncIterator[bytes]:
        url = self._endpoints.order()[0]
        try:
            stream = self._watch().news(url, self._prefix, from_revision)
            async with aclosing(stream) as messages:
                async for news in messages:
                    shown = tuple(c for c in news.changes if c.key.startswith(self._shown))
                    if shown or not news.changes:
                        yield _line(wire.watch_answer(replace(news, changes=shown)))
        except Failed:
            self._endpoints.failed(url, self._clock())


def _with_header(answer: Json) -> tuple[Header, Snapshot]:
    return wire.read_header(answer), wire.read_range(answer)


def _line(answer: Json) -> bytes:
    return json.dumps(answer, separators=(",", ":")).encode() + b"\n"
