"""The endpoints of the web page.  What a caller sees depends on its rights, so none is cached."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from starlette.requests import Request
from starlette.responses import Response

from flightmode.api.endpoint import GET, Handler, Route
from flightmode.api.server.auth import ANYBODY, OWNER, OWNER_OR_DEPUTY
from flightmode.model.postgres import statement_stats
from flightmode.parts.dashboard.api.sources import DashboardSources

if TYPE_CHECKING:
    from flightmode.parts.dashboard.api.handlers import DashboardHandlers


_PERIOD: Final = (("from", "The start, in Unix time."), ("to", "The end, in Unix time."))
_SPAN: Final = ("span", "The seconds before now. Default: 3600.")
_PART: Final = {200: "For the page only: the format may change."}
_OF_RECORD: Final = {**_PART, 400: "The period is invalid.", 503: "The record can't be read."}


_LIVE_GET: Final = partial(GET, live=True)

_GET_PAGE: Final = _LIVE_GET(
    "/dashboard",
    "dashboard",
    "The web page. It shows each caller what that caller may read.",
    {200: "HTML"},
    admits=ANYBODY,
)
_GET_DESK: Final = _LIVE_GET(
    "/desk", "desk", "The same page, at the address that deputies get.", {200: "HTML"}, admits=ANYBODY
)
_GET_FILE: Final = _LIVE_GET(
    "/dashboard/static/{name}",
    "dashboard_file",
    "The page's styles and scripts.",
    {200: "The file.", 304: "It has not changed.", 404: "There is no such file."},
    admits=ANYBODY,
)
_GET_LIVE_VIEW: Final = _LIVE_GET(
    "/dashboard/now", "dashboard_now", "The page's view of the present.", _PART, admits=ANYBODY
)
_GET_SERIES: Final = _LIVE_GET(
    "/dashboard/series",
    "dashboard_series",
    "The values of the page's plots.",
    _OF_RECORD,
    queries=(_SPAN, *_PERIOD),
    admits=OWNER_OR_DEPUTY,
)
_LIST_INCIDENTS: Final = _LIVE_GET(
    "/dashboard/incidents",
    "dashboard_incidents",
    "The page's list of incidents.",
    _OF_RECORD,
    queries=(_SPAN,),
    admits=OWNER_OR_DEPUTY,
)
_GET_TIMELINE: Final = _LIVE_GET(
    "/dashboard/timeline",
    "dashboard_timeline",
    "The page's timeline of the incident in a period.",
    _OF_RECORD,
    queries=_PERIOD,
    admits=OWNER_OR_DEPUTY,
)
_GET_QUERY_TABLE: Final = _LIVE_GET(
    "/dashboard/queries", "dashboard_queries", "The page's slowest queries.", _PART, admits=OWNER
)
_LIST_STATEMENTS: Final = _LIVE_GET(
    statement_stats.PATH,
    "statements",
    "The ten statements on which this node's primary has spent the most time, without values.",
    {200: "`is_counted`, and the list `slowest`.", 503: "PostgreSQL does not answer."},
    admits=OWNER,
)


class DashboardRoutes:
    """Loads the page's code with the first request."""

    def __init__(self, sources: DashboardSources) -> None:
        self._sources = sources
        self._handlers: DashboardHandlers | None = None
        self._loading = asyncio.Lock()

    def list_routes(self) -> list[Route]:
        return [
            (_GET_PAGE, self._defer(lambda page: page.get_page)),
            (_GET_DESK, self._defer(lambda page: page.get_page)),
            (_GET_FILE, self._defer(lambda page: page.get_file)),
            (_GET_LIVE_VIEW, self._defer(lambda page: page.get_live_view)),
            (_GET_SERIES, self._defer(lambda page: page.get_series)),
            (_LIST_INCIDENTS, self._defer(lambda page: page.list_incidents)),
            (_GET_TIMELINE, self._defer(lambda page: page.get_timeline)),
            (_GET_QUERY_TABLE, self._defer(lambda page: page.get_query_table)),
            (_LIST_STATEMENTS, self._defer(lambda page: page.list_statements)),
        ]

    def _defer(self, choose: Callable[[DashboardHandlers], Handler]) -> Handler:
        async def answer(request: Request) -> Response:
            async with self._loading:
                if self._handlers is None:
                    # In a thread, because proxies must not wait for the imports.
                    self._handlers = (await asyncio.to_thread(_import_handlers))(self._sources)
            return await choose(self._handlers)(request)

        return answer


def _import_handlers() -> type[DashboardHandlers]:
    from flightmode.parts.dashboard.api.handlers import DashboardHandlers

    return DashboardHandlers
