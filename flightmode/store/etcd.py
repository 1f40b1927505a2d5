"""The store on etcd: calls with a deadline, sorted into done, *lost* and *unknown*.

Why our own client: field experience says that the ready ones for asyncio neither
bound a call nor leave a frozen member.  The rules (S1):

- A call ends by its deadline, whatever the members do.
- A read may be asked of several members: of one more after a while or at a
  failure.  It is linearizable, so whichever answers first is right.
- A write is sent once.  Another member is tried only while no connection was
  made, so no byte has left.
- Only a proof that a comparison failed counts as *lost*; all else is unknown.
- An answer from another cluster, or older than what was known when the request
  left, is no answer.

The files: `wire` (JSON), `gateway` (one exchange), `endpoints` (whom to ask),
`calls` (deadlines), `etcd_watch` (streams), `etcd_members` (etcd's own members), `relay` (what
proxies may read).
"""

import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from typing import Final

from flightmode.store import etcd_messages
from flightmode.store.etcd_calls import EtcdCall, EtcdCaller
from flightmode.store.etcd_endpoint_selection import EtcdEndpoints
from flightmode.store.etcd_http_request import EtcdGateway
from flightmode.store.etcd_members import EtcdMembers
from flightmode.store.etcd_watch import EtcdWatch
from flightmode.store.port import Compare, Op, StoreChange, StoreSnapshot, Txn, check_txn
from flightmode.store.relay_state_to_proxies import EtcdProxyRelay
from flightmode.store.short_form_store import ShortFormStore

PROBE_S: Final = 10.0
"""How often a read is also sent to the preferred member while another one is the best."""


class EtcdStore:
    """A client of one etcd cluster; a `Store`.

    `endpoints`: "https://host:port" of each member, the preferred one (usually on this host)
    first.  Addresses rather than names: a resolver has no deadline.
    `tls`: with our certificate and the cluster's CA; None only for tests on loopback.
    `clock`: seconds on CLOCK_BOOTTIME.
    `deadline_s`: for each whole call; below a quarter of the leader's ttl.
    `silence_s`: when a watch on which nothing comes at all moves to another member.
    `readers`: says when a node's process may write records in their short form.
    """

    def __init__(
        self,
        endpoints: tuple[str, ...],
        tls: ssl.SSLContext | None,
        *,
        clock: Callable[[], float],
        deadline_s: float = 1.0,
        silence_s: float = 3.0,
    ) -> None:
        self._clock = clock
        self._silence_s = silence_s
        self._gateway = EtcdGateway(tls)
        self._endpoints = EtcdEndpoints(tuple(url.rstrip("/") for url in endpoints), PROBE_S)
        self._calls = EtcdCaller(self._gateway, self._endpoints, clock, deadline_s)
        self.members = EtcdMembers(self._calls, self._endpoints.urls)
        self.records = ShortFormStore(self.read_as_stored, self._send_txn)

    async def read(self, prefix: str) -> StoreSnapshot:
        return await self.records.read(prefix)

    async def read_as_stored(self, prefix: str) -> StoreSnapshot:
        """Like `read`, but short records stay short, and their lists are shown."""
        return await self._calls.read(
            EtcdCall("/v3/kv/range", etcd_messages.build_range_request(prefix), etcd_messages.parse_range_answer)
        )

    async def commit(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        return await self.records.commit(compares, ops)

    async def _send_txn(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        check_txn(compares, ops)
        return await self._calls.send_write(
            EtcdCall(
                "/v3/kv/txn",
                etcd_messages.build_txn_request(compares, ops),
                lambda answer: etcd_messages.parse_txn_answer(answer, compares, ops),
            )
        )

    async def watch(self, prefix: str, from_revision: int) -> AsyncIterator[tuple[StoreChange, ...]]:
        if from_revision < 1:
            raise ValueError("a watch starts at revision 1 or later")
        async with aclosing(self._new_watch().run(prefix, from_revision)) as stream:
            async for changes in stream:
                if (shown := self.records.expand_changes(changes)) or not changes:
                    yield shown

    def _new_watch(self) -> EtcdWatch:
        return EtcdWatch(
            self._gateway,
            self._endpoints,
            clock=self._clock,
            floor=lambda: self._calls.floor,
            silence_s=self._silence_s,
        )

    def make_proxy_relay(self, cluster: str) -> EtcdProxyRelay:
        """Return the read-only view of that cluster for proxies."""
        return EtcdProxyRelay(self._calls, self._endpoints, self._new_watch, self._clock, cluster)

    async def close(self) -> None:
        await self._gateway.close()
