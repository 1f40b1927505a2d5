"""Handles /releases: accepts uploads and orders, and reports the orders' progress."""

import asyncio
import os
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.endpoint import Route
from flightmode.api.routes import bodies
from flightmode.api.routes.context import ApiPart
from flightmode.api.server.auth import CallerKind, caller_of
from flightmode.config import Config
from flightmode.errors import AgentUnavailable, RequestOpen, RequestWrong, StoreUnknown
from flightmode.machine.processes import TOML
from flightmode.model.app.releases import (
    CHUNK_BYTES,
    PACKING_SETTINGS,
    OrderProgress,
    OrderRequest,
    ReleaseOrder,
    ReleasesOverview,
)
from flightmode.model.cluster.audit_log import AuditEntry
from flightmode.parts.app.deploy.api import endpoints
from flightmode.parts.app.deploy.rules import orders
from flightmode.parts.app.deploy.rules.orders import Orderer, OrderTargets
from flightmode.parts.app.deploy.store.archives import UploadedArchives
from flightmode.parts.app.deploy.store.cluster_activity import read_cluster_activity
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.store import codec

_TRIES: Final = 10
_ORDERERS: Final = {
    CallerKind.OPERATOR: Orderer.OWNER,
    CallerKind.NODE: Orderer.OWNER,
    CallerKind.CI: Orderer.CI,
    CallerKind.DEPUTY: Orderer.DEPUTY,
    CallerKind.TOKEN: Orderer.TOKEN,
}


@dataclass(frozen=True, slots=True)
class ReleaseRoutes:
    """Handles /releases and the paths below it, on a database node."""

    records: ReleaseRecords
    archives: UploadedArchives
    read_targets: Callable[[], OrderTargets]
    read_packing_settings: Callable[[], dict[str, Any]]
    wall_s: Callable[[], float]
    longest_wait_s: float = 10.0
    wake_runners: Callable[[], None] = lambda: None
    _uploading: asyncio.Lock = field(default_factory=asyncio.Lock)

    def list_routes(self) -> list[Route]:
        return [
            (endpoints.GET_RELEASES, self.get_releases),
            (endpoints.GET_SETTINGS, self.get_settings),
            (endpoints.GET_WANTED, self.get_wanted),
            (endpoints.PLACE_ORDER, self.place_order),
            (endpoints.UPLOAD_ARCHIVE, self.upload_archive),
        ]

    async def get_releases(self, request: Request) -> Response:
        """Answer with the overview.  If the caller has all the progress of an open order, wait for more first."""
        order_id = request.query_params.get("order", "")
        known_lines = _parse_count(request, "after", default="0")
        reader = _ORDERERS[caller_of(request).kind]
        overview = await self._read_overview(reader)
        if _has_no_news(overview, order_id, known_lines):
            with suppress(TimeoutError), self.records.watch_changes() as changed:
                async with asyncio.timeout(self.longest_wait_s):
                    while _has_no_news(overview, order_id, known_lines):
                        await changed.wait()
                        changed.clear()
                        overview = await self._read_overview(reader)
        return JSONResponse(codec.to_data(overview))

    async def _read_overview(self, reader: Orderer) -> ReleasesOverview:
        # Read the record first, so that an outcome always comes with its last lines of progress.
        record = (await self.records.read()).value
        progress = await self.records.read_progress()
        if reader is not Orderer.OWNER:
            record = orders.hide_settings(record)
        if reader not in (Orderer.OWNER, Orderer.CI):
            # The output may reveal the application's secrets, which only those who can deploy could read anyway.
            record = orders.hide_output(record)
            progress = OrderProgress(progress.order_id)
        return ReleasesOverview(self.wall_s(), record, progress)

    async def get_settings(self, _: Request) -> Response:
        return JSONResponse({"app": self.read_packing_settings(), "architecture": os.uname().machine})

    async def get_wanted(self, _: Request) -> Response:
        deploys = (await self.records.read()).value.deploys
        return JSONResponse({"release": deploys.good if deploys and deploys.good else None})

    async def place_order(self, request: Request) -> Response:
        submission = (await bodies.parse_body(request, endpoints.ReleaseOrderBody)).root
        order_request = OrderRequest(**{key.name: getattr(submission, key.name) for key in fields(OrderRequest)})
        caller = caller_of(request)
        order = ReleaseOrder(order_request, caller.name, self.wall_s(), submission.holders)
        await self.submit_order(order, _ORDERERS[caller.kind])
        return JSONResponse({"id": order_request.id}, 202)

    async def submit_order(self, order: ReleaseOrder, orderer: Orderer) -> None:
        """Check the order, and store it with its audit entry.  Raises the errors of `rules/orders.py`, StoreError."""
        orders.require_permission(order.request, orderer)
        orders.validate_order(order, self.read_targets())
        store = self.records.store
        for _ in range(_TRIES):
            before = await self.records.read()
            if orders.is_repeated(before.value, order.request):
                return
            activity, activity_unchanged = await read_cluster_activity(store, self.records.cluster, order.wall_s)
            orders.require_right_time(order.request, orderer, activity)
            after = orders.open_order(before.value, order, orderer)
            audit_entry = AuditEntry(order.by, orders.describe_order(after), order.wall_s)
            if await self.records.replace(before, after, audit_entry, activity_unchanged):
                self.wake_runners()
                return
        raise StoreUnknown("others keep changing the releases or the audit log, so the request was not stored")

    async def upload_archive(self, request: Request) -> Response:
        digest = request.path_params["digest"]
        if re.fullmatch(orders.DIGEST, digest) is None:
            raise RequestWrong("the path must end in the archive's SHA-256, in lower-case hex")
        offset = _parse_count(request, "offset")
        size = _parse_count(request, "size")
        chunk = bytearray()
        async for piece in request.stream():
            chunk += piece
            if len(chunk) > CHUNK_BYTES:
                raise RequestWrong(f"one request may have at most {CHUNK_BYTES} bytes")
        if offset == 0:
            # An order will follow.  If the runners start now, they don't compete with its conductor for the CPU.
            self.wake_runners()
        async with self._uploading:
            received = await asyncio.to_thread(self.archives.append_chunk, digest, offset, size, bytes(chunk))
        return JSONResponse({"received": received})

    async def has_open_order(self) -> bool:
        return (await self.records.read()).value.order is not None

    async def require_no_order(self) -> None:
        """Raise RequestOpen while an order is open."""
        if await self.has_open_order():
            raise RequestOpen("the cluster is deploying or restarting the application", hint="flightmode status")


