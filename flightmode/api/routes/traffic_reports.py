"""Takes what proxies and stewards report about the customers, for the verdict."""

from dataclasses import dataclass

from pydantic import BaseModel, ConfigDict, Field
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.routes import bodies
from flightmode.api.routes.status import ApiAnswer
from flightmode.api.server.auth import PROXIES, caller_of
from flightmode.api.state.report_inbox import ReportInbox
from flightmode.health.customer_evidence import Heard
from flightmode.model.customer_verdict import HarmCauses, WebsiteChecks
from flightmode.model.proxy_traffic import ProxyTraffic


class _Report(BaseModel):
    """A report.  Unknown fields are ignored, because the sender may be a newer release."""

    model_config = ConfigDict(frozen=True, allow_inf_nan=False)


class TrafficBody(_Report):
    """A proxy's report about the last minute."""

    traffic: ProxyTraffic = Field(description="What its clients got.")


class SitesBody(_Report):
    """A steward's report about the user's own websites."""

    sites: WebsiteChecks = Field(description="Its latest request to each site.")


class CausesBody(_Report):
    """The report of the leader's steward about what holds clients up."""

    causes: HarmCauses = Field(description="What it sees in PostgreSQL.")


class TrafficAnswer(ApiAnswer):
    """What this node knows of the proxies."""

    proxies: tuple[Heard, ...] = Field(description="The last sign of life of each process.")


@dataclass(frozen=True, slots=True)
class TrafficRoutes:
    """Handles /traffic, /sites and /causes."""

    inbox: ReportInbox

    async def hear_traffic(self, request: Request) -> Response:
        name = caller_of(request).name
        self.inbox.record_proxy_report(Heard(name, 0.0, (await bodies.parse_body(request, TrafficBody)).traffic))
        return Response(status_code=204)

    async def traffic(self, _: Request) -> Response:
        answer = TrafficAnswer(proxies=self.inbox.current_evidence().proxies)
        return JSONResponse(answer.model_dump(mode="json"))

    async def hear_sites(self, request: Request) -> Response:
        node = caller_of(request).name
        self.inbox.record_site_checks(node, (await bodies.parse_body(request, SitesBody)).sites)
        return Response(status_code=204)

    async def hear_causes(self, request: Request) -> Response:
        self.inbox.record_stall_causes((await bodies.parse_body(request, CausesBody)).causes)
        return Response(status_code=204)

    def record_proxy_contact(self, request: Request) -> None:
        """Remember that a proxy asked for the primary.  An old release gives no other sign."""
        caller = caller_of(request)
        if caller.kind in PROXIES:
            self.inbox.record_proxy_report(Heard(caller.name, 0.0))
