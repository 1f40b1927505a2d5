"""Copies the stewards' reports, so that GET /status needs no read of etcd."""

import asyncio
from collections.abc import AsyncIterator
from typing import Final

import structlog

from flightmode.errors import StoreError
from flightmode.store import codec, keys
from flightmode.store.port import Store

_log = structlog.get_logger("api.reports")

_EVERY_S: Final = 5.0


async def follow_duty_report[T](kind: type[T], store: Store, cluster: str, duty: str) -> AsyncIterator[T | None]:
    """Yield the duty's report every few seconds, while etcd answers."""
    key = keys.duty_report(cluster, duty)
    while True:
        try:
            yield codec.load_from_snapshot(kind, await store.read(key), key)
        except StoreError as failure:
            _log.debug("can't read a steward's report", duty=duty, why=failure.message)
        await asyncio.sleep(_EVERY_S)
