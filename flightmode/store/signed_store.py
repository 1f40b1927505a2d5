"""Keeps the witness from giving orders through etcd, of which it is a member.

A database node signs each order that it writes, and reads any other as an empty record.  The state
and the members' records pass untouched, so no automatic failover depends on a key.
"""

from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from typing import Final

import structlog

from flightmode.errors import AgentUnavailable, FileMissing, FileUnsafe, OrderUnsigned, StoreUnknown
from flightmode.model.cluster.signing_keys import OrderKeys
from flightmode.store import keys, signatures
from flightmode.store.port import Compare, Op, Put, Store, StoreChange, StoreEntry, StoreSnapshot, Txn

_log = structlog.get_logger("store")

VOID: Final = b"{}"
"""What a refused record reads as.  It keeps its revision, so that a real one can replace it."""
_TRIES: Final = 5


def build_witness_refusal() -> AgentUnavailable:
    """Return the witness's answer to an order.  At this code, commands ask the next node."""
    text = (
        "this node is the witness, which takes no orders: ask a database node. In a browser, open "
        "this page at another node's address. A deputy's instructions list them"
    )
    return AgentUnavailable(text, hint="flightmode status")


class SignedStore:
    """A `Store` around another one."""

    def __init__(self, store: Store, cluster: str, read_keys: Callable[[], OrderKeys] | None) -> None:
        """`read_keys` is called at each use, so a new key needs no restart.

        The witness has none.  It reads without a check, and refuses to write an order.
        """
        self._store, self._cluster, self._read_keys = store, cluster, read_keys
        self._signed = keys.list_signed_keys(cluster)
        self._certificate = keys.entry_record(cluster, "certificate")
        self._releases = keys.releases_prefix(cluster)
        self._logged: dict[str, int] = {}

    async def read(self, prefix: str) -> StoreSnapshot:
        return self._verify_snapshot(await self._store.read(prefix))

    async def commit(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        """Also raises AgentUnseen if this node can't sign.  Commands then ask the next node."""
        orders = [op for op in ops if isinstance(op, Put) and self._needs_signature(op.key)]
        if orders:
            secret = self._read_signing_secret()
            revision = (await self._store.read(orders[0].key)).revision
            signed: dict[Op, Op] = {op: self._sign(secret, op, revision) for op in orders}
            ops = tuple(signed.get(op, op) for op in ops)
        return await self._store.commit(compares, ops)

    def watch(self, prefix: str, from_revision: int) -> AsyncIterator[tuple[StoreChange, ...]]:
        return self._store.watch(prefix, from_revision)

    async def close(self) -> None:
        await self._store.close()

    async def sign_all_again(self) -> None:
        """Sign and seal each accepted record with the first key.  Raises StoreError."""
        for prefix in self._signed:
            for key in (await self._store.read(prefix)).entries:
                if self._needs_signature(key):
                    await self._sign_record_again(key)

    async def _sign_record_again(self, key: str) -> None:
        for _ in range(_TRIES):
            entry = (await self.read(key)).entries.get(key)
            if entry is None or entry.value == VOID:
                return
            unchanged = Compare(key, entry.mod_revision)
            if (await self.commit((unchanged,), (Put(key, entry.value),))).succeeded:
                return
        raise StoreUnknown(f"{key} keeps changing, so it could not be signed again")

    def _needs_signature(self, key: str) -> bool:
        return key in self._signed or key.startswith(keys.requests_prefix(self._cluster))

    def _read_signing_secret(self) -> str:
        if self._read_keys is None:
            raise build_witness_refusal()
        try:
            return self._read_keys().keys[0]
        except (FileMissing, FileUnsafe) as failure:
            text = f"this node can't sign orders: {failure.message}"
            raise AgentUnavailable(text, hint=failure.hint_text) from None

    def _sign(self, secret: str, put: Put, revision: int) -> Put:
        record = put.value
        if put.key == self._certificate:
            record = signatures.encrypt_certificate_keys(secret, record)
        if put.key.startswith(self._releases):
            record = signatures.encrypt_private_field(secret, record)
        return Put(put.key, signatures.sign_record(secret, put.key, record, revision))

    def _verify_snapshot(self, taken: StoreSnapshot) -> StoreSnapshot:
        orders = [each for each in taken.entries.values() if self._needs_signature(each.key)]
        if not orders or self._read_keys is None:
            return taken
        try:
            known = self._read_keys()
        except (FileMissing, FileUnsafe) as failure:
            if any(each.key.startswith((keys.entry_prefix(self._cluster), self._releases)) for each in orders):
                # Empty records would end a maintenance, order a new certificate, and hide an open order.
                raise StoreUnknown(f"this node can't check orders: {failure.message}") from None
            known = OrderKeys()
        checked = {each.key: replace(each, value=self._verify_and_decrypt(known, each)) for each in orders}
        return StoreSnapshot(taken.revision, taken.entries | checked)

    def _verify_and_decrypt(self, known: OrderKeys, entry: StoreEntry) -> bytes:
        record = signatures.strip_signature(entry.value) if signatures.is_authentic(known.keys, entry) else None
        if record is not None and entry.key.startswith(self._releases):
            record = signatures.decrypt_private_field(known.keys, record)
        if record is not None and entry.key == self._certificate:
            record = signatures.decrypt_certificate_keys(known.keys, record)
        if record is None and self._logged.get(entry.key) != entry.mod_revision:
            self._logged[entry.key] = entry.mod_revision
            _log.warning("no database node has signed a record", code=OrderUnsigned.code, key=entry.key)
        return VOID if record is None else record
