"""`/major-upgrade`: asks the cluster for another PostgreSQL major, and shows how far it is."""

import uuid
from dataclasses import dataclass

from pydantic import Field
from starlette.requests import Request as HttpRequest
from starlette.responses import JSONResponse, Response

from flightmode.api.routes import audit_log, bodies
from flightmode.api.routes.alerts import read_latest_flight
from flightmode.api.routes.operator_requests import PATIENCE_S, store_request
from flightmode.api.routes.status import major_status
from flightmode.api.server.auth import caller_of
from flightmode.api.state.agent_state import AgentStateReader
from flightmode.errors import AgentUnavailable, RequestOpen
from flightmode.model.cluster_state import ClusterRequest, RequestKind
from flightmode.parts.drills.store.records import DrillRecords
from flightmode.store.port import Store


class MajorUpgradeWish(bodies.StrictBody):
    """Upgrade PostgreSQL to a newer major version."""

    major: int = Field(ge=15, le=99, description="The new major.")
    within_s: float = Field(gt=0, le=86400, description="Give up if clients have been held for this long.")


@dataclass(frozen=True, slots=True)
class MajorUpgradeRoutes:
    """Handles /major-upgrade.  The leader checks all else when it reads the request."""

    face: AgentStateReader
    store: Store
    cluster: str

    async def major_upgrade(self, _: HttpRequest) -> Response:
        view = self.face.view
        if view is None or view.store.read_s < 0:
            raise AgentUnavailable("the agent has not read the cluster's state yet")
        return JSONResponse(major_status(view, self.face.wall_s()).model_dump(mode="json"))

    async def ask_for_major_upgrade(self, request: HttpRequest) -> Response:
        caller, kind = caller_of(request).name, RequestKind.MAJOR_UPGRADE
        body, wall_s = await bodies.parse_body(request, MajorUpgradeWish), self.face.wall_s()
        flight = await read_latest_flight(self.store, self.cluster)
        if flight is not None and flight.is_flying(wall_s):
            raise RequestOpen("a flight is on, so the owner could not help", hint="flightmode land")
        drills = (await DrillRecords(self.store, self.cluster).read()).value
        if drills.request is not None or drills.running is not None:
            raise RequestOpen("a drill is running", hint="flightmode drill --help")
        name, ends_s = uuid.uuid4().hex, wall_s + PATIENCE_S[kind]
        wish = ClusterRequest(name, kind, None, caller, ends_s, major=body.major, within_s=body.within_s)
        await store_request(self.store, self.cluster, wish, wall_s)
        await audit_log.append_audit_entry(self.store, self.cluster, audit_log.build_audit_entry(wish, wall_s))
        accepted = bodies.Accepted(id=name, kind=kind, expires_wall_s=ends_s)
        return JSONResponse(accepted.model_dump(), 202, {"Location": f"/requests/{name}"})
