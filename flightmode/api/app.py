"""The ASGI application, with a handler for each endpoint.

The routes and the OpenAPI description come from the same table, `endpoints.py`.
"""

import uuid
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, TypeVar

from pydantic import BaseModel
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import ClientDisconnect
from starlette.requests import Request as HttpRequest
from starlette.responses import HTMLResponse, JSONResponse, PlainTextResponse, Response
from starlette.routing import Route as HttpRoute

from flightmode.api.endpoint import Endpoint
from flightmode.api.endpoints import ENDPOINTS
from flightmode.api.openapi import build_openapi_document, render_index_page
from flightmode.api.routes import alerts as of_alerts
from flightmode.api.routes import audit_log as deeds
from flightmode.api.routes import bodies
from flightmode.api.routes.ack_page import AckLinkRoutes
from flightmode.api.routes.backups import (
    BackupWish,
    RehearsalBody,
    build_backups_answer,
    request_backup,
    request_rehearsal,
)
from flightmode.api.routes.etcd_gateway import EtcdGatewayRoutes
from flightmode.api.routes.first_aid import FirstAidRoutes
from flightmode.api.routes.legacy_proxy_reports import PATH as CLIENTS
from flightmode.api.routes.legacy_proxy_reports import LegacyClientsRoutes
from flightmode.api.routes.major_upgrade import MajorUpgradeRoutes
from flightmode.api.routes.metrics import NodeMetrics
from flightmode.api.routes.operator_requests import (
    PATIENCE_S,
    read_leader_history,
    read_request_progress,
    store_request,
)
from flightmode.api.routes.password_rotation import PATH as PASSWORDS
from flightmode.api.routes.password_rotation import PasswordRoutes
from flightmode.api.routes.planned_stop import PlannedStopRoutes
from flightmode.api.routes.process_releases import PATH as PROCESSES
from flightmode.api.routes.process_releases import ProcessRoutes
from flightmode.api.routes.replication_consumers import build_consumers_answer
from flightmode.api.routes.resource_limits import build_limits_answer
from flightmode.api.routes.status import build_cluster_status, redact_status
from flightmode.api.routes.traffic_reports import TrafficRoutes
from flightmode.api.server.auth import AccessControl, CallerKind, caller_of, is_authenticated
from flightmode.api.server.security_headers import add_security_headers
from flightmode.api.state.agent_state import AgentStateReader
from flightmode.api.state.health_findings import STALL_S, advance_view, findings_at
from flightmode.api.state.report_inbox import ReportInbox
from flightmode.api.state.response_cache import Handler, ResponseCache
from flightmode.api.state.steward_files import StewardFiles
from flightmode.decide.client_routing import is_streaming_standby, is_writable_primary, unhealthy_reason
from flightmode.errors import (
    AgentUnavailable,
    DrainRefused,
    DrillRefused,
    FlightmodeError,
    NotAllowed,
    RecordUnavailable,
    RequestOpen,
    RequestUnknown,
    RequestWrong,
    StoreUnknown,
)
from flightmode.model import first_aid, major_upgrade, planned_stop
from flightmode.model.cluster_state import ClusterRequest, RequestKind
from flightmode.model.customer_verdict import CAUSES_PATH, SITES_PATH
from flightmode.model.history_record import DEPLOYS_PATH
from flightmode.model.proxy_traffic import PATH as TRAFFIC_PATH
from flightmode.model.record_news import NEWS_PATH
from flightmode.model.view import View
from flightmode.parts.dashboard.api.endpoints import DASHBOARD_ENDPOINTS
from flightmode.parts.dashboard.api.routes import DashboardRoutes
from flightmode.parts.dashboard.api.sources import DashboardSources, ExternalSources
from flightmode.parts.drills.api.endpoints import DRILL_ENDPOINTS
from flightmode.parts.drills.api.routes import DrillApiSettings, DrillRoutes
from flightmode.parts.drills.store.records import DrillRecords
from flightmode.parts.entry.api.endpoints import ENTRY_ENDPOINTS
from flightmode.parts.entry.api.routes import EntryRoutes
from flightmode.parts.history.api.endpoints import RECORD_ENDPOINTS
from flightmode.parts.history.api.ingest_routes import RecordIngestRoutes
from flightmode.parts.history.api.routes import RecordRoutes
from flightmode.parts.jobs.api.routes import JobRoutes
from flightmode.store import codec
from flightmode.store.audit_log import AuditLog, read_audit_log
from flightmode.store.port import Store
from flightmode.store.proxy_relay import ClusterRecords

