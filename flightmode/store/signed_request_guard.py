"""The agent's store: it obeys each signed request once, and answers the others with a refusal.

The refusal is the request's outcome.  So a command that waits for it fails at once, with a reason.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

import structlog

from flightmode.errors import StoreError
from flightmode.errors.store import OrderUnsigned
from flightmode.model.cluster.cluster_state import ClusterRequest, ClusterState, RequestKind, RequestOutcome
from flightmode.model.cluster.signing_keys import ORDER_KEY, OrderKeys
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Delete, Op, Put, Store, StoreEntry, StoreSnapshot, Txn
from flightmode.store.signed_store import VOID, SignedStore

_log = structlog.get_logger("store")

_EVERY_S: Final = 0.5
_REMEMBERED: Final = 1000
_STALE_S: Final = 3600.0
"""A request that appears this long after its expiry is an old copy, whatever etcd says."""


class RequestGuard(SignedStore):
    """A signature holds for a minute after its write.  This covers that minute."""

    def __init__(
        self,
        store: Store,
        cluster: str,
        read_keys: Callable[[], OrderKeys] | None,
        me: str,
        wall_s: Callable[[], float],
    ) -> None:
        super().__init__(store, cluster, read_keys)
        self._me, self._wall_s = me, wall_s
        self._open_requests: dict[str, bytes] = {}
        self._ended: deque[bytes] = deque(maxlen=_REMEMBERED)
        self._refused: list[StoreEntry] = []
        self._last = StoreSnapshot(0, {})

    async def read(self, prefix: str) -> StoreSnapshot:
        raw = await self._store.read(prefix)
        taken = self._verify_snapshot(raw)
        if prefix != keys.cluster_prefix(self._cluster) or self._read_keys is None:
            return taken
        below = keys.requests_prefix(self._cluster)
        found = {key: each.value for key, each in taken.entries.items() if key.startswith(below)}
        refused = [key for key, record in found.items() if self._is_refused(key, record)]
        if taken.revision >= self._last.revision:
            now = {key: record for key, record in found.items() if key not in refused}
            self._ended += (x for key, x in self._open_requests.items() if now.get(key) != x)
            self._open_requests, self._last = now, taken
            self._refused = [raw.entries[key] for key in refused]
        voided = {key: replace(taken.entries[key], value=VOID) for key in refused}
        return StoreSnapshot(taken.revision, taken.entries | voided) if voided else taken

    async def commit(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        ending = [self._open_requests.get(op.key) for op in ops if isinstance(op, Delete)]
        done = await super().commit(compares, ops)
        if done.succeeded:
            self._ended += (each for each in ending if each is not None)
        return done

    async def answer_refused_forever(self) -> None:
        """Answer refused requests until cancelled.  This runs beside the agent's loop."""
        while True:
            await asyncio.sleep(_EVERY_S)
            try:
                await self.end_refused_requests()
            except StoreError as silence:
                _log.info("a refusal waits for etcd", why=silence.message)

    async def end_refused_requests(self) -> None:
        """End the refused requests that this node would carry out.  Raises StoreError.

        It leaves the others alone: their node may have a key that this one lacks.
        """
        refused, self._refused = self._refused, []
        for entry in refused:
            request = self._decode_request(entry)
            if request is None or not self._is_for_this_node(request):
                continue
            why = (
                f"{self._me} refuses this order: it is an old copy, or it is not signed with the "
                f"secrets/{ORDER_KEY} of {self._me}. See `flightmode explain {OrderUnsigned.code}`"
            )
            outcome = RequestOutcome(request.id, request.kind, request.node, False, why, self._wall_s())
            event = keys.request_outcome(self._cluster, request.kind, request.node)
            ops = (Delete(entry.key), Put(event, codec.dump(outcome)))
            await self._store.commit((Compare(entry.key, entry.mod_revision),), ops)
            _log.warning("refused an order", code=OrderUnsigned.code, key=entry.key)

    def _is_refused(self, key: str, record: bytes) -> bool:
        if record == VOID or record in self._ended:
            return True
        if self._open_requests.get(key) == record:
            return False
        request = codec.load_if_readable(ClusterRequest, record)
        return request is not None and request.expires_wall_s + _STALE_S < self._wall_s()

    def _decode_request(self, entry: StoreEntry) -> ClusterRequest | None:
        """Anybody in etcd may have written it.  One that is no request stays, as FM110."""
        with suppress(ValueError, RecursionError, OverflowError):
            request = codec.load_if_readable(ClusterRequest, entry.value)
            if request and keys.request(self._cluster, request.kind, request.node) == entry.key:
                codec.dump(request)
                return request
        return None

    def _is_for_this_node(self, request: ClusterRequest) -> bool:
        names_its_node = request.node is not None and request.kind is not RequestKind.SWITCHOVER
        state = codec.load_from_snapshot(ClusterState, self._last, keys.state(self._cluster))
        is_leader = state is not None and state.leader == self._me
        if names_its_node and request.node == self._me:
            return True
        return is_leader and (not names_its_node or request.expires_wall_s < self._wall_s())
