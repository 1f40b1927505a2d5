"""The endpoints of the web page.  What a caller sees depends on its rights, so none is cached."""

from typing import Final

from flightmode.api.endpoint import Endpoint
from flightmode.api.server.auth import ANYBODY, OWNER, OWNER_OR_DEPUTY, CallerKind
from flightmode.model import statement_stats

_PERIOD: Final = (("from", "The start, in Unix time."), ("to", "The end, in Unix time."))
_SPAN: Final = ("span", "The seconds before now. Default: 3600.")
_PART: Final = {200: "For the page only: the format may change."}
_OF_RECORD: Final = {**_PART, 400: "The period is invalid.", 503: "The record can't be read."}


def _build_get_endpoint(
    path: str,
    name: str,
    summary: str,
    answers: dict[int, str],
    admits: frozenset[CallerKind],
    *queries: tuple[str, str],
) -> Endpoint:
    return Endpoint("GET", path, name, summary, answers, queries=queries, live=True, admits=admits)


DASHBOARD_ENDPOINTS: Final = (
    _build_get_endpoint(
        "/dashboard",
        "dashboard",
        "The web page. It shows each caller what that caller may read.",
        {200: "HTML"},
        ANYBODY,
    ),
    _build_get_endpoint("/desk", "desk", "The same page, at the address that deputies get.", {200: "HTML"}, ANYBODY),
    _build_get_endpoint(
        "/dashboard/static/{name}",
        "dashboard_file",
        "The page's styles and scripts.",
        {200: "The file.", 304: "It has not changed.", 404: "There is no such file."},
        ANYBODY,
    ),
    _build_get_endpoint("/dashboard/now", "dashboard_now", "The page's view of the present.", _PART, ANYBODY),
    _build_get_endpoint(
        "/dashboard/series",
        "dashboard_series",
        "The values of the page's plots.",
        _OF_RECORD,
        OWNER_OR_DEPUTY,
        _SPAN,
        *_PERIOD,
    ),
    _build_get_endpoint(
        "/dashboard/incidents",
        "dashboard_incidents",
        "The page's list of incidents.",
        _OF_RECORD,
        OWNER_OR_DEPUTY,
        _SPAN,
    ),
    _build_get_endpoint(
        "/dashboard/timeline",
        "dashboard_timeline",
        "The page's timeline of the incident in a period.",
        _OF_RECORD,
        OWNER_OR_DEPUTY,
        *_PERIOD,
    ),
    _build_get_endpoint("/dashboard/queries", "dashboard_queries", "The page's slowest queries.", _PART, OWNER),
    _build_get_endpoint(
        statement_stats.PATH,
        "statements",
        "The ten statements on which this node's primary has spent the most time, without values.",
        {200: "`is_counted`, and the list `slowest`.", 503: "PostgreSQL does not answer."},
        OWNER,
    ),
)
