"""Relays a cluster's state and members to proxies, in the format of etcd's gateway.

The nodes' API serves it.  So a proxy asks a node just as it would ask etcd, and moves on to the
next node for the same reasons.  But it can write nothing, and read no other keys.

No proxy uses a member's history, so the relay leaves it out.
"""

import json
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import aclosing
from dataclasses import replace
from typing import Final, Protocol

from flightmode.store import etcd_messages, keys
from flightmode.store.etcd_calls import EtcdCall, EtcdCaller
from flightmode.store.etcd_endpoint_selection import EtcdEndpoints
from flightmode.store.etcd_http_request import EtcdRequestFailed
from flightmode.store.etcd_messages import EtcdHeader, Json
from flightmode.store.etcd_watch import EtcdWatch
from flightmode.store.port import StoreChange, StoreEntry, StoreSnapshot
from flightmode.store.shared_read import SharedRead
from flightmode.store.short_form import strip_history

_SHARED_S: Final = 0.002
"""All proxies ask after a change.  Requests within this time share one read."""


class ClusterRecords(Protocol):
    """The cluster's agreed state and its members' records."""

    async def read(self) -> bytes:
        """Return all records from a linearizable read that starts after this call.

        Raises StoreUnknown.
        """

    def watch(self, from_revision: int) -> AsyncIterator[bytes]:
        """Yield changes from that revision on, and signs of life,
        until the etcd member's stream ends."""


class EtcdProxyRelay:
    """`ClusterRecords` from etcd."""

    def __init__(
        self,
        calls: EtcdCaller,
        endpoints: EtcdEndpoints,
        watch: Callable[[], EtcdWatch],
        clock: Callable[[], float],
        cluster: str,
    ) -> None:
        self._calls, self._endpoints, self._watch, self._clock = calls, endpoints, watch, clock
        self._prefix = keys.cluster_prefix(cluster)
        self._shown = (keys.state(cluster), keys.members_prefix(cluster))
        self._shared = SharedRead(self._read_records, _SHARED_S)

    async def read(self) -> bytes:
        return await self._shared.read()

    async def _read_records(self) -> bytes:
        call = EtcdCall("/v3/kv/range", etcd_messages.build_range_request(self._prefix), _parse_header_and_range)
        header, snapshot = await self._calls.read(call)
        shown = self._select_shown(snapshot.entries.values())
        return _encode_json_line(etcd_messages.build_range_answer(header, shown))

    async def watch(self, from_revision: int) -> AsyncIterator[bytes]:
        url = self._endpoints.urls_by_preference()[0]
        try:
            stream = self._watch().stream_from_member(url, self._prefix, from_revision)
            async with aclosing(stream) as messages:
                async for news in messages:
                    shown = self._select_shown(news.changes)
                    if shown or not news.changes:
                        yield _encode_json_line(etcd_messages.build_watch_answer(replace(news, changes=shown)))
        except EtcdRequestFailed:
            self._endpoints.record_failure(url, self._clock())

    def _select_shown[T: (StoreEntry, StoreChange)](self, found: Iterable[T]) -> tuple[T, ...]:
        return tuple(
            replace(x, value=x.value and strip_history(x.value)) for x in found if x.key.startswith(self._shown)
        )


def _parse_header_and_range(answer: Json) -> tuple[EtcdHeader, StoreSnapshot]:
    return etcd_messages.parse_header(answer), etcd_messages.parse_range_answer(answer)


def _encode_json_line(answer: Json) -> bytes:
    return json.dumps(answer, separators=(",", ":")).encode() + b"\n"
