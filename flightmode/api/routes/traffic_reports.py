"""Takes what proxies and stewards report about the customers, and the confirmations of a planned stop."""

from dataclasses import dataclass
from typing import Final

from pydantic import BaseModel, ConfigDict, Field
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.endpoint import GET, POST, REPORT_ANSWERS, ApiAnswer, Route
from flightmode.api.routes import bodies
from flightmode.api.server.auth import OWNER, OWNER_OR_PROXY, PROXIES, WITNESS, caller_of
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.health.facts import Heard
from flightmode.model.traffic import proxy_stop_confirmations
from flightmode.model.traffic.customer_verdict import CAUSES_PATH, SITES_PATH, HarmCauses, WebsiteChecks
from flightmode.model.traffic.proxy_stop_confirmations import StopConfirmation
from flightmode.model.traffic.proxy_traffic import PATH, ProxyTraffic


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


class ConfirmationBody(BaseModel):
    """A proxy's confirmation.  Unknown fields are ignored: the sender may be a newer release."""

    model_config = ConfigDict(frozen=True)

    process: str = Field(max_length=100, description="The `process` of the proxy's reports.")
    term: int = Field(ge=0, description="The term of the primary that is about to stop.")
    revision: int = Field(ge=0, description="etcd's revision at which the proxy read that.")
    idle: bool = Field(description="Whether all of the proxy's transactions have ended.")


class TrafficAnswer(ApiAnswer):
    """What this node knows of the proxies."""

    proxies: tuple[Heard, ...] = Field(description="The last sign of life of each process.")


_RECEIVE_TRAFFIC: Final = POST(
    PATH,
    "hear_traffic",
    "For proxies: report what clients got in the last minute.",
    REPORT_ANSWERS,
    body=TrafficBody,
    hears=True,
    admits=PROXIES,
)
_GET_TRAFFIC: Final = GET(
    PATH,
    "traffic",
    "The last report of each proxy: successes, errors by SQLSTATE, and waits.",
    {200: "The reports."},
    TrafficAnswer,
    live=True,
    admits=OWNER_OR_PROXY | WITNESS,
)
_CONFIRM_STOP: Final = POST(
    proxy_stop_confirmations.PATH,
    "confirm_stop",
    "For proxies: confirm to the leader that new transactions wait for its planned stop.",
    REPORT_ANSWERS,
    body=ConfirmationBody,
    hears=True,
    admits=PROXIES,
)
_RECEIVE_SITES: Final = POST(
    SITES_PATH,
    "hear_sites",
    "For stewards: report whether the user's own websites answer.",
    REPORT_ANSWERS,
    body=SitesBody,
    admits=OWNER | WITNESS,
)
_RECEIVE_CAUSES: Final = POST(
    CAUSES_PATH,
    "hear_causes",
    "For the leader's steward: report what holds clients up in PostgreSQL.",
    REPORT_ANSWERS,
    body=CausesBody,
    admits=OWNER,
)


@dataclass(frozen=True, slots=True)
class TrafficRoutes:
    """Handles /traffic, /planned-stop, /sites and /causes."""

    inbox: ReportInbox

    def list_routes(self) -> list[Route]:
        return [
            (_RECEIVE_TRAFFIC, self.receive_traffic),
            (_GET_TRAFFIC, self.get_traffic),
            (_CONFIRM_STOP, self.confirm_stop),
            (_RECEIVE_SITES, self.receive_sites),
            (_RECEIVE_CAUSES, self.receive_causes),
        ]

    async def receive_traffic(self, request: Request) -> Response:
        name = caller_of(request).name
        self.inbox.record_proxy_report(Heard(name, 0.0, (await bodies.parse_body(request, TrafficBody)).traffic))
        return Response(status_code=204)

    async def get_traffic(self, _: Request) -> Response:
        answer = TrafficAnswer(proxies=self.inbox.current_evidence().proxies)
        return JSONResponse(answer.model_dump(mode="json"))

    async def confirm_stop(self, request: Request) -> Response:
        body = await bodies.parse_body(request, ConfirmationBody)
        said = StopConfirmation(body.process, body.term, body.revision, body.idle)
        self.inbox.record_stop_confirmation(caller_of(request).name, said)
        return Response(status_code=204)

    async def receive_sites(self, request: Request) -> Response:
        node = caller_of(request).name
        self.inbox.record_site_checks(node, (await bodies.parse_body(request, SitesBody)).sites)
        return Response(status_code=204)

    async def receive_causes(self, request: Request) -> Response:
        self.inbox.record_stall_causes((await bodies.parse_body(request, CausesBody)).causes)
        return Response(status_code=204)

    def record_proxy_contact(self, request: Request) -> None:
        """Remember that a proxy asked for the primary.  It is alive, even if no report arrives."""
        caller = caller_of(request)
        if caller.kind in PROXIES:
            self.inbox.record_proxy_report(Heard(caller.name, 0.0))
