"""Every endpoint: what it is for, what it takes, what it answers.  The only list of them."""

from typing import Final

from pydantic import BaseModel

from flightmode.api.endpoint import Endpoint
from flightmode.api.report_endpoints import REPORT_ENDPOINTS
from flightmode.api.routes import alerts, bodies, password_rotation, process_releases
from flightmode.api.routes.backups import BackupAccepted, Backups, BackupWish, RehearsalBody
from flightmode.api.routes.major_upgrade import MajorUpgradeWish
from flightmode.api.routes.replication_consumers import ConsumersAnswer
from flightmode.api.routes.resource_limits import LimitsAnswer
from flightmode.api.routes.status import ClusterStatus, MajorStatus
from flightmode.api.server.auth import ANYBODY, KNOWN, OWNER, OWNER_OR_DEPUTY, OWNER_OR_PROXY, WITNESS, CallerKind
from flightmode.model import major_upgrade
from flightmode.parts.dashboard.api.endpoints import DASHBOARD_ENDPOINTS
from flightmode.parts.drills.api.endpoints import DRILL_ENDPOINTS
from flightmode.parts.entry.api.endpoints import ENTRY_ENDPOINTS
from flightmode.parts.history.api.endpoints import RECORD_ENDPOINTS
from flightmode.parts.jobs.api.routes import JobsAnswer, RunsAnswer

_NOT: Final = {400: "The request names an unknown node, or is incomplete."}
_ASKED: Final = {
    202: "Accepted. The outcome is at `Location`.",
    **_NOT,
    409: "Another request of this kind is still open.",
    503: "etcd did not answer, so the request may or may not be recorded. Check before retrying.",
}
_RECORDS: Final = {
    200: "The records, in the format of etcd's gateway.",
    400: "The request is not for exactly this cluster's records.",
    503: "etcd does not answer.",
}


def _build_post_endpoint(
    path: str, summary: str, body: type[BaseModel] | None, admits: frozenset[CallerKind]
) -> Endpoint:
    return Endpoint("POST", path, path[1:], summary, _ASKED, bodies.Accepted, body, admits=admits)


_YES_NO: Final = {200: "Yes.", 503: "No. If the body is an error, the agent does not know."}
_UNSEEN: Final = "The agent has not observed the cluster yet."
_SILENT: Final = "etcd does not answer."

