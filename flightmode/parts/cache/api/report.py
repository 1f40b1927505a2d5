"""Copies the steward's report on the cache, so that GET /status needs no read of etcd."""

import asyncio
from typing import Final

import structlog

from flightmode.api.state.report_inbox import ReportInbox
from flightmode.errors import StoreError
from flightmode.model.cache import DUTY, CacheReport
from flightmode.store import codec, keys
from flightmode.store.port import Store

_log = structlog.get_logger("api.cache")

_EVERY_S: Final = 5.0


async def poll_cache_report(inbox: ReportInbox, store: Store, cluster: str) -> None:
    """Keep the inbox's copy fresh until cancelled.  Without etcd it ages, and becomes unknown."""
    key = keys.duty_report(cluster, DUTY)
    while True:
        try:
            inbox.cache = codec.load_from_snapshot(CacheReport, await store.read(key), key)
        except StoreError as failure:
            _log.debug("can't read the report on the cache", why=failure.message)
        await asyncio.sleep(_EVERY_S)
