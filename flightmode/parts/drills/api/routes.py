"""`/drills`: announces, starts, shows and aborts drills, and hears the proxies' writers."""

import re
import uuid
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.endpoint import ETCD_SILENT, GET, POST, RecordBody, Route
from flightmode.api.routes import bodies
from flightmode.api.server.auth import OWNER, OWNER_OR_DEPUTY, OWNER_OR_PROXY, PROXIES, WITNESS, CallerKind, caller_of
from flightmode.api.state.agent_state_interface import AgentStateReader, require_view
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.errors import DrillRefused, RequestOpen, RequestUnknown, RequestWrong, StoreUnknown
from flightmode.model.cluster.audit_log import AuditEntry
from flightmode.model.drills import drill as model
from flightmode.model.drills.drill import (
    ALL,
    DrillKind,
    DrillPlan,
    DrillRefusal,
    DrillRequest,
    DrillResultRecord,
    DrillsRecord,
    WriterOrders,
)
from flightmode.model.text.printable import escape_unprintable
from flightmode.parts.drills.api.cluster_snapshot import add_steward_reports, build_snapshot
from flightmode.parts.drills.rules.cluster_snapshot import PATH as LOOK_PATH
from flightmode.parts.drills.rules.cluster_snapshot import DrillSnapshot
from flightmode.parts.drills.rules.command_holds import apply_hold
from flightmode.parts.drills.rules.plan import plan_drill
from flightmode.parts.drills.rules.result_retention import add_recent_result
from flightmode.parts.drills.rules.state_machine import DrillStep, begin_next_drill, writer_orders_for
from flightmode.parts.drills.store.records import DrillRecords
from flightmode.store import codec, keys

if TYPE_CHECKING:
    from flightmode.parts.drills.rules.schedule import DrillSchedule

_TRIES: Final = 10
_ID: Final = re.compile(r"[a-z0-9]{1,32}")
_COMMAND: Final = re.compile(r"[a-z][a-z -]{0,39}")
_REQUEST_S: Final = 6 * 3600.0
"""The time for all drills of one request, of which a large restore takes the most."""
_TEXT: Final = 300
_RESULT_BYTES: Final = 4096


class DrillsNow(RecordBody[model.DrillsAnswer]):
    """The running drill, its writers, and the last result of each kind."""


class DrillPlans(RecordBody[model.DrillPlanList]):
    """What each drill would do now, or why it may not."""


class DrillHistory(RecordBody[model.DrillResultHistory]):
    """The last results of each kind."""


class DrillStart(RecordBody[model.DrillStartRequest]):
    """The drills to run, and the cluster's name as the confirmation."""


class DrillStarted(RecordBody[model.DrillStartReply]):
    """The id of the request."""


class DrillResult(RecordBody[DrillResultRecord]):
    """The result of a disaster drill."""


class HoldBody(RecordBody[model.DrillHoldRequest]):
    """A command that runs, or has ended."""


class WriterBody(RecordBody[model.WriterReport]):
    """What a proxy's writer has measured."""


class WriterAnswer(RecordBody[WriterOrders]):
    """What a proxy's writer has to do."""


@dataclass(frozen=True, slots=True)
class DrillApiSettings:
    """What the routes need of flightmode.toml."""

    archive_every_s: float = 60.0
    schedule: DrillSchedule | None = None


_UNSURE: Final = {503: "etcd did not answer, so it may or may not be recorded. It may be repeated."}
_READERS: Final = OWNER_OR_PROXY | WITNESS | {CallerKind.DEPUTY}

