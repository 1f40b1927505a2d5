"""The requests that an agent carries out, such as a switchover, a pause or a restart."""

import uuid
from dataclasses import dataclass
from typing import Final

from pydantic import BaseModel
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.endpoint import POST, REQUEST_ANSWERS, Endpoint, Route
from flightmode.api.routes import audit_log, bodies
from flightmode.api.routes.major_upgrade import MajorUpgradeRoutes
from flightmode.api.routes.record_operator_request import PATIENCE_S, store_request
from flightmode.api.server.auth import OWNER, OWNER_OR_DEPUTY, CallerKind, caller_of
from flightmode.api.state.agent_state_interface import AgentStateReader, require_view
from flightmode.api.state.health_findings import collect_health_facts
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.decide.client_routing import compute_route
from flightmode.decide.only_copy import describe_only_copy
from flightmode.errors import NotAllowed, RequestRefused, RequestWrong
from flightmode.errors.base import LossPreview
from flightmode.errors.node_reports import StandbyWasAhead
from flightmode.health.finding_codes import ServerLibraryMissing
from flightmode.health.server_library_checks import explain_switchover_refusal
from flightmode.model.cluster.cluster_state import ClusterRequest, RequestKind
from flightmode.store.audit_log import AuditLog, read_audit_log
from flightmode.store.port import Store


def _build_post_endpoint(
    path: str, summary: str, body: type[BaseModel] | None, admits: frozenset[CallerKind]
) -> Endpoint:
    return POST(path, path[1:], summary, REQUEST_ANSWERS, bodies.Accepted, body, admits=admits)


_SWITCH_OVER: Final = POST(
    "/switchover",
    "switchover",
    "Make another node the leader, without data loss.",
    REQUEST_ANSWERS | {409: "Another switchover is still open, or the target lacks the server library."},
    bodies.Accepted,
    bodies.Switchover,
    admits=OWNER_OR_DEPUTY,
)
_FAIL_OVER: Final = _build_post_endpoint(
    "/failover", "Promote a node even if it may lack commits.", bodies.Failover, OWNER
)
_PAUSE: Final = _build_post_endpoint(
    "/pause", "Suspend role changes and fencing for a limited time.", bodies.Pause, OWNER_OR_DEPUTY
)
_RESUME: Final = _build_post_endpoint("/resume", "End a pause.", None, OWNER_OR_DEPUTY)
_RESTART: Final = _build_post_endpoint("/restart", "Restart PostgreSQL on a node.", bodies.OneNode, OWNER_OR_DEPUTY)
_RELOAD: Final = _build_post_endpoint("/reload", "Regenerate a node's settings and reload them.", bodies.OneNode, OWNER)
_REINIT: Final = _build_post_endpoint("/reinit", "Copy the leader's data to a node again.", bodies.Reinit, OWNER)


