"""The ASGI application.  Its routes and its OpenAPI description come from one list of endpoints and handlers."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import ClientDisconnect, Request
from starlette.responses import HTMLResponse, JSONResponse, Response
from starlette.routing import Route as HttpRoute

from flightmode.api.endpoint import GET, Endpoint, Handler, Route
from flightmode.api.openapi import build_openapi_document, render_index_page
from flightmode.api.routes import bodies
from flightmode.api.routes.ack_page import AckLinkRoutes
from flightmode.api.routes.ci_certificates import CiRoutes
from flightmode.api.routes.context import ApiContext
from flightmode.api.routes.major_upgrade import MajorUpgradeRoutes
from flightmode.api.routes.password_rotation_status import PasswordRoutes
from flightmode.api.routes.process_releases import ProcessRoutes
from flightmode.api.routes.proxy_etcd_gateway import EtcdGatewayRoutes
from flightmode.api.routes.status_health_metrics import ClusterStateRoutes
from flightmode.api.routes.steward_reports_and_requests import StewardRoutes
from flightmode.api.routes.switchover_pause_restart import ClusterRequestRoutes
from flightmode.api.routes.traffic_reports import TrafficRoutes
from flightmode.api.routes.waiting_clients import WaitingClientsRoutes
from flightmode.api.server.auth import ANYBODY, AccessControl, is_authenticated, may_read_full_status
from flightmode.api.server.security_headers import add_security_headers
from flightmode.api.state.agent_state_interface import AgentStateReader
from flightmode.api.state.response_cache import ResponseCache
from flightmode.errors import (
    AgentUnavailable,
    DeployBusy,
    DrainRefused,
    DrillInProgress,
    DrillRefused,
    FlightmodeError,
    NoEarlierRelease,
    NotAllowed,
    RecordUnavailable,
    RequestOpen,
    RequestRefused,
    RequestUnknown,
    RequestWrong,
    StoreUnknown,
    UploadRefused,
)
from flightmode.store.relay_state_to_proxies import ClusterRecords

_STATUS: dict[type[FlightmodeError], int] = {
    NotAllowed: 403,
    RequestWrong: 400,
    RequestOpen: 409,
    RequestRefused: 409,
    DrainRefused: 409,
    DrillRefused: 409,
    DrillInProgress: 409,
    DeployBusy: 409,
    NoEarlierRelease: 409,
    UploadRefused: 409,
    RequestUnknown: 404,
    AgentUnavailable: 503,
    StoreUnknown: 503,
    RecordUnavailable: 503,
}


_GET_INDEX: Final = GET("/", "index", "This page.", {200: "HTML"}, admits=ANYBODY)
_GET_OPENAPI: Final = GET(
    "/openapi.json", "openapi", "The OpenAPI description of this API.", {200: "OpenAPI 3.1"}, admits=ANYBODY
)


def make_app(routes: Sequence[Route], agent: AgentStateReader, access: AccessControl) -> Starlette:
    """Build one node's ASGI application."""
    cache, guarded = ResponseCache(agent), []
    for endpoint, handler in routes:
        cached = cache.wrap_handler(handler, may_read_full_status) if endpoint.is_cacheable else handler
        guarded.append(HttpRoute(endpoint.path, _require_access(endpoint, access, cached), methods=[endpoint.method]))
    errors: dict[Any, Any] = {
        FlightmodeError: _handle_flightmode_error,
        HTTPException: _handle_http_error,
        ClientDisconnect: _handle_disconnect,
    }
    return Starlette(routes=guarded, middleware=[Middleware(add_security_headers)], exception_handlers=errors)


def list_all_routes(
    api: ApiContext,
    access: AccessControl,
    records: ClusterRecords | None,
    processes: ProcessRoutes,
    secrets_dir: Path | None,
) -> list[Route]:
    """Return the routes of the core and of the parts, in the order of the reference.

    Without `records`, proxies must ask another node.
    """
    agent, store, cluster, reports = api.agent, api.store, api.cluster, TrafficRoutes(api.inbox)

    def note_proxy(request: Request) -> None:
        processes.record_proxy_release(request)
        reports.record_proxy_contact(request)

    async def get_index(_: Request) -> Response:
        return HTMLResponse(render_index_page(endpoint for endpoint, _ in routes))

    async def get_openapi(_: Request) -> Response:
        version = "" if agent.view is None else agent.view.version
        return JSONResponse(build_openapi_document((endpoint for endpoint, _ in routes), version))

    links = AckLinkRoutes(agent, api.alert_sources, access.node_secret, access.people)
    upgrades = MajorUpgradeRoutes(agent, store, cluster, api.parts)
    routes: list[Route] = [
        (_GET_INDEX, get_index),
        (_GET_OPENAPI, get_openapi),
        *ClusterStateRoutes(agent, api).list_routes(),
        *StewardRoutes(agent, store, cluster, api.alert_sources, links, agent.now_s()).list_routes(),
        *EtcdGatewayRoutes(records, cluster, note_proxy).list_routes(),
        *WaitingClientsRoutes(api.inbox).list_routes(),
        *reports.list_routes(),
        *api.first_aid.list_routes(),
        *processes.list_routes(),
        *PasswordRoutes(secrets_dir).list_routes(),
        *CiRoutes(access).list_routes(),
        *ClusterRequestRoutes(agent, store, cluster, access.owner, upgrades, api.inbox).list_routes(),
    ]
    for part in api.parts:
        at = [endpoint.path for endpoint, _ in routes].index(part.listed_before)
        routes[at:at] = part.routes
    return routes


def _require_access(one: Endpoint, access: AccessControl, handler: Handler) -> Handler:
    """Wrap a handler, so that it only sees the callers that its endpoint admits."""
    callers = one.list_callers(has_public_status=access.has_public_status)

    async def answer(request: Request) -> Response:
        access.authorize(request, callers, changes=one.is_mutating, takes_bytes=one.takes_bytes)
        if one.is_mutating and one.body is None and not one.takes_bytes:
            # A request that is malformed or cut off must change nothing.
            await bodies.parse_body(request, bodies.Ignored)
        response = await handler(request)
        if one.verdict and not (access.has_public_status or is_authenticated(request)):
            return JSONResponse({"ok": response.status_code == 200}, response.status_code)
        return response

    return answer


async def _handle_disconnect(request: Request, _: Exception) -> Response:
    return await _handle_flightmode_error(request, RequestWrong("the request is incomplete"))


async def _handle_flightmode_error(_: Request, failure: Exception) -> Response:
    assert isinstance(failure, FlightmodeError)
    kinds = (_STATUS[kind] for kind in type(failure).__mro__ if kind in _STATUS)
    return JSONResponse(bodies.build_error_body(failure).model_dump(), next(kinds, 500))


async def _handle_http_error(_: Request, failure: Exception) -> Response:
    assert isinstance(failure, HTTPException)
    wrong = RequestWrong(failure.detail, hint="flightmode --help")
    body = bodies.build_error_body(wrong).model_dump()
    return JSONResponse(body, failure.status_code, headers=failure.headers)
