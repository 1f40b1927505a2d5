"""The cluster's records for proxies: read-only, in the format of etcd's gateway.

They are most of an idle cluster's traffic, so they are compressed.  They hold no secret that a length could reveal.
"""

import json
import zlib
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Final

from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from flightmode.api.endpoint import POST, Route
from flightmode.api.server.auth import OWNER_OR_PROXY
from flightmode.errors import RequestWrong, StoreUnknown
from flightmode.store import keys
from flightmode.store.etcd_messages import (
    Json,
    MalformedEtcdAnswer,
    build_range_request,
    build_watch_request,
    read_int_field,
)
from flightmode.store.relay_state_to_proxies import ClusterRecords

_MOST_BYTES: Final = 4096
_KIND: Final = "application/json"
_GZIP: Final = {"Content-Encoding": "gzip"}
_GZIP_BITS: Final = 16 + 14
"""The format gzip with a window of 16 kB, which still has a node's previous record."""


_RECORDS: Final = {
    200: "The records, in the format of etcd's gateway.",
    400: "The request is not for exactly this cluster's records.",
    503: "etcd does not answer.",
}
_READ_RECORDS: Final = POST(
    "/v3/kv/range",
    "records",
    "For proxies: the current leader, and each node's own report.",
    _RECORDS,
    reads=True,
    admits=OWNER_OR_PROXY,
)
_WATCH_RECORDS: Final = POST(
    "/v3/watch",
    "news",
    "For proxies: a stream of changes to the records of `/v3/kv/range`.",
    _RECORDS,
    reads=True,
    admits=OWNER_OR_PROXY,
)


@dataclass(frozen=True, slots=True)
class EtcdGatewayRoutes:
    """Handles the proxies' reads and watches."""

    found: ClusterRecords | None
    """None if this node has no etcd to ask."""
    cluster: str
    note: Callable[[Request], None]
    """Gets each read, to remember which proxy asks."""

    def list_routes(self) -> list[Route]:
        return [(_READ_RECORDS, self.read_records), (_WATCH_RECORDS, self.watch_records)]

    async def read_records(self, request: Request) -> Response:
        records = self._require_records()
        if await _parse_first_json_line(request) != build_range_request(keys.cluster_prefix(self.cluster)):
            raise self._wrong_range_error()
        self.note(request)
        answer = await records.read()
        if _accepts_gzip(request):
            return Response(zlib.compress(answer, wbits=_GZIP_BITS), headers=_GZIP, media_type=_KIND)
        return Response(answer, media_type=_KIND)

    async def watch_records(self, request: Request) -> Response:
        records, asked = self._require_records(), await _parse_first_json_line(request)
        create = asked.get("create_request")
        try:
            from_revision = read_int_field(create, "start_revision") if isinstance(create, dict) else 0
        except MalformedEtcdAnswer:
            from_revision = 0
        exact = build_watch_request(keys.cluster_prefix(self.cluster), from_revision)
        if not 0 < from_revision < 2**63 or asked != exact:
            raise self._wrong_range_error()
        lines = records.watch(from_revision)
        if _accepts_gzip(request):
            return StreamingResponse(_compress_lines(lines), headers=_GZIP, media_type=_KIND)
        return StreamingResponse(lines, media_type=_KIND)

    def _require_records(self) -> ClusterRecords:
        if self.found is None:
            raise StoreUnknown("this node does not answer proxies")
        return self.found

    def _wrong_range_error(self) -> RequestWrong:
        return RequestWrong(f"the request must read exactly the records of {self.cluster}")


def _accepts_gzip(request: Request) -> bool:
    return "gzip" in map(str.strip, request.headers.get("Accept-Encoding", "").split(","))


async def _compress_lines(lines: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Compress them as one stream.  Each line leaves at once, because it may name a new leader."""
    packer = zlib.compressobj(wbits=_GZIP_BITS)
    async for line in lines:
        yield packer.compress(line) + packer.flush(zlib.Z_SYNC_FLUSH)
    yield packer.flush()


async def _parse_first_json_line(request: Request) -> Json:
    """Parse the body's first JSON line.  A watch keeps sending more while the response lasts."""
    data = b""
    async for chunk in request.stream():
        data += chunk
        if b"\n" in data or len(data) > _MOST_BYTES:
            break
    try:
        asked = json.loads(data.partition(b"\n")[0])
    except ValueError, RecursionError:
        asked = None
    if not isinstance(asked, dict):
        raise RequestWrong("the request is not a JSON object")
    return asked