__all__ = ["AccessControl", "make_app"]

Body = TypeVar("Body", bound=BaseModel)

_STATUS: dict[type[FlightmodeError], int] = {
    NotAllowed: 403,
    RequestWrong: 400,
    RequestOpen: 409,
    DrainRefused: 409,
    DrillRefused: 409,
    RequestUnknown: 404,
    AgentUnavailable: 503,
    StoreUnknown: 503,
    RecordUnavailable: 503,
}


def make_app(
    face: AgentStateReader,
    store: Store,
    cluster: str,
    access: AccessControl,
    records: ClusterRecords | None = None,
    beside: StewardFiles | None = None,
    processes: ProcessRoutes | None = None,
    inbox: ReportInbox | None = None,
    *,
    secrets_dir: Path | None = None,
    record: RecordRoutes | None = None,
    drills: DrillApiSettings | None = None,
    outside: ExternalSources | None = None,
) -> Starlette:
    """Build one node's ASGI application.

    Without `records`, proxies must ask another node.  `beside` reads the local steward's files.
    Without `processes`, the node reports no proxy's release.  Without `inbox`, it expects no
    proxy, no website and no web entry.
    """
    sources = of_alerts.AlertSources(store, cluster, beside)
    inbox = inbox or ReportInbox(face.now_s)
    handlers = _Handlers(face, store, cluster, access, sources, inbox, face.now_s())
    kept = ResponseCache(face)
    releases = processes or ProcessRoutes(face.now_s, apps=())
    reports = TrafficRoutes(inbox)

    def note(request: HttpRequest) -> None:
        releases.record_proxy_release(request)
        reports.record_proxy_contact(request)

    proxies = EtcdGatewayRoutes(records, cluster, note)
    linked = AckLinkRoutes(face, sources, access.link_secrets, access.people)
    homes: dict[str, object] = {CLIENTS: LegacyClientsRoutes(inbox), PROCESSES: releases}
    homes[PASSWORDS] = PasswordRoutes(secrets_dir)
    homes[major_upgrade.PATH] = MajorUpgradeRoutes(face, store, cluster)
    homes[planned_stop.PATH] = PlannedStopRoutes(inbox)
    homes |= dict.fromkeys((TRAFFIC_PATH, SITES_PATH, CAUSES_PATH), reports)
    aid = FirstAidRoutes(face, sources)
    homes |= dict.fromkeys((first_aid.PATH, first_aid.REPORT_PATH), aid)
    homes |= dict.fromkeys((each.path for each in ENTRY_ENDPOINTS), EntryRoutes(inbox.entries))
    homes |= dict.fromkeys(("/jobs", "/jobs/{job}"), JobRoutes(face, sources))
    record = record or RecordRoutes()
    homes |= dict.fromkeys((each.path for each in RECORD_ENDPOINTS), record)
    homes |= dict.fromkeys((NEWS_PATH, DEPLOYS_PATH), RecordIngestRoutes(face, record.changes, inbox))
    of_drills = DrillRoutes(face, DrillRecords(store, cluster), inbox, drills or DrillApiSettings())
    homes |= dict.fromkeys((each.path for each in DRILL_ENDPOINTS), of_drills)
    dashboard = DashboardRoutes(DashboardSources(face, sources, inbox, aid, record, outside))
    homes |= dict.fromkeys((each.path for each in DASHBOARD_ENDPOINTS), dashboard)

    def handler_of(one: Endpoint) -> Handler:
        home = homes.get(one.path, linked if one.signed else proxies if one.reads else handlers)
        handler: Handler = getattr(home, one.name)
        return _require_access(
            one, access, kept.wrap_handler(handler, is_authenticated) if one.is_cacheable else handler
        )

    return _build_starlette_app([HttpRoute(each.path, handler_of(each), methods=[each.method]) for each in ENDPOINTS])


def _build_starlette_app(routes: list[HttpRoute]) -> Starlette:
    errors: dict[Any, Any] = {
        FlightmodeError: _handle_flightmode_error,
        HTTPException: _handle_http_error,
        ClientDisconnect: _handle_disconnect,
    }
    return Starlette(routes=routes, middleware=[Middleware(add_security_headers)], exception_handlers=errors)


