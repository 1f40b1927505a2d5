"""The endpoints of the web entry."""

from typing import Final

from pydantic import BaseModel

from flightmode.api.endpoint import Endpoint
from flightmode.api.server.auth import ENTRIES, OWNER_OR_DEPUTY, WITNESS
from flightmode.model import entry_overview as paths
from flightmode.model.entry import REPORT_PATH
from flightmode.parts.entry.api import routes as entry

_NO_ENTRY: Final = {404: "This node's flightmode.toml has no `[entry]`."}
_WISHED: Final = {
    202: "Recorded. An entry follows it once its report in `GET /entry` `obeys` this revision.",
    400: "The request names an unknown machine, or is incomplete.",
    **_NO_ENTRY,
    503: "etcd did not answer, so the request may or may not be recorded. It may be repeated.",
}


def _wish(path: str, name: str, summary: str, body: type[BaseModel], refusal: str = "") -> Endpoint:
    answers = _WISHED | ({409: refusal} if refusal else {})
    return Endpoint("POST", path, name, summary, answers, entry.WishAccepted, body)


ENTRY_ENDPOINTS: Final = (
    Endpoint(
        "GET",
        paths.PATH,
        "entry",
        "The web entries' reports, the nodes' probes, the DNS records and the certificate.",
        {200: "What this node knows. It does not need etcd.", **_NO_ENTRY},
        entry.EntryAnswer,
        live=True,
        admits=OWNER_OR_DEPUTY | WITNESS,
    ),
    Endpoint(
        "POST",
        REPORT_PATH,
        "hear_entry",
        "For web entries: report the state of HAProxy, and get the drains and the certificate.",
        {200: "The entry's orders.", 400: "The report is incomplete.", **_NO_ENTRY},
        entry.OrdersAnswer,
        entry.EntryReportBody,
        hears=True,
        admits=ENTRIES,
    ),
    _wish(
        paths.DRAIN_PATH,
        "drain",
        "Send no new requests to the application on a machine.",
        entry.DrainBody,
        "No other machine's application is known to be up.",
    ),
    _wish(paths.UNDRAIN_PATH, "undrain", "End a machine's drain.", entry.UndrainBody),
    _wish(
        paths.MAINTENANCE_PATH,
        "maintenance",
        "Show the maintenance page on every entry, or stop showing it.",
        entry.MaintenanceBody,
    ),
    _wish(
        paths.TRIAL_PATH,
        "try_dns",
        "Make each database node write a test record at the DNS provider, and read it back.",
        entry.TrialBody,
    ),
)