def build_release_part(routes: ReleaseRoutes) -> ApiPart:
    """Serve these routes, and refuse drills and major upgrades while an order is open."""
    return ApiPart(routes.list_routes(), require_idle=routes.require_no_order, has_open_order=routes.has_open_order)


def read_packing_settings(config: Config, path: Path = TOML) -> dict[str, Any]:
    """Return the keys of [app] that CI needs to pack a release.  Raises AgentUnavailable.

    They are read from the file, because `provision` doesn't restart the API when they change.
    """
    import tomllib

    try:
        app = tomllib.loads(path.read_text()).get("app", {})
    except FileNotFoundError:
        # `provision` has not set up this machine.
        app = config.app.model_dump(mode="json", include=set(PACKING_SETTINGS), exclude_defaults=True)
    except (OSError, ValueError) as failure:
        raise AgentUnavailable(f"{path} can't be read: {failure}") from None
    return {key: value for key, value in app.items() if key in PACKING_SETTINGS}


def _parse_count(request: Request, name: str, default: str = "") -> int:
    text = request.query_params.get(name, default)
    if re.fullmatch(r"[0-9]{1,15}", text) is None:
        raise RequestWrong(f"{name}: must be a whole number")
    return int(text)


def _has_no_news(overview: ReleasesOverview, order_id: str, known_lines: int) -> bool:
    """Whether that order is open, and has reported no further line."""
    order = overview.record.order
    if order is None or order.request.id != order_id:
        return False
    return overview.progress.order_id != order_id or len(overview.progress.lines) <= known_lines