def _require_access(one: Endpoint, access: AccessControl, handler: Handler) -> Handler:
    """Wrap a handler, so that it only sees the callers that its endpoint admits."""
    callers = one.list_callers(has_public_status=access.has_public_status)

    async def answer(request: HttpRequest) -> Response:
        access.authorize(request, callers, changes=one.is_mutating)
        if one.is_mutating and one.body is None:
            # A request that is malformed or cut off must change nothing.
            await bodies.parse_body(request, bodies.Ignored)
        response = await handler(request)
        if one.verdict and not (access.has_public_status or is_authenticated(request)):
            return JSONResponse({"ok": response.status_code == 200}, response.status_code)
        return response

    return answer


async def _handle_disconnect(request: HttpRequest, _: Exception) -> Response:
    return await _handle_flightmode_error(request, RequestWrong("the request is incomplete"))


async def _handle_flightmode_error(_: HttpRequest, failure: Exception) -> Response:
    assert isinstance(failure, FlightmodeError)
    kinds = (_STATUS[kind] for kind in type(failure).__mro__ if kind in _STATUS)
    return JSONResponse(bodies.build_error_body(failure).model_dump(), next(kinds, 500))


async def _handle_http_error(_: HttpRequest, failure: Exception) -> Response:
    assert isinstance(failure, HTTPException)
    wrong = RequestWrong(failure.detail, hint="flightmode --help")
    body = bodies.build_error_body(wrong).model_dump()
    return JSONResponse(body, failure.status_code, headers=failure.headers)


