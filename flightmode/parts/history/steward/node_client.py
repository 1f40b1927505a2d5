"""Asks the nodes' APIs for the record, over connections that stay open."""

import ssl
from collections.abc import Mapping
from typing import Final, Protocol

import structlog

from flightmode.model.monitoring.history_feed_messages import NEWS_PATH, RecordNews, RecordNewsRequest
from flightmode.model.monitoring.history_record import LATEST_PATH, RecorderStatus
from flightmode.node_client import NodeApiClient, NodeReply
from flightmode.store import codec

_log = structlog.get_logger("steward.record")

_WITHIN_S: Final = 2.0
_KEEP_S: Final = 25.0
"""Less than the time after which the API closes an idle connection."""


class RecordNodeClient(Protocol):
    """The nodes' APIs.  A node that does not answer gives None."""

    async def fetch_changes(self, node: str, asked: RecordNewsRequest) -> RecordNews | None:
        """Ask what the node sees."""

    async def fetch_latest_sample(self, node: str) -> RecorderStatus | None:
        """Ask for the node's time, and its last sample."""


class HttpsRecordClient:
    """Implements `RecordNodeClient`."""

    def __init__(self, urls: Mapping[str, str], tls: ssl.SSLContext) -> None:
        self._urls, self._client = urls, NodeApiClient(lambda: tls, _KEEP_S)

    async def fetch_changes(self, node: str, asked: RecordNewsRequest) -> RecordNews | None:
        url = self._urls[node] + NEWS_PATH
        return _decode_reply(RecordNews, url, await self._client.post(url, codec.dump(asked), _WITHIN_S))

    async def fetch_latest_sample(self, node: str) -> RecorderStatus | None:
        url = self._urls[node] + LATEST_PATH
        return _decode_reply(RecorderStatus, url, await self._client.get(url, _WITHIN_S))

    async def close(self) -> None:
        """Close the connections."""
        await self._client.close()


def _decode_reply[T](kind: type[T], url: str, reply: NodeReply) -> T | None:
    found = None if reply.problem else codec.load_if_readable(kind, reply.body)
    if found is None:
        _log.debug("a node gives nothing for the record", url=url, why=reply.problem or "its answer can't be read")
    return found
