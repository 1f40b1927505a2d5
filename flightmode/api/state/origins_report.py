"""Copies the steward's report on the origins, so that GET /status needs no read of etcd."""

import asyncio
from typing import Final

import structlog

from flightmode.api.state.report_inbox import ReportInbox
from flightmode.errors import StoreError
from flightmode.model.replication_origins import ORIGINS_DUTY, OriginsReport
from flightmode.store import codec, keys
from flightmode.store.port import Store

_log = structlog.get_logger("api.origins")

_EVERY_S: Final = 5.0


async def poll_origins_report(inbox: ReportInbox, store: Store, cluster: str) -> None:
    """Keep the inbox's copy fresh until cancelled.  A silent etcd is a finding of its own."""
    key = keys.duty_report(cluster, ORIGINS_DUTY)
    while True:
        try:
            inbox.origins = codec.load_from_snapshot(OriginsReport, await store.read(key), key)
        except StoreError as failure:
            _log.debug("can't read the report on the origins", why=failure.message)
        await asyncio.sleep(_EVERY_S)
