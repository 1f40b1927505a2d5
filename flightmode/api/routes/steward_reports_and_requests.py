"""What the stewards report, and people's requests to them: backups, alerts, readings and flights."""

from dataclasses import dataclass
from typing import Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.endpoint import BAD_REQUEST, ETCD_SILENT, GET, POST, Route
from flightmode.api.routes import alerts, audit_log, bodies
from flightmode.api.routes.ack_page import AckLinkRoutes
from flightmode.api.routes.backups import (
    BackupAccepted,
    BackupBody,
    Backups,
    RehearsalBody,
    build_backups_answer,
    request_backup,
    request_rehearsal,
)
from flightmode.api.routes.consumer_status_response import ConsumersAnswer, build_consumers_answer
from flightmode.api.routes.resource_limits_report import build_limits_answer
from flightmode.api.server.auth import ANYBODY, KNOWN, OWNER, OWNER_OR_DEPUTY, OWNER_OR_PROXY, WITNESS, caller_of
from flightmode.api.state.agent_state_interface import AgentStateReader, require_view
from flightmode.errors import RequestUnknown
from flightmode.health.reported_facts import ReportedReadings
from flightmode.model.monitoring.resource_limits import LimitsAnswer
from flightmode.store import codec
from flightmode.store.alert_requests import OwnerFlight
from flightmode.store.port import Store

_LIST_BACKUPS: Final = GET(
    "/backups",
    "backups",
    "The backups, and the points in time that can be restored.",
    {200: "The stewards' latest report.", 503: ETCD_SILENT},
    Backups,
    admits=ANYBODY,
)
_START_BACKUP: Final = POST(
    "/backups",
    "back_up",
    "Make a backup now.",
    {202: "Accepted. When it ends, `GET /backups` shows its id as `wish`.", **BAD_REQUEST},
    BackupAccepted,
    BackupBody,
    admits=OWNER,
)
_START_REHEARSAL: Final = POST(
    "/backups/rehearsal",
    "rehearse",
    "Start a rehearsal now: test that the backups can be restored.",
    {202: "Accepted. When it ends, `GET /backups` shows its id as `rehearsal_wish`.", **BAD_REQUEST},
    BackupAccepted,
    RehearsalBody,
    admits=OWNER,
)
_LIST_ALERTS: Final = GET(
    "/alerts",
    "alerts",
    "The alerts, which people can be reached, and whether the owner is flying.",
    {200: "The stewards' latest report.", 503: ETCD_SILENT},
    alerts.Alerts,
    admits=KNOWN,
)
_GET_ALERT_BOOK: Final = GET(
    "/alerts/copy",
    "alerts_copy",
    "For stewards while etcd does not answer: this node's record of the alerts sent.",
    {200: "The record, in the same format as in etcd.", 404: "This node has no such record."},
    admits=OWNER | WITNESS,
)
_GET_AUDIT_LOG: Final = GET(
    "/deeds",
    "deeds",
    "What people requested and acknowledged, with their names, oldest first.",
    {200: "A list of objects with `who`, `what` and `wall_s`.", 503: ETCD_SILENT},
    admits=KNOWN,
)
_GET_READINGS: Final = GET(
    "/readings",
    "readings",
    "How busy the machines were, and whether other services answer.",
    {200: "The stewards' latest report.", 503: ETCD_SILENT},
    ReportedReadings,
    admits=OWNER_OR_PROXY | WITNESS,
)
_GET_LIMITS: Final = GET(
    "/limits",
    "limits",
    "The usage of limited resources: IDs, sequences, inodes and more.",
    {200: "The stewards' latest reports.", 503: ETCD_SILENT},
    LimitsAnswer,
    admits=OWNER_OR_PROXY | WITNESS,
)
_LIST_CONSUMERS: Final = GET(
    "/consumers",
    "consumers",
    "Logical replication consumers, and whether they can continue after a failover.",
    {200: "The stewards' latest report.", 503: ETCD_SILENT},
    ConsumersAnswer,
    admits=OWNER_OR_PROXY | OWNER_OR_DEPUTY | WITNESS,
)
_ACKNOWLEDGE_ALERT: Final = POST(
    "/alerts/acknowledge",
    "acknowledge",
    "Acknowledge an alert, so that nobody else is called.",
    {202: "Accepted.", 404: "There is no such alert.", **BAD_REQUEST},
    alerts.Written,
    alerts.Acknowledge,
    admits=OWNER_OR_DEPUTY,
)
_SEND_TEST_ALARM: Final = POST(
    "/alerts/test",
    "test_alerts",
    "Send everyone a test alarm that only needs to be acknowledged.",
    {202: "Accepted. `GET /alerts` shows who has answered.", **BAD_REQUEST},
    alerts.Written,
    admits=OWNER,
)
_START_FLIGHT: Final = POST(
    "/fly",
    "fly",
    "Start a flight: the owner can't be reached from now on.",
    {202: "Accepted.", **BAD_REQUEST},
    OwnerFlight,
    alerts.FlyBody,
    admits=OWNER,
)
_END_FLIGHT: Final = POST(
    "/land",
    "land",
    "End the flight: the owner is back.",
    {202: "Accepted.", 404: "Nobody is flying.", **BAD_REQUEST},
    OwnerFlight,
    admits=OWNER,
)


