"""The endpoints of the web entry, and their answers in a cluster that has none."""

from functools import partial
from typing import Final

from pydantic import BaseModel, ConfigDict, Field
from starlette.requests import Request
from starlette.responses import Response

from flightmode.api.endpoint import GET, POST, ApiAnswer, Endpoint, RecordBody, Route
from flightmode.api.routes import bodies
from flightmode.api.server.auth import ENTRIES, OWNER_OR_DEPUTY, WITNESS
from flightmode.errors import RequestUnknown
from flightmode.model.web import entry_overview
from flightmode.model.web.entry import NEWS_PATH, NEWS_WITHIN_S, REPORT_PATH, EntryReport, OrdersAnswer
from flightmode.model.web.entry_overview import EntryOverview

_NO_ENTRY: Final = {404: "This node's flightmode.toml has no `[entry]`."}
_RECORDED: Final = {
    202: "Recorded. An entry follows it once its report in `GET /entry` `obeys` this revision.",
    400: "The request names an unknown machine, or is incomplete.",
    **_NO_ENTRY,
    503: "etcd did not answer, so the request may or may not be recorded. It may be repeated.",
}


class EntryReportBody(BaseModel):
    """An entry's report.  Unknown fields are ignored, because it may be a newer release."""

    model_config = ConfigDict(frozen=True, allow_inf_nan=False)

    report: EntryReport = Field(description="The state of its HAProxy.")


class EntryAnswer(RecordBody[EntryOverview]):
    """All that this node knows of the web entry."""


class EntryNews(ApiAnswer):
    """When the drains or the maintenance mode last changed."""

    revision: int = Field(description="The revision of the wishes that this node has.")


class DrainBody(bodies.StrictBody):
    """The machine to drain."""

    machine: str
    app_only: bool = Field(False, description="Whether the machine's address stays in DNS.")
    is_behind: bool = Field(False, description="Whether the machine has missed a deploy.")


class UndrainBody(bodies.StrictBody):
    """The machine that gets requests again."""

    machine: str


class MaintenanceBody(bodies.StrictBody):
    """Whether customers get the maintenance page."""

    on: bool


class TrialBody(bodies.StrictBody):
    """An empty object."""


class EntryRequestAccepted(ApiAnswer):
    """The request was recorded."""

    revision: int = Field(description="The revision of the wishes that include it.")
    trial: str = Field(description="The ID of the latest test of the DNS provider.")


def _build_post_endpoint(path: str, name: str, summary: str, body: type[BaseModel], refusal: str = "") -> Endpoint:
    answers = _RECORDED | ({409: refusal} if refusal else {})
    return POST(path, name, summary, answers, EntryRequestAccepted, body)


GET_OVERVIEW: Final = GET(
    entry_overview.PATH,
    "entry",
    "The web entries' reports, the nodes' probes, the DNS records and the certificate.",
    {200: "What this node knows. It does not need etcd.", **_NO_ENTRY},
    EntryAnswer,
    queries=(
        (
            entry_overview.HURRY_QUERY,
            f"If the owner sends it, the entries report more often for {entry_overview.AWAITED_S:g} seconds.",
        ),
    ),
    live=True,
    admits=OWNER_OR_DEPUTY | WITNESS,
)
RECEIVE_REPORT: Final = POST(
    REPORT_PATH,
    "hear_entry",
    "For web entries: report the state of HAProxy, and get the drains and the certificate.",
    {200: "The entry's orders.", 400: "The report is incomplete.", **_NO_ENTRY},
    OrdersAnswer,
    EntryReportBody,
    hears=True,
    admits=ENTRIES,
)
GET_NEWS: Final = GET(
    NEWS_PATH,
    "entry_news",
    f"For web entries: wait up to {NEWS_WITHIN_S:g} seconds for a change of the drains or the maintenance mode.",
    {200: "The revision.", **_NO_ENTRY},
    EntryNews,
    queries=(("known", "The revision of the wishes that the entry has. With any other, the node answers at once."),),
    live=True,
    admits=ENTRIES,
)
DRAIN: Final = _build_post_endpoint(
    entry_overview.DRAIN_PATH,
    "drain",
    "Send no new requests to the application on a machine.",
    DrainBody,
    "No other machine's application is known to be up.",
)
UNDRAIN: Final = _build_post_endpoint(entry_overview.UNDRAIN_PATH, "undrain", "End a machine's drain.", UndrainBody)
SET_MAINTENANCE: Final = _build_post_endpoint(
    entry_overview.MAINTENANCE_PATH,
    "maintenance",
    "Show the maintenance page on every entry, or stop showing it.",
    MaintenanceBody,
)
REQUEST_DNS_TRIAL: Final = _build_post_endpoint(
    entry_overview.TRIAL_PATH,
    "try_dns",
    "Make each database node write a test record at the DNS provider, and read it back.",
    TrialBody,
)


def list_unused_routes() -> list[Route]:
    """Return routes that check the body, and then say that there is no entry."""
    endpoints = GET_OVERVIEW, RECEIVE_REPORT, GET_NEWS, DRAIN, UNDRAIN, SET_MAINTENANCE, REQUEST_DNS_TRIAL
    return [(endpoint, partial(_refuse_request, endpoint)) for endpoint in endpoints]


async def _refuse_request(endpoint: Endpoint, request: Request) -> Response:
    if endpoint.body is not None:
        await bodies.parse_body(request, endpoint.body)
    raise RequestUnknown("this node's flightmode.toml has no [entry]", hint="flightmode provision")