_GET_DRILLS: Final = GET(
    model.PATH,
    "drills",
    "The running drill, the last result of each kind, and the schedule's next time.",
    {200: "The drills.", 503: ETCD_SILENT},
    DrillsNow,
    live=True,
    admits=_READERS,
)
_START_DRILLS: Final = POST(
    model.PATH,
    "start_drills",
    "Run drills, one after the other. The cluster carries them out without the caller.",
    {
        202: "Accepted. `GET /drills` shows the progress. With an `id`, it may be repeated.",
        400: "The request names an unknown drill, or another cluster.",
        409: "The guard refuses, and nothing was touched.",
        503: "etcd did not answer, so the drill may or may not run.",
    },
    DrillStarted,
    DrillStart,
)
_LIST_PLANS: Final = GET(
    model.PLAN_PATH,
    "drill_plans",
    "What each drill would do now, or why it may not. `?kinds=primary,host` chooses some.",
    {200: "The plans.", 400: "There is no such drill.", 503: ETCD_SILENT},
    DrillPlans,
    live=True,
    admits=OWNER_OR_DEPUTY,
)
_ABORT_DRILLS: Final = POST(
    model.ABORT_PATH,
    "abort_drills",
    "Abort the running drill, and drop the waiting ones.",
    {202: "Accepted.", 400: "The request is incomplete.", 404: "No drill runs.", **_UNSURE},
    DrillStarted,
)
_LIST_RESULTS: Final = GET(
    model.HISTORY_PATH,
    "drill_history",
    "The last results of each kind of drill, oldest first.",
    {200: "The results.", 503: ETCD_SILENT},
    DrillHistory,
    live=True,
    admits=_READERS,
)
_STORE_DISASTER: Final = POST(
    model.DISASTER_PATH,
    "store_disaster",
    "Store the result of a disaster drill.",
    {202: "Stored.", 400: "The result is incomplete, or of another kind.", **_UNSURE},
    DrillStarted,
    DrillResult,
)
_HOLD_DRILLS: Final = POST(
    model.HOLD_PATH,
    "hold_drills",
    "For commands that change the cluster: let no drill begin for five minutes, or end that.",
    {202: "Stored. The answer has the drills.", 400: "The request is incomplete.", **_UNSURE},
    DrillsNow,
    HoldBody,
)
_RECEIVE_WRITER_REPORT: Final = POST(
    model.WRITER_PATH,
    "hear_writer",
    "For proxies: report what the drill's writer has measured, and get its orders.",
    {200: "The writer's orders.", 400: "The report is incomplete.", 503: ETCD_SILENT},
    WriterAnswer,
    WriterBody,
    hears=True,
    admits=PROXIES,
)
_GET_SNAPSHOT: Final = GET(
    LOOK_PATH,
    "drill_look",
    "For stewards: the facts by which a drill takes its next step.",
    {200: "The facts. Their format may change with each release.", 503: ETCD_SILENT},
    live=True,
    admits=OWNER | WITNESS,
)


