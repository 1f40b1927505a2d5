"""The endpoints of the web entry."""

from typing import Final

from pydantic import BaseModel

from flightmode.api.endpoint import Endpoint
from flightmode.api.server.auth import ENTRIES, OWNER_OR_DEPUTY, WITNESS
from flightmode.model import entry_overview
from flightmode.model.entry import REPORT_PATH
from flightmode.parts.entry.api import routes

_NO_ENTRY: Final = {404: "This node's flightmode.toml has no `[entry]`."}
_WISHED: Final = {
    202: "Recorded. An entry follows it once its report in `GET /entry` `obeys` this revision.",
    400: "The request names an unknown machine, or is incomplete.",
    **_NO_ENTRY,
    503: "etcd did not answer, so the request may or may not be recorded. It may be repeated.",
}


def _build_post_endpoint(path: str, name: str, summary: str, body: type[BaseModel], refusal: str = "") -> Endpoint:
    answers = _WISHED | ({409: refusal} if refusal else {})
    return Endpoint("POST", path, name, summary, answers, routes.WishAccepted, body)


ENTRY_ENDPOINTS: Final = (
    Endpoint(
        "GET",
        entry_overview.PATH,
        "entry",
        "The web entries' reports, the nodes' probes, the DNS records and the certificate.",
        {200: "What this node knows. It does not need etcd.", **_NO_ENTRY},
        routes.EntryAnswer,
        live=True,
        admits=OWNER_OR_DEPUTY | WITNESS,
    ),
    Endpoint(
        "POST",
        REPORT_PATH,
        "hear_entry",
        "For web entries: report the state of HAProxy, and get the drains and the certificate.",
        {200: "The entry's orders.", 400: "The report is incomplete.", **_NO_ENTRY},
        routes.OrdersAnswer,
        routes.EntryReportBody,
        hears=True,
        admits=ENTRIES,
    ),
    _build_post_endpoint(
        entry_overview.DRAIN_PATH,
        "drain",
        "Send no new requests to the application on a machine.",
        routes.DrainBody,
        "No other machine's application is known to be up.",
    ),
    _build_post_endpoint(entry_overview.UNDRAIN_PATH, "undrain", "End a machine's drain.", routes.UndrainBody),
    _build_post_endpoint(
        entry_overview.MAINTENANCE_PATH,
        "maintenance",
        "Show the maintenance page on every entry, or stop showing it.",
        routes.MaintenanceBody,
    ),
    _build_post_endpoint(
        entry_overview.TRIAL_PATH,
        "try_dns",
        "Make each database node write a test record at the DNS provider, and read it back.",
        routes.TrialBody,
    ),
)
