"""`/clients`: the short form of a proxy's report.  Releases before 0.2.0 send and read it."""

from dataclasses import dataclass
from typing import Final

from pydantic import Field
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.endpoint import GET, POST, ApiAnswer, Route
from flightmode.api.routes import bodies
from flightmode.api.server.auth import OWNER_OR_PROXY, PROXIES, WITNESS, caller_of
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.health.facts import Heard
from flightmode.model.text.printable import escape_unprintable
from flightmode.model.traffic.proxy_traffic import NO_ROOM, PoolQueue, PoolTraffic, ProxyTraffic, RecentErrors

PATH: Final = "/clients"
_FRESH_S: Final = 30.0
"""Such a proxy repeats its report every ten seconds while the problem lasts."""


class ClientsBody(bodies.StrictBody):
    """A proxy's report that clients are waiting for a server or were refused."""

    turned_away: int = Field(ge=0, description="How many clients were refused in the last minute.")
    waits_s: float = Field(ge=0, description="How long the first client in the queue has been waiting.")
    served: bool = Field(description="Whether the proxy served other clients in the last minute.")
    why: str = Field("", max_length=300, description="Why the last login to a server failed.")


class ClientsOfProxy(ApiAnswer):
    """The latest `ClientsBody` from one proxy."""

    proxy: str = Field(description="The name on the certificate of the proxy's machine.")
    ago_s: float
    turned_away: int
    waits_s: float
    served: bool
    why: str


class ClientsAnswer(ApiAnswer):
    """Every proxy that has reported to this node in the last 30 seconds."""

    proxies: tuple[ClientsOfProxy, ...]


_RECEIVE_REPORT: Final = POST(
    PATH,
    "hear",
    "For old proxies: report that clients are waiting for a server or were refused.",
    {204: "Received. The node keeps the report for 30 seconds.", 400: "The report is incomplete."},
    body=ClientsBody,
    hears=True,
    admits=PROXIES,
)
_LIST_REPORTS: Final = GET(
    PATH,
    "clients",
    "The reports that proxies sent to this node about waiting or refused clients.",
    {200: "The reports. A proxy with no entry has reported no trouble."},
    ClientsAnswer,
    admits=OWNER_OR_PROXY | WITNESS,
)


@dataclass(frozen=True, slots=True)
class LegacyClientsRoutes:
    """Handles GET and POST of /clients."""

    inbox: ReportInbox

    def list_routes(self) -> list[Route]:
        return [(_RECEIVE_REPORT, self.receive_report), (_LIST_REPORTS, self.list_reports)]

    async def receive_report(self, request: Request) -> Response:
        name = caller_of(request).name
        self.inbox.record_proxy_report(
            Heard(name, 0.0, _to_traffic_report(await bodies.parse_body(request, ClientsBody)))
        )
        return Response(status_code=204)

    async def list_reports(self, _: Request) -> Response:
        fresh = (each for each in self.inbox.current_evidence().proxies if each.ago_s <= _FRESH_S)
        found = {each.proxy: each for each in map(_to_legacy_report, fresh) if each is not None}
        return JSONResponse(ClientsAnswer(proxies=tuple(found.values())).model_dump())


def _to_traffic_report(body: ClientsBody) -> ProxyTraffic:
    """Convert the report.  It counts as the last one, because none follows when all is well."""
    served, away = int(body.served), body.turned_away
    queue = PoolQueue(oldest_wait_s=body.waits_s, why=body.why)
    refused = RecentErrors(NO_ROOM, body.why or "no room", False, away, away, bursts=2, lasted_s=60.0)
    pool = PoolTraffic("", "", served, queue=queue)
    return ProxyTraffic(pools=(pool,), refused=(refused,), leaving=True)


def _to_legacy_report(heard: Heard) -> ClientsOfProxy | None:
    """Summarize a report.  Returns None if no client waits or was refused."""
    if heard.traffic is None:
        return None
    pools = heard.traffic.pools
    errors = (*heard.traffic.refused, *(one for pool in pools for one in pool.failures))
    away = sum(each.count for each in errors if each.sqlstate == NO_ROOM)
    waits_s = max((pool.queue.oldest_wait_s for pool in pools), default=0.0)
    if not away and waits_s < 1:
        return None
    return ClientsOfProxy(
        proxy=heard.proxy,
        ago_s=heard.ago_s,
        turned_away=away,
        waits_s=waits_s,
        served=any(pool.succeeded for pool in pools),
        why=escape_unprintable(next((pool.queue.why for pool in pools if pool.queue.why), "")),
    )