@dataclass(frozen=True, slots=True)
class DrillRoutes:
    """Handles /drills and the paths below it."""

    agent: AgentStateReader
    records: DrillRecords
    inbox: ReportInbox
    settings: DrillApiSettings
    has_release_order: Callable[[], Awaitable[bool]]

    def list_routes(self) -> list[Route]:
        return [
            (_GET_DRILLS, self.get_drills),
            (_START_DRILLS, self.start_drills),
            (_LIST_PLANS, self.list_plans),
            (_ABORT_DRILLS, self.abort_drills),
            (_LIST_RESULTS, self.list_results),
            (_STORE_DISASTER, self.store_disaster),
            (_HOLD_DRILLS, self.hold_drills),
            (_RECEIVE_WRITER_REPORT, self.receive_writer_report),
            (_GET_SNAPSHOT, self.get_snapshot),
        ]

    async def get_drills(self, _: Request) -> Response:
        drills, wall_s = (await self.records.read()).value, self.agent.wall_s()
        writers = () if drills.running is None else await self.records.read_writer_reports(drills.running.id)
        answer = model.DrillsAnswer(wall_s, drills, writers)
        if (schedule := self.settings.schedule) is not None:
            from flightmode.parts.drills.rules.schedule import explain_stopped_schedule

            next_s = None if explain_stopped_schedule(drills) else schedule.next_due_after(wall_s)
            answer = replace(answer, next_wall_s=next_s, schedule_stopped=explain_stopped_schedule(drills))
        return _json_response(answer)

    async def list_results(self, _: Request) -> Response:
        return _json_response(await self.records.read_history())

    async def get_snapshot(self, _: Request) -> Response:
        return _json_response(await self._read_cluster_snapshot((await self.records.read()).value))

    async def list_plans(self, request: Request) -> Response:
        asked = request.query_params.get("kinds")
        kinds = ALL if asked is None else _parse_drill_kinds(asked.split(","))
        plans = await self._build_plans(kinds, (await self.records.read()).value)
        return _json_response(model.DrillPlanList(self.records.cluster, plans))

    async def start_drills(self, request: Request) -> Response:
        body, caller = (await bodies.parse_body(request, DrillStart)).root, caller_of(request).name
        kinds, name = _parse_drill_kinds(list(body.kinds)), body.id or uuid.uuid4().hex[:12]
        if body.cluster != self.records.cluster:
            raise RequestWrong(f"this cluster is {self.records.cluster}, not {body.cluster[:80]!r}")
        if _ID.fullmatch(name) is None:
            raise RequestWrong("id: must be up to 32 lower-case letters and digits")

        async def start(drills: DrillsRecord) -> DrillStep | None:
            known = {each.request for each in (await self.records.read_history()).results}
            if name in known or (drills.request is not None and drills.request.id == name):
                return None
            _require_may_begin(await self._build_plans(kinds, drills), drills)
            wall_s = self.agent.wall_s()
            asked = DrillRequest(name, kinds, caller, wall_s, wall_s + _REQUEST_S)
            return DrillStep(begin_next_drill(drills, asked, wall_s))

        await self._update_with_audit(start, caller, f"drill {' '.join(kinds)}")
        return _json_response(model.DrillStartReply(name), 202)

    async def abort_drills(self, request: Request) -> Response:
        caller, names = caller_of(request).name, []

        async def abort(drills: DrillsRecord) -> DrillStep | None:
            if drills.request is None:
                raise RequestUnknown("no drill is running", hint="flightmode drill --help")
            names.append(drills.request.id)
            aborted = replace(drills, request=replace(drills.request, aborted_by=caller))
            return None if drills.request.aborted_by else DrillStep(aborted)

        await self._update_with_audit(abort, caller, "abort the drill")
        return _json_response(model.DrillStartReply(names[-1]), 202)

    async def store_disaster(self, request: Request) -> Response:
        result, caller = ((await bodies.parse_body(request, DrillResult)).root, caller_of(request).name)
        if result.kind is not DrillKind.DISASTER:
            raise RequestWrong("kind: must be disaster. The cluster runs the other drills itself")
        result = replace(result, asked_by=caller, reason=result.reason[: 3 * _TEXT])
        if not result.id or len(codec.dump(result)) > _RESULT_BYTES:
            raise RequestWrong(f"the result needs an id, and at most {_RESULT_BYTES} bytes")

        async def add(drills: DrillsRecord) -> DrillStep | None:
            past = (await self.records.read_history()).results
            if any(each.id == result.id for each in past):
                return None
            return DrillStep(add_recent_result(drills, result), result=result)

        await self._update_with_audit(add, caller, "drill disaster")
        return _json_response(model.DrillStartReply(result.id), 202)

    async def hold_drills(self, request: Request) -> Response:
        asked = (await bodies.parse_body(request, HoldBody)).root
        if _ID.fullmatch(asked.id) is None or _COMMAND.fullmatch(asked.command) is None:
            raise RequestWrong("a hold needs an id and a command, both short and in lower case")
        wall_s = self.agent.wall_s()
        for _ in range(_TRIES):
            before = await self.records.read()
            after = apply_hold(before.value, asked, wall_s)
            if after == before.value or await self.records.store_step(before, DrillStep(after)):
                return _json_response(model.DrillsAnswer(wall_s, after), 202)
        raise StoreUnknown("others keep changing the drills, so the request was not stored")

    async def receive_writer_report(self, request: Request) -> Response:
        """Keep a report only while its proxy has orders, so that no proxy can fill etcd."""
        report, proxy = (await bodies.parse_body(request, WriterBody)).root, caller_of(request).name
        counts = (report.writes, report.errors, report.pause_s, report.rows_lost, report.web_pause_s)
        if any((each or 0) < 0 for each in (*counts, report.web_requests, report.web_failed)):
            raise RequestWrong("a writer's figures can't be negative")
        orders = writer_orders_for((await self.records.read()).value, proxy, self.agent.wall_s())
        if orders.drill and orders.drill == report.drill:
            problem, process = escape_unprintable(report.problem)[:_TEXT], report.process[:64]
            report = replace(report, proxy=proxy, problem=problem, process=process)
            if not await self.records.store_writer_report(report):
                orders = WriterOrders()
        return _json_response(orders)

    async def require_no_drill(self) -> None:
        """Raise RequestOpen if a drill runs or waits."""
        drills = (await self.records.read()).value
        if drills.request is not None or drills.running is not None:
            raise RequestOpen("a drill is running", hint="flightmode drill --help")

    async def _update_with_audit(
        self, change: Callable[[DrillsRecord], Awaitable[DrillStep | None]], who: str, what: str
    ) -> None:
        """Change the record and extend the audit log, in one transaction."""
        for _ in range(_TRIES):
            before = await self.records.read()
            step = await change(before.value)
            audit_entry = AuditEntry(who, what, self.agent.wall_s())
            if step is None or await self.records.store_step(before, step, audit_entry):
                return
        raise StoreUnknown("others keep changing the drills or the audit log, so the request was not stored")

    async def _build_plans(self, kinds: tuple[DrillKind, ...], drills: DrillsRecord) -> tuple[DrillPlan, ...]:
        look = await self._read_cluster_snapshot(drills)
        plans = (plan_drill(kind, look, drills) for kind in kinds)
        return tuple(replace(each, refusals=(*_running_drill_refusals(drills), *each.refusals)) for each in plans)

    async def _read_cluster_snapshot(self, drills: DrillsRecord) -> DrillSnapshot:
        drill, cluster = "" if drills.running is None else drills.running.id, self.records.cluster
        taken = await self.records.store.read(keys.steward_prefix(cluster))
        writers = await self.records.read_writer_reports(drill) if drill else ()
        view = require_view(self.agent)
        look = build_snapshot(view, self.agent.now_s(), self.agent.wall_s(), self.inbox.current_evidence())
        deploys = ("deploy",) if self.inbox.is_deploying() or await self.has_release_order() else ()
        look = replace(look, writers=writers, requests=(*look.requests, *deploys))
        return add_steward_reports(look, taken, cluster, drill, self.settings.archive_every_s)


