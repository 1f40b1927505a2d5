"""Answers the page's requests.  `routes.py` says who may send each."""

import hashlib
import json
from pathlib import Path
from typing import Final

from starlette.requests import Request
from starlette.responses import HTMLResponse, JSONResponse, Response

from flightmode.api.routes import bodies
from flightmode.api.server.auth import caller_of
from flightmode.api.server.security_headers import FOR_DASHBOARD
from flightmode.errors import FlightmodeError, RequestUnknown, RequestWrong
from flightmode.model.monitoring.history_record import KEPT_DAYS
from flightmode.parts.dashboard.api import incident_pages, plot_data, slow_queries
from flightmode.parts.dashboard.api.live_view import LiveView, ViewerRights
from flightmode.parts.dashboard.api.render import render_template, run_in_render_thread
from flightmode.parts.dashboard.api.sources import DashboardSources
from flightmode.parts.history.api.routes import LAST_S, parse_query_number
from flightmode.store import codec

_LONGEST_S: Final = (KEPT_DAYS + 1) * 86400
_TYPES: Final = {".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml", ".txt": "text/plain"}
_FILES: Final = {
    each.name: (each.read_bytes(), _TYPES[each.suffix])
    for each in Path(__file__).with_name("static").iterdir()
    if each.suffix in _TYPES
}


class DashboardHandlers:
    """One method for each of the page's endpoints."""

    def __init__(self, sources: DashboardSources) -> None:
        self._sources, self._present = sources, LiveView(sources)

    async def get_page(self, request: Request) -> Response:
        rights, cluster = (ViewerRights.for_caller_kind(caller_of(request).kind), self._sources.api.cluster)
        now = await self._present.render_cached(rights)
        html = await run_in_render_thread(
            lambda: render_template("page", parts=now.parts, rights=rights, cluster=cluster)
        )
        return HTMLResponse(html, headers=FOR_DASHBOARD)

    async def get_file(self, request: Request) -> Response:
        if request.path_params["name"] not in _FILES:
            raise RequestUnknown("the page has no such file", hint="flightmode dashboard")
        content, kind = _FILES[request.path_params["name"]]
        tag = f'"{hashlib.sha256(content).hexdigest()[:20]}"'
        headers = {"ETag": tag, "Cache-Control": "no-cache"}
        if request.headers.get("if-none-match") == tag:
            return Response(status_code=304, headers=headers)
        return Response(content, media_type=kind, headers=headers)

    async def get_live_view(self, request: Request) -> Response:
        now = await self._present.render_cached(ViewerRights.for_caller_kind(caller_of(request).kind))
        return JSONResponse({"fresh": now.is_fresh, "state": now.state, "parts": now.parts})

    async def get_series(self, request: Request) -> Response:
        period, readings = self._parse_period(request), await self._present.leader_readings()
        found = await plot_data.read_series(self._sources, *period)
        body = await run_in_render_thread(lambda: json.dumps(plot_data.build_plot_data(found, *period, readings)))
        return Response(body, media_type="application/json")

    async def list_incidents(self, request: Request) -> Response:
        return JSONResponse(await incident_pages.render_incident_list(self._sources, *self._parse_period(request)))

    async def get_timeline(self, request: Request) -> Response:
        return JSONResponse(await incident_pages.render_timeline(self._sources, *self._parse_period(request)))

    async def get_query_table(self, _: Request) -> Response:
        return JSONResponse({"parts": {"queries": await slow_queries.render_query_table(self._sources)}})

    async def list_statements(self, _: Request) -> Response:
        try:
            found = await slow_queries.read_local_statements(self._sources)
        except FlightmodeError as failure:
            return JSONResponse(bodies.build_error_body(failure).model_dump(), 503)
        return JSONResponse(codec.to_data(found))

    def _parse_period(self, request: Request) -> tuple[float, float]:
        """Return the period that is asked for.  A span ends now, by this node's clock."""
        to_s = parse_query_number(request, "to", self._sources.api.agent.wall_s(), 0, LAST_S)
        span_s = parse_query_number(request, "span", 3600, 1, _LONGEST_S)
        from_s = parse_query_number(request, "from", max(to_s - span_s, 0.0), 0, LAST_S)
        if not 0 <= to_s - from_s <= _LONGEST_S:
            raise RequestWrong(f"from must be before to, by at most {KEPT_DAYS + 1} days")
        return from_s, to_s