@dataclass(frozen=True, slots=True)
class ClusterRequestRoutes:
    """Checks each request, and records it in etcd."""

    agent: AgentStateReader
    store: Store
    cluster: str
    owner: str
    upgrades: MajorUpgradeRoutes
    inbox: ReportInbox

    def list_routes(self) -> list[Route]:
        return [
            (_SWITCH_OVER, self.switch_over),
            *self.upgrades.list_routes(),
            (_FAIL_OVER, self.fail_over),
            (_PAUSE, self.pause),
            (_RESUME, self.resume),
            (_RESTART, self.restart),
            (_RELOAD, self.reload),
            (_REINIT, self.reinit),
        ]

    async def switch_over(self, request: Request) -> Response:
        caller = caller_of(request).name
        body = await bodies.parse_body(request, bodies.Switchover)
        if body.to is not None:
            self._check_database_node(body.to)
        # The leader's agent can't judge this: only the API has the proxies' reports.
        view = require_view(self.agent)
        facts = collect_health_facts(view, compute_route(view), self.inbox.current_evidence())
        if refusal := explain_switchover_refusal(facts, body.to):
            raise RequestRefused(refusal, hint=ServerLibraryMissing.hint)
        return await self._submit_request(RequestKind.SWITCHOVER, body.to, caller, within_s=body.within_s)

    async def fail_over(self, request: Request) -> Response:
        caller = caller_of(request).name
        body = await bodies.parse_body(request, bodies.Failover)
        self._check_database_node(body.to)
        if not body.accept_data_loss:
            text = "a failover may lose acknowledged commits: set accept_data_loss to continue"
            raise RequestWrong(text, hint="flightmode switchover")
        view = require_view(self.agent)
        is_leader = body.to == (view.store.state.leader if view.store.state else None)
        if body.trust_backups and (body.drop_commits or not is_leader):
            raise RequestWrong("trust_backups is only for the leader, and excludes drop_commits")
        # A leader that lacks WAL waits for one of these (FM634).
        if is_leader and not (body.drop_commits or body.trust_backups):
            raise RequestWrong(f"{body.to} is already the leader")
        return await self._submit_request(
            RequestKind.FAILOVER,
            body.to,
            caller,
            without_witness=body.without_witness,
            drop_commits=body.drop_commits,
            stop_at_any_loss=body.stop_at_any_loss,
            named_loss=body.named_loss,
            preview=None if body.preview is None else LossPreview(body.preview.end, tuple(body.preview.silent)),
            trust_backups=body.trust_backups,
        )

    async def pause(self, request: Request) -> Response:
        caller, body = caller_of(request), await bodies.parse_body(request, bodies.Pause)
        wall_s, log = self.agent.wall_s(), None
        if caller.kind is CallerKind.DEPUTY:
            log = await read_audit_log(self.store, self.cluster)
            audit_log.check_deputy_may_pause(log.deeds, body.for_s, wall_s, self.owner)
        return await self._submit_request(RequestKind.PAUSE, None, caller.name, wall_s + body.for_s, log=log)

    async def resume(self, request: Request) -> Response:
        caller = caller_of(request).name
        return await self._submit_request(RequestKind.RESUME, None, caller)

    async def restart(self, request: Request) -> Response:
        return await self._submit_node_request(request, RequestKind.RESTART)

    async def reload(self, request: Request) -> Response:
        return await self._submit_node_request(request, RequestKind.RELOAD)

    async def reinit(self, request: Request) -> Response:
        body = await bodies.parse_body(request, bodies.Reinit)
        self._check_database_node(body.node)
        store = require_view(self.agent).store
        member = store.find_member(body.node)
        if member is not None and (lost := describe_only_copy(store, member)) and not body.drop_commits:
            text = f"{body.node} has {lost}: save those commits, or set drop_commits (--drop-commits)"
            raise RequestRefused(text, hint=StandbyWasAhead.hint)
        return await self._submit_request(RequestKind.REINIT, body.node, caller_of(request).name)

    async def _submit_node_request(self, request: Request, kind: RequestKind) -> Response:
        caller = caller_of(request)
        body = await bodies.parse_body(request, bodies.OneNode)
        self._check_database_node(body.node)
        state = require_view(self.agent).store.state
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
        without_witness: bool = False,
        drop_commits: bool = False,
        stop_at_any_loss: bool = False,
        named_loss: str | None = None,
        preview: LossPreview | None = None,
        trust_backups: bool = False,
        log: AuditLog | None = None,
    ) -> Response:
        """Record a request.  With `log`, it is only accepted together with its entry there."""
        wall_s = self.agent.wall_s()
        expires_wall_s = wall_s + (within_s or PATIENCE_S[kind])
        name = uuid.uuid4().hex
        asked = ClusterRequest(
            name,
            kind,
            node,
            caller,
            expires_wall_s,
            until_wall_s,
            standby_only,
            without_witness=without_witness,
            drop_commits=drop_commits,
            stop_at_any_loss=stop_at_any_loss,
            named_loss=named_loss,
            preview=preview,
            trust_backups=trust_backups,
        )
        audit_entry = audit_log.build_audit_entry(asked, wall_s)
        if log is None:
            await store_request(self.store, self.cluster, asked, wall_s)
            await audit_log.append_audit_entry(self.store, self.cluster, audit_entry)
        else:
            entry = log.unchanged, log.build_put(log.deeds.add_missing_entries((audit_entry,)))
            await store_request(self.store, self.cluster, asked, wall_s, entry)
        accepted = bodies.Accepted(id=asked.id, kind=kind, expires_wall_s=asked.expires_wall_s)
        return JSONResponse(accepted.model_dump(), 202, {"Location": f"/requests/{asked.id}"})

    def _check_database_node(self, name: str) -> None:
        databases = require_view(self.agent).policy.database_nodes
        if name not in databases:
            text = f"{name!r} is not a database node; choose from: {', '.join(databases)}"
            raise RequestWrong(text)