def _parse_drill_kinds(names: list[str]) -> tuple[DrillKind, ...]:
    wrong = [name for name in names if name not in ALL]
    if wrong or not names:
        found = f"{str(wrong[0])[:40]!r} is no drill that the cluster runs" if wrong else "no drill"
        raise RequestWrong(f"kinds: {found}; choose from: {', '.join(ALL)}")
    return tuple(dict.fromkeys(map(DrillKind, names)))


def _running_drill_refusals(drills: DrillsRecord) -> tuple[DrillRefusal, ...]:
    if drills.running is None:
        return ()
    return (DrillRefusal(f"the drill `{drills.running.plan.kind}` runs", "flightmode drill --abort"),)


def _require_may_begin(plans: tuple[DrillPlan, ...], drills: DrillsRecord) -> None:
    """Raise DrillRefused unless the first drill may begin, now or after a known wait."""
    reasons = next((each.refusals for each in plans if not each.not_applicable), _running_drill_refusals(drills))
    lasting = [each for each in reasons if each.wait_s is None]
    if lasting:
        text = "; ".join(each.what for each in reasons)
        raise DrillRefused(f"no drill now: {text}", hint=lasting[0].remedy)


def _json_response(value: object, status: int = 200) -> Response:
    return JSONResponse(codec.to_data(value), status)
