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
from flightmode.api.openapi import description, page
from flightmode.api.routes import alerts as of_alerts
from flightmode.api.routes import audit_log as deeds
from flightmode.api.routes import bodies
from flightmode.api.routes.ack_page import Linked
from flightmode.api.routes.backups import (
    BackupWish,
    RehearsalBody,
    ask_for_backup,
    ask_for_rehearsal,
    backups_of,
)
from flightmode.api.routes.consumers import consumers_of
from flightmode.api.routes.first_aid import Aid
from flightmode.api.routes.limits import limits_of
from flightmode.api.routes.major_upgrade import MajorUpgradeRoutes
from flightmode.api.routes.metrics import Metrics
from flightmode.api.routes.passwords import PATH as PASSWORDS
from flightmode.api.routes.passwords import Passwords
from flightmode.api.routes.planned_stop import PlannedStop
from flightmode.api.routes.processes import PATH as PROCESSES
from flightmode.api.routes.processes import Processes
from flightmode.api.routes.proxy_reads import ForProxies
from flightmode.api.routes.proxy_reports import PATH as CLIENTS
from flightmode.api.routes.proxy_reports import Clients
from flightmode.api.routes.requests import PATIENCE_S, histories, standing_of, write_down
from flightmode.api.routes.status import status_of, without_names
from flightmode.api.routes.traffic import Reports
from flightmode.api.server.auth import Access, Kind, caller_of, is_known
from flightmode.api.server.headers import secured
from flightmode.api.state.agent import AgentFace
from flightmode.api.state.cache import Handler, Kept
from flightmode.api.state.evidence import Inbox
from flightmode.api.state.findings import STALL_S, at, findings_at
from flightmode.api.state.steward_files import Beside
from flightmode.decide.route import holds_primary, streams, unwell
from flightmode.errors import (
    AgentUnseen,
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
from flightmode.model.cluster import Request, RequestKind
from flightmode.model.customers import CAUSES_PATH, SITES_PATH
from flightmode.model.record import DEPLOYS_PATH
from flightmode.model.record_news import NEWS_PATH
from flightmode.model.traffic import PATH as TRAFFIC_PATH
from flightmode.model.view import View
from flightmode.parts.dashboard.api.endpoints import DASHBOARD_ENDPOINTS
from flightmode.parts.dashboard.api.means import Means, Outside
from flightmode.parts.dashboard.api.routes import DashboardRoutes
from flightmode.parts.drills.api.endpoints import DRILL_ENDPOINTS
from flightmode.parts.drills.api.routes import DrillRoutes, DrillSettings
from flightmode.parts.drills.store.records import DrillRecords
from flightmode.parts.entry.api.endpoints import ENTRY_ENDPOINTS
from flightmode.parts.entry.api.routes import EntryRoutes
from flightmode.parts.history.api.endpoints import RECORD_ENDPOINTS
from flightmode.parts.history.api.news_routes import NewsRoutes
from flightmode.parts.history.api.routes import RecordRoutes
from flightmode.parts.jobs.api.routes import JobRoutes
from flightmode.store import codec
from flightmode.store.deeds import AuditLog, read_log
from flightmode.store.port import Store
from flightmode.store.proxy_reads import Records

__all__ = ["Access", "make_app"]

Body = TypeVar("Body", bound=BaseModel)

_STATUS: dict[type[FlightmodeError], int] = {
    NotAllowed: 403,
    RequestWrong: 400,
    RequestOpen: 409,
    DrainRefused: 409,
    DrillRefused: 409,
    RequestUnknown: 404,
    AgentUnseen: 503,
    StoreUnknown: 503,
    RecordUnavailable: 503,
}


def make_app(
    face: AgentFace,
    store: Store,
    cluster: str,
    access: Access,
    records: Records | None = None,
    beside: Beside | None = None,
    processes: Processes | None = None,
    inbox: Inbox | None = None,
    *,
    secrets_dir: Path | None = None,
    record: RecordRoutes | None = None,
    drills: DrillSettings | None = None,
    outside: Outside | None = None,
) -> Starlette:
    """Build one node's ASGI application.

    Without `records`, proxies must ask another node.  `beside` reads the local steward's files.
    Without `processes`, the node reports no proxy's release.  Without `inbox`, it expects no
    proxy, no website and no web entry.
    """
    sources = of_alerts.Sources(store, cluster, beside)
    inbox = inbox or Inbox(face.now_s)
    handlers = _Handlers(face, store, cluster, access, sources, inbox, face.now_s())
    kept = Kept(face)
    releases = processes or Processes(face.now_s, apps=())
    reports = Reports(inbox)

    def note(request: HttpRequest) -> None:
        releases.note(request)
        reports.note(request)

    proxies = ForProxies(records, cluster, note)
    linked = Linked(face, sources, access.link_secrets, access.people)
    homes: dict[str, object] = {CLIENTS: Clients(inbox), PROCESSES: releases}
    homes[PASSWORDS] = Passwords(secrets_dir)
    homes[major_upgrade.PATH] = MajorUpgradeRoutes(face, store, cluster)
    homes[planned_stop.PATH] = PlannedStop(inbox)
    homes |= dict.fromkeys((TRAFFIC_PATH, SITES_PATH, CAUSES_PATH), reports)
    aid = Aid(face, sources)
    homes |= dict.fromkeys((first_aid.PATH, first_aid.REPORT_PATH), aid)
    homes |= dict.fromkeys((each.path for each in ENTRY_ENDPOINTS), EntryRoutes(inbox.entries))
    homes |= dict.fromkeys(("/jobs", "/jobs/{job}"), JobRoutes(face, sources))
    record = record or RecordRoutes()
    homes |= dict.fromkeys((each.path for each in RECORD_ENDPOINTS), record)
    homes |= dict.fromkeys((NEWS_PATH, DEPLOYS_PATH), NewsRoutes(face, record.changes, inbox))
    of_drills = DrillRoutes(face, DrillRecords(store, cluster), inbox, drills or DrillSettings())
    homes |= dict.fromkeys((each.path for each in DRILL_ENDPOINTS), of_drills)
    dashboard = DashboardRoutes(Means(face, sources, inbox, aid, record, outside))
    homes |= dict.fromkeys((each.path for each in DASHBOARD_ENDPOINTS), dashboard)

    def handler_of(one: Endpoint) -> Handler:
        home = homes.get(one.path, linked if one.signed else proxies if one.reads else handlers)
        handler: Handler = getattr(home, one.name)
        return _guarded(one, access, kept.once(handler, is_known) if one.kept else handler)

    return _application(
        [HttpRoute(each.path, handler_of(each), methods=[each.method]) for each in ENDPOINTS]
    )


def _application(routes: list[HttpRoute]) -> Starlette:
    errors: dict[Any, Any] = {
        FlightmodeError: _refusal,
        HTTPException: _http_error,
        ClientDisconnect: _cut_off,
    }
    return Starlette(routes=routes, middleware=[Middleware(secured)], exception_handlers=errors)


def _guarded(one: Endpoint, access: Access, handler: Handler) -> Handler:
    """Wrap a handler, so that it only sees the callers that its endpoint admits."""
    callers = one.list_callers(has_public_status=access.has_public_status)

    async def answer(request: HttpRequest) -> Response:
        access.admit(request, callers, changes=one.changes)
        if one.changes and one.body is None:
            # A request that is malformed or cut off must change nothing.
            await bodies.read(request, bodies.Ignored)
        response = await handler(request)
        if one.verdict and not (access.has_public_status or is_known(request)):
            return JSONResponse({"ok": response.status_code == 200}, response.status_code)
        return response

    return answer


async def _cut_off(request: HttpRequest, _: Exception) -> Response:
    return await _refusal(request, RequestWrong("the request is incomplete"))


async def _refusal(_: HttpRequest, failure: Exception) -> Response:
    assert isinstance(failure, FlightmodeError)
    kinds = (_STATUS[kind] for kind in type(failure).__mro__ if kind in _STATUS)
    return JSONResponse(bodies.error_of(failure).model_dump(), next(kinds, 500))


async def _http_error(_: HttpRequest, failure: Exception) -> Response:
    assert isinstance(failure, HTTPException)
    wrong = RequestWrong(failure.detail, hint="flightmode --help")
    body = bodies.error_of(wrong).model_dump()
    return JSONResponse(body, failure.status_code, headers=failure.headers)


@dataclass(frozen=True, slots=True)
class _Handlers:
    """One method for each endpoint of the table."""

    face: AgentFace
    store: Store
    cluster: str
    access: Access
    sources: of_alerts.Sources
    inbox: Inbox
    began_s: float

    # ------------------------------------------------------------------ what is

    async def index(self, _: HttpRequest) -> Response:
        return HTMLResponse(page(ENDPOINTS))

    async def openapi(self, _: HttpRequest) -> Response:
        view = self.face.view
        return JSONResponse(description(ENDPOINTS, "" if view is None else view.version))

    async def status(self, request: HttpRequest) -> Response:
        view = self._any_view()
        answer = status_of(view, self.face.decision, self.face.now_s(), self.inbox.evidence())
        if not is_known(request):
            answer = without_names(answer)
        return JSONResponse(answer.model_dump(mode="json"))

    async def primary(self, _: HttpRequest) -> Response:
        view = self._fresh_view()
        state = view.store.state
        return _yes_or_no(
            holds_primary(view),
            bodies.PrimaryAnswer(node=view.me.name, term=None if state is None else state.term),
        )

    async def replica(self, request: HttpRequest) -> Response:
        view = self._fresh_view()
        limit = _whole_number(request, "lag")
        lag = _lag_bytes(view)
        near = limit is None or (lag is not None and lag <= limit)
        answer = bodies.ReplicaAnswer(node=view.me.name, lag_bytes=lag)
        return _yes_or_no(streams(view, view.me.name) and near, answer)

    async def health(self, request: HttpRequest) -> Response:
        view = self._fresh_view()
        reason, strict = unwell(view), "strict" in request.query_params
        findings = findings_at(view, view.now_s, self.inbox.evidence())
        codes = tuple(dict.fromkeys(each.code for each in findings))
        beside = self.sources.beside
        answer = bodies.HealthAnswer(
            node=view.me.name,
            reason=reason,
            green=not codes,
            lacking=codes,
            speaks=None if beside is None else beside.speaks(),
        )
        return _yes_or_no(reason is None and not (strict and codes), answer)

    async def metrics(self, _: HttpRequest) -> Response:
        kind = "text/plain; version=0.0.4"
        return PlainTextResponse(Metrics(self.face, self.inbox.evidence()).text(), media_type=kind)

    async def history(self, request: HttpRequest) -> Response:
        count = _whole_number(request, "count") or 20
        entries = await histories(self.store, self.cluster, count)
        return JSONResponse([codec.to_data(each) for each in entries])

    async def why(self, request: HttpRequest) -> Response:
        count = _whole_number(request, "count") or 20
        return JSONResponse([asdict(each) for each in self.face.told(count)])

    async def outcome(self, request: HttpRequest) -> Response:
        standing = await standing_of(self.store, self.cluster, request.path_params["id"])
        return JSONResponse(bodies.outcome_of(standing).model_dump())

    async def backups(self, _: HttpRequest) -> Response:
        answer = await backups_of(self.store, self.cluster, self.face.wall_s())
        return JSONResponse(answer.model_dump(mode="json"))

    async def alerts(self, _: HttpRequest) -> Response:
        people = self._any_view().policy.people
        answer = await of_alerts.alerts_of(self.sources, people, self.face.wall_s())
        return JSONResponse(answer.model_dump(mode="json"))

    async def alerts_copy(self, _: HttpRequest) -> Response:
        beside, node = self.sources.beside, self._any_view().me.name
        copy = None if beside is None else beside.copy(node)
        if copy is None:
            raise RequestUnknown(f"{node} has no record of alerts", hint="flightmode alerts")
        return Response(codec.dump(copy), media_type="application/json")

    async def deeds(self, _: HttpRequest) -> Response:
        found = await deeds.deeds_of(self.store, self.cluster)
        return JSONResponse([each.model_dump() for each in found])

    async def readings(self, _: HttpRequest) -> Response:
        answer = await of_alerts.readings_of(self.store, self.cluster)
        return JSONResponse(answer.model_dump(mode="json"))

    async def limits(self, _: HttpRequest) -> Response:
        running_s = self.face.now_s() - self.began_s
        answer = await limits_of(self.store, self.cluster, self.face.wall_s(), running_s)
        return JSONResponse(answer.model_dump(mode="json"))

    async def consumers(self, _: HttpRequest) -> Response:
        state = self._any_view().store.state
        leader = "" if state is None else state.leader
        answer = await consumers_of(self.store, self.cluster, leader, self.face.wall_s())
        return JSONResponse(answer.model_dump(mode="json"))

    # ------------------------------------------------------------------ what is asked for

    async def acknowledge(self, request: HttpRequest) -> Response:
        caller = caller_of(request).name
        body = await bodies.read(request, of_alerts.Acknowledge)
        wall_s = self.face.wall_s()
        done = await of_alerts.acknowledge(self.sources, body, caller, wall_s)
        return JSONResponse(done.model_dump(), 202)

    async def test_alerts(self, _: HttpRequest) -> Response:
        done = await of_alerts.ask_for_test(self.store, self.cluster, self.face.wall_s())
        return JSONResponse(done.model_dump(), 202)

    async def fly(self, request: HttpRequest) -> Response:
        caller = caller_of(request).name
        body, wall_s = await bodies.read(request, of_alerts.FlyBody), self.face.wall_s()
        flight = await of_alerts.take_off(self.store, self.cluster, body, caller, wall_s)
        return JSONResponse(flight.model_dump(), 202)

    async def land(self, _: HttpRequest) -> Response:
        flight = await of_alerts.land(self.store, self.cluster, self.face.wall_s())
        return JSONResponse(flight.model_dump(), 202)

    async def back_up(self, request: HttpRequest) -> Response:
        caller = caller_of(request).name
        body = await bodies.read(request, BackupWish)
        accepted = await ask_for_backup(self.store, self.cluster, body, caller)
        return JSONResponse(accepted.model_dump(), 202)

    async def rehearse(self, request: HttpRequest) -> Response:
        caller = caller_of(request).name
        await bodies.read(request, RehearsalBody)
        accepted = await ask_for_rehearsal(self.store, self.cluster, caller)
        return JSONResponse(accepted.model_dump(), 202)

    async def switchover(self, request: HttpRequest) -> Response:
        caller = caller_of(request).name
        body = await bodies.read(request, bodies.Switchover)
        if body.to is not None:
            self._database(body.to)
        return await self._ask(RequestKind.SWITCHOVER, body.to, caller, within_s=body.within_s)

    async def failover(self, request: HttpRequest) -> Response:
        caller = caller_of(request).name
        body = await bodies.read(request, bodies.Failover)
        self._database(body.to)
        if not body.accept_data_loss:
            text = "a failover may lose acknowledged commits: set accept_data_loss to continue"
            raise RequestWrong(text, hint="flightmode switchover")
        view = self._any_view()
        if body.to == (view.store.state.leader if view.store.state else None):
            raise RequestWrong(f"{body.to} is already the leader")
        return await self._ask(RequestKind.FAILOVER, body.to, caller)

    async def pause(self, request: HttpRequest) -> Response:
        caller, body = caller_of(request), await bodies.read(request, bodies.Pause)
        wall_s, log = self.face.wall_s(), None
        if caller.kind is Kind.DEPUTY:
            log = await read_log(self.store, self.cluster)
            deeds.check_pause(log.deeds, body.for_s, wall_s, self.access.owner)
        return await self._ask(RequestKind.PAUSE, None, caller.name, wall_s + body.for_s, log=log)

    async def resume(self, request: HttpRequest) -> Response:
        caller = caller_of(request).name
        return await self._ask(RequestKind.RESUME, None, caller)

    async def restart(self, request: HttpRequest) -> Response:
        return await self._of_node(request, RequestKind.RESTART)

    async def reload(self, request: HttpRequest) -> Response:
        return await self._of_node(request, RequestKind.RELOAD)

    async def reinit(self, request: HttpRequest) -> Response:
        return await self._of_node(request, RequestKind.REINIT)

    async def _of_node(self, request: HttpRequest, kind: RequestKind) -> Response:
        caller = caller_of(request)
        body = await bodies.read(request, bodies.OneNode)
        self._database(body.node)
        state = self._any_view().store.state
        by_deputy = caller.kind is Kind.DEPUTY
        if by_deputy and (state is None or state.leader == body.node):
            raise NotAllowed("a deputy may restart a standby, not the primary")
        # Pass the limit on: the node may be the leader by the time it reads the request.
        return await self._ask(kind, body.node, caller.name, standby_only=by_deputy)

    async def _ask(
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
        wish = Request(name, kind, node, caller, expires_wall_s, until_wall_s, standby_only)
        deed = deeds.deed_of(wish, wall_s)
        if log is None:
            await write_down(self.store, self.cluster, wish, wall_s)
            await deeds.noted(self.store, self.cluster, deed)
        else:
            entry = log.unchanged, log.put(log.deeds.with_all((deed,)))
            await write_down(self.store, self.cluster, wish, wall_s, entry)
        accepted = bodies.Accepted(id=wish.id, kind=kind, expires_wall_s=wish.expires_wall_s)
        return JSONResponse(accepted.model_dump(), 202, {"Location": f"/requests/{wish.id}"})

    # ------------------------------------------------------------------ the agent's eyes

    def _any_view(self) -> View:
        view = self.face.view
        if view is None:
            raise AgentUnseen("the agent has just started and has not observed the cluster yet")
        return view

    def _fresh_view(self) -> View:
        """Return the last view, advanced to now.  Raises AgentUnseen if it is too old."""
        view, now_s = self._any_view(), self.face.now_s()
        age_s = now_s - view.now_s
        if age_s > STALL_S:
            raise AgentUnseen(f"the agent has not observed the cluster for {age_s:.1f} s")
        return at(view, now_s)

    def _database(self, name: str) -> None:
        databases = self._any_view().policy.databases
        if name not in databases:
            text = f"{name!r} is not a database node; choose from: {', '.join(databases)}"
            raise RequestWrong(text)


def _yes_or_no(yes: bool, answer: BaseModel) -> Response:
    return JSONResponse({"ok": yes, **answer.model_dump()}, 200 if yes else 503)


def _lag_bytes(view: View) -> int | None:
    """Return how far replay is behind the leader's last published position."""
    state = view.store.state
    leader = None if state is None else view.store.member(state.leader)
    if leader is None or not leader.position:
        return None
    return max(int(leader.position) - int(view.server.replayed), 0)


def _whole_number(request: HttpRequest, name: str) -> int | None:
    text = request.query_params.get(name)
    if text is None:
        return None
    if not (text.isascii() and text.isdigit() and len(text) < 20):
        raise RequestWrong(f"{name} must be a whole number, found {text[:40]!r}")
    return int(text)
