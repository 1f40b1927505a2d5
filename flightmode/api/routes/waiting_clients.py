"""GET /clients: the proxies whose clients wait or were refused, summarized from their traffic reports."""

from dataclasses import dataclass
from typing import Final

from pydantic import Field
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.endpoint import GET, ApiAnswer, Route
from flightmode.api.server.auth import OWNER_OR_PROXY, WITNESS
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.health.facts import Heard
from flightmode.model.text.printable import escape_unprintable
from flightmode.model.traffic.proxy_traffic import NO_ROOM

PATH: Final = "/clients"
_FRESH_S: Final = 30.0


class ClientsOfProxy(ApiAnswer):
    """One proxy's latest report of waiting or refused clients."""

    proxy: str = Field(description="The name on the certificate of the proxy's machine.")
    ago_s: float = Field(description="The age of the report.")
    turned_away: int = Field(description="How many clients were refused in the last minute.")
    waits_s: float = Field(description="How long the first client in the queue has been waiting.")
    served: bool = Field(description="Whether the proxy served other clients in the last minute.")
    why: str = Field(description="Why the last login to a server failed.")


class ClientsAnswer(ApiAnswer):
    """Every proxy that has reported to this node in the last 30 seconds."""

    proxies: tuple[ClientsOfProxy, ...]


_LIST_REPORTS: Final = GET(
    PATH,
    "clients",
    "The reports that proxies sent to this node about waiting or refused clients.",
    {200: "The reports. A proxy with no entry has reported no trouble."},
    ClientsAnswer,
    admits=OWNER_OR_PROXY | WITNESS,
)


@dataclass(frozen=True, slots=True)
class WaitingClientsRoutes:
    """Handles GET /clients."""

    inbox: ReportInbox

    def list_routes(self) -> list[Route]:
        return [(_LIST_REPORTS, self.list_reports)]

    async def list_reports(self, _: Request) -> Response:
        fresh = (report for report in self.inbox.current_evidence().proxies if report.ago_s <= _FRESH_S)
        by_proxy = {summary.proxy: summary for summary in map(_summarize_report, fresh) if summary is not None}
        return JSONResponse(ClientsAnswer(proxies=tuple(by_proxy.values())).model_dump())


def _summarize_report(heard: Heard) -> ClientsOfProxy | None:
    """Summarize a report.  Returns None if no client waits or was refused."""
    if heard.traffic is None:
        return None
    pools = heard.traffic.pools
    errors = (*heard.traffic.refused, *(failure for pool in pools for failure in pool.failures))
    turned_away = sum(error.count for error in errors if error.sqlstate == NO_ROOM)
    waits_s = max((pool.queue.oldest_wait_s for pool in pools), default=0.0)
    if not turned_away and waits_s < 1:
        return None
    return ClientsOfProxy(
        proxy=heard.proxy,
        ago_s=heard.ago_s,
        turned_away=turned_away,
        waits_s=waits_s,
        served=any(pool.succeeded for pool in pools),
        why=escape_unprintable(next((pool.queue.why for pool in pools if pool.queue.why), "")),
    )
