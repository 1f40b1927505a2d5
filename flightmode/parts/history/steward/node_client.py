"""Asks the nodes' APIs for the record, over connections that stay open."""

import ssl
from collections.abc import Mapping
from typing import Final, Protocol, TypeVar

import aiohttp
import structlog

from flightmode.errors import RecordUnreadable
from flightmode.model.history_record import LATEST_PATH, RecorderStatus
from flightmode.model.record_news import NEWS_PATH, RecordNews, RecordNewsRequest
from flightmode.store import codec

_log = structlog.get_logger("steward.record")

_WITHIN_S: Final = 2.0
_KEEP_S: Final = 25.0
"""Less than the time after which the API closes an idle connection."""

T = TypeVar("T")


class RecordNodeClient(Protocol):
    """The nodes' APIs.  A node that does not answer, or has an older release, gives None."""

    async def fetch_changes(self, node: str, asked: RecordNewsRequest) -> RecordNews | None:
        """Ask what the node sees."""

    async def fetch_latest_sample(self, node: str) -> RecorderStatus | None:
        """Ask for the node's time, and its last sample."""


class HttpsRecordClient:
    """Implements `RecordNodeClient`."""

    def __init__(self, urls: Mapping[str, str], tls: ssl.SSLContext) -> None:
        connector = aiohttp.TCPConnector(ssl=tls, keepalive_timeout=_KEEP_S)
        self._urls = urls
        self._session = aiohttp.ClientSession(
            connector=connector,
            timeout=aiohttp.ClientTimeout(total=_WITHIN_S),
            headers={"Content-Type": "application/json"},
        )

    async def fetch_changes(self, node: str, asked: RecordNewsRequest) -> RecordNews | None:
        return await self._request_json(RecordNews, "POST", self._urls[node] + NEWS_PATH, codec.dump(asked))

    async def fetch_latest_sample(self, node: str) -> RecorderStatus | None:
        return await self._request_json(RecorderStatus, "GET", self._urls[node] + LATEST_PATH, None)

    async def close(self) -> None:
        """Close the connections."""
        await self._session.close()

    async def _request_json(self, kind: type[T], method: str, url: str, body: bytes | None) -> T | None:
        try:
            async with self._session.request(method, url, data=body) as reply:
                reply.raise_for_status()
                return codec.from_data(kind, await reply.json())
        except (aiohttp.ClientError, OSError, ValueError, RecordUnreadable) as failure:
            _log.debug("a node gives nothing for the record", url=url, why=str(failure))
            return None