@dataclass(frozen=True, slots=True)
class _Handlers:
    """One method for each endpoint of the table."""

    face: AgentStateReader
    store: Store
    cluster: str
    access: AccessControl
    sources: of_alerts.AlertSources
    inbox: ReportInbox
    began_s: float

    # ------------------------------------------------------------------ what is

    async def index(self, _: HttpRequest) -> Response:
        return HTMLResponse(render_index_page(ENDPOINTS))

    async def openapi(self, _: HttpRequest) -> Response:
        view = self.face.view
        return JSONResponse(build_openapi_document(ENDPOINTS, "" if view is None else view.version))

    async def status(self, request: HttpRequest) -> Response:
        view = self._require_view()
        answer = build_cluster_status(view, self.face.decision, self.face.now_s(), self.inbox.current_evidence())
        if not is_authenticated(request):
            answer = redact_status(answer)
        return JSONResponse(answer.model_dump(mode="json"))

    async def primary(self, _: HttpRequest) -> Response:
        view = self._require_fresh_view()
        state = view.store.state
        return _respond_200_or_503(
            is_writable_primary(view),
            bodies.PrimaryAnswer(node=view.me.name, term=None if state is None else state.term),
        )

    async def replica(self, request: HttpRequest) -> Response:
        view = self._require_fresh_view()
        limit = _parse_int_param(request, "lag")
        lag = _lag_bytes(view)
        near = limit is None or (lag is not None and lag <= limit)
        answer = bodies.ReplicaAnswer(node=view.me.name, lag_bytes=lag)
        return _respond_200_or_503(is_streaming_standby(view, view.me.name) and near, answer)

    async def health(self, request: HttpRequest) -> Response:
        view = self._require_fresh_view()
        reason, strict = unhealthy_reason(view), "strict" in request.query_params
        findings = findings_at(view, view.now_s, self.inbox.current_evidence())
        codes = tuple(dict.fromkeys(each.code for each in findings))
        beside = self.sources.beside
        answer = bodies.HealthAnswer(
            node=view.me.name,
            reason=reason,
            green=not codes,
            lacking=codes,
            speaks=None if beside is None else beside.can_send_alerts(),
        )
        return _respond_200_or_503(reason is None and not (strict and codes), answer)

    async def metrics(self, _: HttpRequest) -> Response:
        kind = "text/plain; version=0.0.4"
        return PlainTextResponse(NodeMetrics(self.face, self.inbox.current_evidence()).render(), media_type=kind)

    async def history(self, request: HttpRequest) -> Response:
        count = _parse_int_param(request, "count") or 20
        entries = await read_leader_history(self.store, self.cluster, count)
        return JSONResponse([codec.to_data(each) for each in entries])

    async def why(self, request: HttpRequest) -> Response:
        count = _parse_int_param(request, "count") or 20
        return JSONResponse([asdict(each) for each in self.face.recent_decisions(count)])

    async def outcome(self, request: HttpRequest) -> Response:
        standing = await read_request_progress(self.store, self.cluster, request.path_params["id"])
        return JSONResponse(bodies.build_outcome_body(standing).model_dump())

    async def backups(self, _: HttpRequest) -> Response:
        answer = await build_backups_answer(self.store, self.cluster, self.face.wall_s())
        return JSONResponse(answer.model_dump(mode="json"))

    async def alerts(self, _: HttpRequest) -> Response:
        people = self._require_view().policy.people
        answer = await of_alerts.build_alerts_answer(self.sources, people, self.face.wall_s())
        return JSONResponse(answer.model_dump(mode="json"))

    async def alerts_copy(self, _: HttpRequest) -> Response:
        beside, node = self.sources.beside, self._require_view().me.name
        copy = None if beside is None else beside.export_alert_book(node)
        if copy is None:
            raise RequestUnknown(f"{node} has no record of alerts", hint="flightmode alerts")
        return Response(codec.dump(copy), media_type="application/json")

    async def deeds(self, _: HttpRequest) -> Response:
        found = await deeds.read_audit_entries(self.store, self.cluster)
        return JSONResponse([each.model_dump() for each in found])

    async def readings(self, _: HttpRequest) -> Response:
        answer = await of_alerts.build_readings_answer(self.store, self.cluster)
        return JSONResponse(answer.model_dump(mode="json"))

    async def limits(self, _: HttpRequest) -> Response:
        running_s = self.face.now_s() - self.began_s
        answer = await build_limits_answer(self.store, self.cluster, self.face.wall_s(), running_s)
        return JSONResponse(answer.model_dump(mode="json"))

    async def consumers(self, _: HttpRequest) -> Response:
        state = self._require_view().store.state
        leader = "" if state is None else state.leader
        answer = await build_consumers_answer(self.store, self.cluster, leader, self.face.wall_s())
        return JSONResponse(answer.model_dump(mode="json"))

    # ------------------------------------------------------------------ what is asked for

    async def acknowledge(self, request: HttpRequest) -> Response:
        caller = caller_of(request).name
        body = await bodies.parse_body(request, of_alerts.Acknowledge)
        wall_s = self.face.wall_s()
        done = await of_alerts.acknowledge(self.sources, body, caller, wall_s)
        return JSONResponse(done.model_dump(), 202)

    async def test_alerts(self, _: HttpRequest) -> Response:
        done = await of_alerts.request_test_alarm(self.store, self.cluster, self.face.wall_s())
        return JSONResponse(done.model_dump(), 202)

    async def fly(self, request: HttpRequest) -> Response:
        caller = caller_of(request).name
        body, wall_s = await bodies.parse_body(request, of_alerts.FlyBody), self.face.wall_s()
        flight = await of_alerts.start_flight(self.store, self.cluster, body, caller, wall_s)
        return JSONResponse(flight.model_dump(), 202)

    async def land(self, _: HttpRequest) -> Response:
        flight = await of_alerts.end_flight(self.store, self.cluster, self.face.wall_s())
        return JSONResponse(flight.model_dump(), 202)

    async def back_up(self, request: HttpRequest) -> Response:
        caller = caller_of(request).name
        body = await bodies.parse_body(request, BackupWish)
        accepted = await request_backup(self.store, self.cluster, body, caller)
        return JSONResponse(accepted.model_dump(), 202)

    async def rehearse(self, request: HttpRequest) -> Response:
        caller = caller_of(request).name
        await bodies.parse_body(request, RehearsalBody)
        accepted = await request_rehearsal(self.store, self.cluster, caller)
        return JSONResponse(accepted.model_dump(), 202)

    async def switchover(self, request: HttpRequest) -> Response:
        caller = caller_of(request).name
        body = await bodies.parse_body(request, bodies.Switchover)
        if body.to is not None:
            self._check_database_node(body.to)
        return await self._submit_request(RequestKind.SWITCHOVER, body.to, caller, within_s=body.within_s)

    async def failover(self, request: HttpRequest) -> Response:
        caller = caller_of(request).name
        body = await bodies.parse_body(request, bodies.Failover)
        self._check_database_node(body.to)
        if not body.accept_data_loss:
            text = "a failover may lose acknowledged commits: set accept_data_loss to continue"
            raise RequestWrong(text, hint="flightmode switchover")
        view = self._require_view()
        if body.to == (view.store.state.leader if view.store.state else None):
            raise RequestWrong(f"{body.to} is already the leader")
        return await self._submit_request(RequestKind.FAILOVER, body.to, caller)

    async def pause(self, request: HttpRequest) -> Response:
        caller, body = caller_of(request), await bodies.parse_body(request, bodies.Pause)
        wall_s, log = self.face.wall_s(), None
        if caller.kind is CallerKind.DEPUTY:
            log = await read_audit_log(self.store, self.cluster)
            deeds.check_deputy_may_pause(log.deeds, body.for_s, wall_s, self.access.owner)
        return await self._submit_request(RequestKind.PAUSE, None, caller.name, wall_s + body.for_s, log=log)

    async def resume(self, request: HttpRequest) -> Response:
        caller = caller_of(request).name
        return await self._submit_request(RequestKind.RESUME, None, caller)

    async def restart(self, request: HttpRequest) -> Response:
        return await self._submit_node_request(request, RequestKind.RESTART)

    async def reload(self, request: HttpRequest) -> Response:
        return await self._submit_node_request(request, RequestKind.RELOAD)

    async def reinit(self, request: HttpRequest) -> Response:
        return await self._submit_node_request(request, RequestKind.REINIT)

    async def _submit_node_request(self, request: HttpRequest, kind: RequestKind) -> Response:
        caller = caller_of(request)
        body = await bodies.parse_body(request, bodies.OneNode)
        self._check_database_node(body.node)
        state = self._require_view().store.state
        by_deputy = caller.kind is CallerKind.DEPUTY
        if by_deputy and (state is None or state.leader == body.node):
            raise NotAllowed("a deputy may restart a standby, not the primary")
        # Pass the limit on: the node may be the leader by the time it reads the request.
        return await self._submit_request(kind, body.node, caller.name, standby_only=by_deputy)

    async def _submit_request(
        self,
        kind: RequestKind,
        node: str | None,
        caller: str,
        until_wall_s: float | None = None,
        within_s: float | None = None,
        *,
        standby_only: bool = False,
        log: AuditLog | None = None,
    ) -> Response:
        """Record a request.  With `log`, it is only accepted together with its entry there."""
        wall_s = self.face.wall_s()
        expires_wall_s = wall_s + (within_s or PATIENCE_S[kind])
        name = uuid.uuid4().hex
        wish = ClusterRequest(name, kind, node, caller, expires_wall_s, until_wall_s, standby_only)
        deed = deeds.build_audit_entry(wish, wall_s)
        if log is None:
            await store_request(self.store, self.cluster, wish, wall_s)
            await deeds.append_audit_entry(self.store, self.cluster, deed)
        else:
            entry = log.unchanged, log.build_put(log.deeds.add_missing_entries((deed,)))
            await store_request(self.store, self.cluster, wish, wall_s, entry)
        accepted = bodies.Accepted(id=wish.id, kind=kind, expires_wall_s=wish.expires_wall_s)
        return JSONResponse(accepted.model_dump(), 202, {"Location": f"/requests/{wish.id}"})

    # ------------------------------------------------------------------ the agent's eyes

    def _require_view(self) -> View:
        view = self.face.view
        if view is None:
            raise AgentUnavailable("the agent has just started and has not observed the cluster yet")
        return view

    def _require_fresh_view(self) -> View:
        """Return the last view, advanced to now.  Raises AgentUnseen if it is too old."""
        view, now_s = self._require_view(), self.face.now_s()
        age_s = now_s - view.now_s
        if age_s > STALL_S:
            raise AgentUnavailable(f"the agent has not observed the cluster for {age_s:.1f} s")
        return advance_view(view, now_s)

    def _check_database_node(self, name: str) -> None:
        databases = self._require_view().policy.database_nodes
        if name not in databases:
            text = f"{name!r} is not a database node; choose from: {', '.join(databases)}"
            raise RequestWrong(text)


def _respond_200_or_503(yes: bool, answer: BaseModel) -> Response:
    return JSONResponse({"ok": yes, **answer.model_dump()}, 200 if yes else 503)


def _lag_bytes(view: View) -> int | None:
    """Return how far replay is behind the leader's last published position."""
    state = view.store.state
    leader = None if state is None else view.store.find_member(state.leader)
    if leader is None or not leader.position:
        return None
    return max(int(leader.position) - int(view.server.replayed), 0)


def _parse_int_param(request: HttpRequest, name: str) -> int | None:
    text = request.query_params.get(name)
    if text is None:
        return None
    if not (text.isascii() and text.isdigit() and len(text) < 20):
        raise RequestWrong(f"{name} must be a whole number, found {text[:40]!r}")
    return int(text)
