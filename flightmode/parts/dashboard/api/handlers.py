"""Answers the page's requests.  The table of endpoints says who may send each."""

import hashlib
import json
from pathlib import Path
from typing import Final

from starlette.requests import Request
from starlette.responses import HTMLResponse, JSONResponse, Response

from flightmode.api.routes import bodies
from flightmode.api.server.auth import caller_of
from flightmode.api.server.headers import FOR_DASHBOARD
from flightmode.errors import FlightmodeError, RequestUnknown, RequestWrong
from flightmode.model.record import KEPT_DAYS
from flightmode.parts.dashboard.api import incidents, plots, queries
from flightmode.parts.dashboard.api.means import Means
from flightmode.parts.dashboard.api.present import Present, Rights
from flightmode.parts.dashboard.api.render import aside, render
from flightmode.parts.history.api.routes import LAST_S, number_in
from flightmode.store import codec

_LONGEST_S: Final = (KEPT_DAYS + 1) * 86400
_TYPES: Final = {
    ".css": "text/css",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
    ".txt": "text/plain",
}
_FILES: Final = {
    each.name: (each.read_bytes(), _TYPES[each.suffix])
    for each in Path(__file__).with_name("static").iterdir()
    if each.suffix in _TYPES
}


class Handlers:
    """One method for each of `DASHBOARD_ENDPOINTS`."""

    def __init__(self, means: Means) -> None:
        self._means, self._present = means, Present(means)

    async def dashboard(self, request: Request) -> Response:
        rights, cluster = Rights.of(caller_of(request).kind), self._means.sources.cluster
        now = await self._present.shown(rights)
        html = await aside(lambda: render("page", parts=now.parts, rights=rights, cluster=cluster))
        return HTMLResponse(html, headers=FOR_DASHBOARD)

    desk = dashboard

    async def dashboard_file(self, request: Request) -> Response:
        if request.path_params["name"] not in _FILES:
            raise RequestUnknown("the page has no such file", hint="flightmode dashboard")
        content, kind = _FILES[request.path_params["name"]]
        tag = f'"{hashlib.sha256(content).hexdigest()[:20]}"'
        headers = {"ETag": tag, "Cache-Control": "no-cache"}
        if request.headers.get("if-none-match") == tag:
            return Response(status_code=304, headers=headers)
        return Response(content, media_type=kind, headers=headers)

    async def dashboard_now(self, request: Request) -> Response:
        now = await self._present.shown(Rights.of(caller_of(request).kind))
        return JSONResponse({"fresh": now.is_fresh, "state": now.state, "parts": now.parts})

    async def dashboard_series(self, request: Request) -> Response:
        period, readings = self._period(request), await self._present.readings()
        found = await plots.series_of(self._means, *period)
        body = await aside(lambda: json.dumps(plots.plots_of(found, *period, readings)))
        return Response(body, media_type="application/json")

    async def dashboard_incidents(self, request: Request) -> Response:
        return JSONResponse(await incidents.listed(self._means, *self._period(request)))

    async def dashboard_timeline(self, request: Request) -> Response:
        return JSONResponse(await incidents.told(self._means, *self._period(request)))

    async def dashboard_queries(self, _: Request) -> Response:
        return JSONResponse({"parts": {"queries": await queries.table(self._means)}})

    async def statements(self, _: Request) -> Response:
        try:
            found = await queries.of_this_node(self._means)
        except FlightmodeError as failure:
            return JSONResponse(bodies.error_of(failure).model_dump(), 503)
        return JSONResponse(codec.to_data(found))

    def _period(self, request: Request) -> tuple[float, float]:
        """Return the period that is asked for.  A span ends now, by this node's clock."""
        to_s = number_in(request, "to", self._means.face.wall_s(), 0, LAST_S)
        span_s = number_in(request, "span", 3600, 1, _LONGEST_S)
        from_s = number_in(request, "from", max(to_s - span_s, 0.0), 0, LAST_S)
        if not 0 <= to_s - from_s <= _LONGEST_S:
            raise RequestWrong(f"from must be before to, by at most {KEPT_DAYS + 1} days")
        return from_s, to_s