ENDPOINTS: Final = (
    Endpoint("GET", "/", "index", "This page.", {200: "HTML"}, admits=ANYBODY),
    *DASHBOARD_ENDPOINTS,
    Endpoint(
        "GET", "/openapi.json", "openapi", "The OpenAPI description of this API.", {200: "OpenAPI 3.1"}, admits=ANYBODY
    ),
    Endpoint(
        "GET",
        "/status",
        "status",
        "The whole cluster, as this node sees it.",
        {200: "The cluster's status.", 503: _UNSEEN},
        ClusterStatus,
        admits=ANYBODY,
    ),
    Endpoint(
        "GET",
        "/primary",
        "primary",
        "For load balancers: does this node accept writes?",
        _YES_NO,
        bodies.PrimaryAnswer,
        verdict=True,
        admits=ANYBODY,
    ),
    Endpoint(
        "GET",
        "/replica",
        "replica",
        "For load balancers: is this node a standby that can serve reads?",
        _YES_NO,
        bodies.ReplicaAnswer,
        queries=(("lag", "The maximum replay lag, in bytes."),),
        verdict=True,
        admits=ANYBODY,
    ),
    Endpoint(
        "GET",
        "/health",
        "health",
        "Is this node healthy in its current role?",
        _YES_NO,
        bodies.HealthAnswer,
        queries=(("strict", "If present, the answer is also 503 while the cluster is not `green`."),),
        verdict=True,
        admits=ANYBODY,
    ),
    Endpoint(
        "GET",
        "/metrics",
        "metrics",
        "Metrics for Prometheus.",
        {200: "Text format 0.0.4."},
        admits=ANYBODY,
        also_admits=frozenset((CallerKind.METRICS,)),
    ),
    Endpoint(
        "GET",
        "/history",
        "history",
        "The most recent leader changes, oldest first.",
        {200: "A list.", 503: _SILENT},
        queries=(("count", "The maximum number of entries. Default: 20."),),
        admits=ANYBODY,
    ),
    Endpoint(
        "GET",
        "/why",
        "why",
        "This node's most recent decisions in words, oldest first.",
        {200: "A list."},
        queries=(("count", "The maximum number of entries. Default: 20."),),
        admits=ANYBODY,
    ),
    Endpoint(
        "GET",
        "/requests/{id}",
        "outcome",
        "The status of a request.",
        {200: "The request's status.", 404: "The request is unknown or too old.", 503: _SILENT},
        bodies.OutcomeAnswer,
        admits=ANYBODY,
    ),
    Endpoint(
        "GET",
        "/backups",
        "backups",
        "The backups, and the points in time that can be restored.",
        {200: "The stewards' latest report.", 503: _SILENT},
        Backups,
        admits=ANYBODY,
    ),
    Endpoint(
        "POST",
        "/backups",
        "back_up",
        "Make a backup now.",
        {202: "Accepted. When it ends, `GET /backups` shows its id as `wish`.", **_NOT},
        BackupAccepted,
        BackupWish,
        admits=OWNER,
    ),
    Endpoint(
        "POST",
        "/backups/rehearsal",
        "rehearse",
        "Start a rehearsal now: test that the backups can be restored.",
        {202: "Accepted. When it ends, `GET /backups` shows its id as `rehearsal_wish`.", **_NOT},
        BackupAccepted,
        RehearsalBody,
        admits=OWNER,
    ),
    Endpoint(
        "GET",
        "/alerts",
        "alerts",
        "The alerts, which people can be reached, and whether the owner is flying.",
        {200: "The stewards' latest report.", 503: _SILENT},
        alerts.Alerts,
        admits=KNOWN,
    ),
    Endpoint(
        "GET",
        "/alerts/copy",
        "alerts_copy",
        "For stewards while etcd does not answer: this node's record of the alerts sent.",
        {200: "The record, in the same format as in etcd.", 404: "This node has no such record."},
        admits=OWNER | WITNESS,
    ),
    Endpoint(
        "GET",
        "/deeds",
        "deeds",
        "What people requested and acknowledged, with their names, oldest first.",
        {200: "A list of objects with `who`, `what` and `wall_s`.", 503: _SILENT},
        admits=KNOWN,
    ),
    Endpoint(
        "GET",
        "/readings",
        "readings",
        "How busy the machines were, and whether other services answer.",
        {200: "The stewards' latest report.", 503: _SILENT},
        alerts.ReadingsAnswer,
        admits=OWNER_OR_PROXY | WITNESS,
    ),
    Endpoint(
        "GET",
        "/limits",
        "limits",
        "How much is used of the things that run out: IDs, sequences, inodes and more.",
        {200: "The stewards' latest reports.", 503: _SILENT},
        LimitsAnswer,
        admits=OWNER_OR_PROXY | WITNESS,
    ),
    Endpoint(
        "GET",
        "/jobs",
        "jobs",
        "The scheduled jobs: the last run of each, and when it is due next.",
        {200: "The leader's latest report.", 503: _SILENT},
        JobsAnswer,
        admits=KNOWN,
    ),
    Endpoint(
        "GET",
        "/jobs/{job}",
        "job_runs",
        "The last runs of one job, with their output. Only the leader's answer is current.",
        {200: "The runs.", 404: "This node has no runs of such a job."},
        RunsAnswer,
        admits=OWNER,
    ),
    Endpoint(
        "GET",
        "/consumers",
        "consumers",
        "Logical replication consumers, and whether they can continue after a failover.",
        {200: "The stewards' latest report.", 503: _SILENT},
        ConsumersAnswer,
        admits=OWNER_OR_PROXY | WITNESS,
    ),
    Endpoint(
        "POST",
        "/alerts/acknowledge",
        "acknowledge",
        "Acknowledge an alert, so that nobody else is called.",
        {202: "Accepted.", 404: "There is no such alert.", **_NOT},
        alerts.Written,
        alerts.Acknowledge,
        admits=OWNER_OR_DEPUTY,
    ),
    Endpoint(
        "GET",
        "/acknowledge/{link}",
        "link",
        "The page that an alert message links to: the alarm, and a button to acknowledge it.",
        {200: "HTML", 404: "HTML: the link has expired or is incomplete.", 503: _SILENT},
        signed=True,
        admits=ANYBODY,
    ),
    Endpoint(
        "POST",
        "/acknowledge/{link}",
        "follow",
        "Acknowledge the alarm from that page. The link authorizes this and nothing else.",
        {200: "HTML", 404: "HTML: the link has expired or is incomplete.", 503: _SILENT},
        signed=True,
        admits=ANYBODY,
    ),
    Endpoint(
        "POST",
        "/alerts/test",
        "test_alerts",
        "Send everyone a test alarm that only needs to be acknowledged.",
        {202: "Accepted. `GET /alerts` shows who has answered.", **_NOT},
        alerts.Written,
        admits=OWNER,
    ),
    Endpoint(
        "POST",
        "/fly",
        "fly",
        "Start a flight: the owner can't be reached from now on.",
        {202: "Accepted.", **_NOT},
        alerts.FlightStatus,
        alerts.FlyBody,
        admits=OWNER,
    ),
    Endpoint(
        "POST",
        "/land",
        "land",
        "End the flight: the owner is back.",
        {202: "Accepted.", 404: "Nobody is flying.", **_NOT},
        alerts.FlightStatus,
        admits=OWNER,
    ),
    Endpoint(
        "POST",
        "/v3/kv/range",
        "records",
        "For proxies: the current leader, and each node's own report.",
        _RECORDS,
        reads=True,
        admits=OWNER_OR_PROXY,
    ),
    Endpoint(
        "POST",
        "/v3/watch",
        "news",
        "For proxies: a stream of changes to the records of `/v3/kv/range`.",
        _RECORDS,
        reads=True,
        admits=OWNER_OR_PROXY,
    ),
    *REPORT_ENDPOINTS,
    *ENTRY_ENDPOINTS,
    *DRILL_ENDPOINTS,
    *RECORD_ENDPOINTS,
    Endpoint(
        "GET",
        process_releases.PATH,
        "processes",
        "The release that each process on this node runs, and each proxy that asks this node.",
        {200: "The releases."},
        process_releases.ProcessesAnswer,
        admits=OWNER_OR_PROXY | WITNESS,
    ),
    Endpoint(
        "GET",
        password_rotation.PATH,
        "passwords",
        "The last change of a password that this node has got, and the unfinished ones.",
        {200: "The changes, without any password."},
        password_rotation.PasswordsAnswer,
        live=True,
        admits=OWNER_OR_PROXY | WITNESS,
    ),
    _build_post_endpoint(
        "/switchover", "Make another node the leader, without data loss.", bodies.Switchover, OWNER_OR_DEPUTY
    ),
    Endpoint(
        "GET",
        major_upgrade.PATH,
        "major_upgrade",
        "The cluster's PostgreSQL major, and how far its last upgrade has come.",
        {200: "The major and the upgrade.", 503: _UNSEEN},
        MajorStatus,
        admits=OWNER_OR_DEPUTY | WITNESS,
    ),
    Endpoint(
        "POST",
        major_upgrade.PATH,
        "ask_for_major_upgrade",
        "Upgrade PostgreSQL to a newer major. The cluster carries it out without the caller.",
        {
            **_ASKED,
            202: "Accepted. `Location` tells whether the leader has begun or refused.",
            400: "The request is incomplete.",
            409: "A flight is on, a drill is running, or another upgrade was just requested.",
        },
        bodies.Accepted,
        MajorUpgradeWish,
    ),
    _build_post_endpoint("/failover", "Promote a node even if it may lack commits.", bodies.Failover, OWNER),
    _build_post_endpoint(
        "/pause", "Suspend role changes and fencing for a limited time.", bodies.Pause, OWNER_OR_DEPUTY
    ),
    _build_post_endpoint("/resume", "End a pause.", None, OWNER_OR_DEPUTY),
    _build_post_endpoint("/restart", "Restart PostgreSQL on a node.", bodies.OneNode, OWNER_OR_DEPUTY),
    _build_post_endpoint("/reload", "Regenerate a node's settings and reload them.", bodies.OneNode, OWNER),
    _build_post_endpoint("/reinit", "Copy the leader's data to a node again.", bodies.OneNode, OWNER),
)
