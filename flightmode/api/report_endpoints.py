"""The endpoints for the reports of proxies and stewards, and for first aid."""

from typing import Final

from flightmode.api.endpoint import Endpoint
from flightmode.api.routes import alerts, first_aid, legacy_proxy_reports, planned_stop, traffic_reports
from flightmode.api.server.auth import OWNER, OWNER_OR_DEPUTY, OWNER_OR_PROXY, PROXIES, WITNESS
from flightmode.model.customer_verdict import CAUSES_PATH, SITES_PATH
from flightmode.model.first_aid import PATH as AID_PATH
from flightmode.model.first_aid import REPORT_PATH as AID_REPORT_PATH
from flightmode.model.planned_stop import PATH as STOP_PATH
from flightmode.model.proxy_traffic import PATH as TRAFFIC_PATH

_HEARD: Final = {204: "Received.", 400: "The report is incomplete."}

REPORT_ENDPOINTS: Final = (
    Endpoint(
        "POST",
        legacy_proxy_reports.PATH,
        "hear",
        "For old proxies: report that clients are waiting for a server or were refused.",
        {204: "Received. The node keeps the report for 30 seconds.", 400: "The report is incomplete."},
        body=legacy_proxy_reports.ClientsBody,
        hears=True,
        admits=PROXIES,
    ),
    Endpoint(
        "GET",
        legacy_proxy_reports.PATH,
        "clients",
        "The reports that proxies sent to this node about waiting or refused clients.",
        {200: "The reports. A proxy with no entry has reported no trouble."},
        legacy_proxy_reports.ClientsAnswer,
        admits=OWNER_OR_PROXY | WITNESS,
    ),
    Endpoint(
        "POST",
        TRAFFIC_PATH,
        "hear_traffic",
        "For proxies: report what clients got in the last minute.",
        _HEARD,
        body=traffic_reports.TrafficBody,
        hears=True,
        admits=PROXIES,
    ),
    Endpoint(
        "GET",
        TRAFFIC_PATH,
        "traffic",
        "The last report of each proxy: successes, errors by SQLSTATE, and waits.",
        {200: "The reports."},
        traffic_reports.TrafficAnswer,
        admits=OWNER_OR_PROXY | WITNESS,
    ),
    Endpoint(
        "POST",
        STOP_PATH,
        "confirm_stop",
        "For proxies: confirm to the leader that new transactions wait for its planned stop.",
        _HEARD,
        body=planned_stop.ConfirmationBody,
        hears=True,
        admits=PROXIES,
    ),
    Endpoint(
        "POST",
        SITES_PATH,
        "hear_sites",
        "For stewards: report whether the user's own websites answer.",
        _HEARD,
        body=traffic_reports.SitesBody,
        admits=OWNER | WITNESS,
    ),
    Endpoint(
        "POST",
        CAUSES_PATH,
        "hear_causes",
        "For the leader's steward: report what holds clients up in PostgreSQL.",
        _HEARD,
        body=traffic_reports.CausesBody,
        admits=OWNER,
    ),
    Endpoint(
        "GET",
        AID_PATH,
        "first_aid",
        "The remedies that would help now, and those that were applied.",
        {200: "What this node knows. It does not need etcd."},
        first_aid.AidAnswer,
        queries=(("acts", "With `no`, the answer leaves out `acts`."),),
        live=True,
        admits=OWNER_OR_DEPUTY | WITNESS,
    ),
    Endpoint(
        "POST",
        AID_PATH,
        "give_first_aid",
        "Apply remedies of the current plan.",
        {
            202: "Accepted. `GET /first-aid` shows the outcome, with this id as `wish`.",
            400: "The request is incomplete.",
            404: "None of these remedies would help now.",
        },
        alerts.Written,
        first_aid.AidBody,
        admits=OWNER_OR_DEPUTY,
    ),
    Endpoint(
        "POST",
        AID_REPORT_PATH,
        "hear_first_aid",
        "For the primary's steward: report what first aid would do, and what it has done.",
        _HEARD,
        body=first_aid.ReportBody,
    ),
)