@dataclass(frozen=True, slots=True)
class StewardRoutes:
    """Handles those endpoints, mostly with one read or write in etcd."""

    agent: AgentStateReader
    store: Store
    cluster: str
    sources: alerts.AlertSources
    links: AckLinkRoutes
    began_s: float

    def list_routes(self) -> list[Route]:
        return [
            (_LIST_BACKUPS, self.list_backups),
            (_START_BACKUP, self.start_backup),
            (_START_REHEARSAL, self.start_rehearsal),
            (_LIST_ALERTS, self.list_alerts),
            (_GET_ALERT_BOOK, self.get_alert_book),
            (_GET_AUDIT_LOG, self.get_audit_log),
            (_GET_READINGS, self.get_readings),
            (_GET_LIMITS, self.get_limits),
            (_LIST_CONSUMERS, self.list_consumers),
            (_ACKNOWLEDGE_ALERT, self.acknowledge_alert),
            *self.links.list_routes(),
            (_SEND_TEST_ALARM, self.send_test_alarm),
            (_START_FLIGHT, self.start_flight),
            (_END_FLIGHT, self.end_flight),
        ]

    async def list_backups(self, _: Request) -> Response:
        answer = await build_backups_answer(self.store, self.cluster, self.agent.wall_s())
        return JSONResponse(answer.model_dump(mode="json"))

    async def start_backup(self, request: Request) -> Response:
        caller = caller_of(request).name
        body = await bodies.parse_body(request, BackupBody)
        accepted = await request_backup(self.store, self.cluster, body, caller)
        return JSONResponse(accepted.model_dump(), 202)

    async def start_rehearsal(self, request: Request) -> Response:
        caller = caller_of(request).name
        await bodies.parse_body(request, RehearsalBody)
        accepted = await request_rehearsal(self.store, self.cluster, caller)
        return JSONResponse(accepted.model_dump(), 202)

    async def list_alerts(self, _: Request) -> Response:
        people = require_view(self.agent).policy.people
        answer = await alerts.build_alerts_answer(self.sources, people, self.agent.wall_s())
        return JSONResponse(answer.model_dump(mode="json"))

    async def get_alert_book(self, _: Request) -> Response:
        steward_files, node = self.sources.steward_files, require_view(self.agent).me.name
        copy = None if steward_files is None else steward_files.export_alert_book(node)
        if copy is None:
            raise RequestUnknown(f"{node} has no record of alerts", hint="flightmode alerts")
        return Response(codec.dump(copy), media_type="application/json")

    async def get_audit_log(self, _: Request) -> Response:
        found = await audit_log.read_audit_entries(self.store, self.cluster)
        return JSONResponse([codec.to_data(each) for each in found])

    async def get_readings(self, _: Request) -> Response:
        answer = await alerts.build_readings_answer(self.store, self.cluster)
        return JSONResponse(codec.to_data(answer))

    async def get_limits(self, _: Request) -> Response:
        running_s = self.agent.now_s() - self.began_s
        answer = await build_limits_answer(self.store, self.cluster, self.agent.wall_s(), running_s)
        return JSONResponse(codec.to_data(answer))

    async def list_consumers(self, _: Request) -> Response:
        state = require_view(self.agent).store.state
        leader = "" if state is None else state.leader
        answer = await build_consumers_answer(self.store, self.cluster, leader, self.agent.wall_s())
        return JSONResponse(answer.model_dump(mode="json"))

    async def acknowledge_alert(self, request: Request) -> Response:
        caller = caller_of(request).name
        body = await bodies.parse_body(request, alerts.Acknowledge)
        wall_s = self.agent.wall_s()
        done = await alerts.acknowledge(self.sources, body, caller, wall_s)
        return JSONResponse(done.model_dump(), 202)

    async def send_test_alarm(self, _: Request) -> Response:
        done = await alerts.request_test_alarm(self.store, self.cluster, self.agent.wall_s())
        return JSONResponse(done.model_dump(), 202)

    async def start_flight(self, request: Request) -> Response:
        caller = caller_of(request).name
        body, wall_s = await bodies.parse_body(request, alerts.FlyBody), self.agent.wall_s()
        flight = await alerts.start_flight(self.store, self.cluster, body, caller, wall_s)
        return JSONResponse(codec.to_data(flight), 202)

    async def end_flight(self, _: Request) -> Response:
        flight = await alerts.end_flight(self.store, self.cluster, self.agent.wall_s())
        return JSONResponse(codec.to_data(flight), 202)
