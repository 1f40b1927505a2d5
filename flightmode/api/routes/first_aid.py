"""`/first-aid`: what the primary's steward would do, people's requests for it, and the record."""

import time
import uuid
from typing import Final

import structlog
from pydantic import BaseModel, ConfigDict, Field
from starlette.background import BackgroundTask
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.endpoint import GET, POST, REPORT_ANSWERS, Route
from flightmode.api.routes import audit_log, bodies
from flightmode.api.routes.alerts import AlertSources, Written
from flightmode.api.server.auth import OWNER_OR_DEPUTY, WITNESS, caller_of
from flightmode.api.state.agent_state_interface import AgentStateReader
from flightmode.errors import RequestUnknown
from flightmode.model.cluster.audit_log import AuditEntry
from flightmode.model.cluster.member import NodeKind
from flightmode.model.monitoring.first_aid import (
    COMMAND,
    FRESH_S,
    PATH,
    REPORT_PATH,
    AppliedRemedy,
    FirstAidReport,
    FirstAidState,
    Remedy,
    RemedyRequest,
    merge_applied_remedies,
)
from flightmode.pki.private_files import make_private_directory, write_private
from flightmode.store import codec
from flightmode.store.first_aid_log_files import HEARD, LOOKED, read_recorded_acts
from flightmode.store.signed_store import build_witness_refusal

_log = structlog.get_logger("api")

_REQUEST_S: Final = 30.0
"""A request that the steward has not fetched by then is dropped: its sender has given up."""


class AidBody(bodies.StrictBody):
    """Apply remedies that the rule has chosen."""

    remedies: tuple[str, ...] = Field(
        min_length=1, max_length=20, description="Their IDs, from `plan` of GET /first-aid."
    )


class ReportBody(BaseModel):
    """The report of the primary's steward.  A newer release may add fields."""

    model_config = ConfigDict(frozen=True, allow_inf_nan=False)

    report: FirstAidReport = Field(description="What it would do, and what it has done lately.")


_GET_REMEDIES: Final = GET(
    PATH,
    "first_aid",
    "The remedies that would help now, and those that were applied.",
    {200: "What this node knows. It does not need etcd."},
    FirstAidState,
    queries=(("acts", "With `no`, the answer leaves out `acts`."),),
    live=True,
    admits=OWNER_OR_DEPUTY | WITNESS,
)
_REQUEST_REMEDIES: Final = POST(
    PATH,
    "give_first_aid",
    "Apply remedies of the current plan.",
    {
        202: "Accepted. `GET /first-aid` shows the outcome, with this id as `wish`.",
        400: "The request is incomplete.",
        404: "None of these remedies would help now.",
    },
    Written,
    AidBody,
    admits=OWNER_OR_DEPUTY,
)
_RECEIVE_REPORT: Final = POST(
    REPORT_PATH,
    "hear_first_aid",
    "For the primary's steward: report what first aid would do, and what it has done.",
    REPORT_ANSWERS,
    body=ReportBody,
)


class FirstAidRoutes:
    """Handles /first-aid.  Requests wait in memory until the primary's steward fetches them."""

    def __init__(self, agent: AgentStateReader, sources: AlertSources) -> None:
        self._now_s, self._wall_s, self._sources = agent.now_s, agent.wall_s, sources
        self._agent = agent
        self._directory = None if sources.steward_files is None else sources.steward_files.room
        self._heard_s, self._plan = -1e18, tuple[Remedy, ...]()
        self._acts: tuple[AppliedRemedy, ...] = ()
        self._requests: list[tuple[float, RemedyRequest]] = []

    def list_routes(self) -> list[Route]:
        return [
            (_GET_REMEDIES, self.get_remedies),
            (_REQUEST_REMEDIES, self.request_remedies),
            (_RECEIVE_REPORT, self.receive_report),
        ]

    async def get_remedies(self, request: Request) -> Response:
        acts = () if request.query_params.get("acts") == "no" else self._list_applied_remedies()
        answer = FirstAidState(
            # Commands send their request to the node with the newest look.
            looked_ago_s=None if self._is_witness() else self._last_check_age_s(),
            plan=self.current_remedies(),
            acts=acts,
            wishes=tuple(pending for _, pending in self._pending_requests()),
        )
        return JSONResponse(codec.to_data(answer))

    async def request_remedies(self, request: Request) -> Response:
        if self._is_witness():
            raise build_witness_refusal()
        caller = caller_of(request).name
        asked = set((await bodies.parse_body(request, AidBody)).remedies)
        chosen = tuple(each.id for each in self.current_remedies() if each.id in asked and not each.obstacle)
        if not chosen:
            raise RequestUnknown("that remedy would not help now, so it was not applied", hint=COMMAND)
        answered = {each.wish for each in self._list_applied_remedies()}
        self._requests = [each for each in self._pending_requests() if each[1].id not in answered]
        pending = next((each for _, each in self._requests if each.remedies == chosen), None)
        if pending is None:
            pending = RemedyRequest(uuid.uuid4().hex, caller, chosen)
            self._requests.append((self._now_s(), pending))
        # After the answer, which must not wait for etcd.
        audit_entry, sources = AuditEntry(caller, "first-aid", self._wall_s()), self._sources
        note = BackgroundTask(audit_log.append_audit_entry, sources.store, sources.cluster, audit_entry)
        return JSONResponse(Written(id=pending.id).model_dump(), 202, background=note)

    async def receive_report(self, request: Request) -> Response:
        report = (await bodies.parse_body(request, ReportBody)).report
        self._heard_s, self._plan = self._now_s(), report.plan
        before = self._list_applied_remedies()
        self._acts = merge_applied_remedies((*before, *report.acts))
        if self._directory is not None and self._acts != before:
            try:
                make_private_directory(self._directory)
                write_private(self._directory / HEARD, codec.dump(FirstAidReport(acts=self._acts)))
            except OSError as broken:
                _log.warning("the record of first aid is kept in memory only", why=str(broken))
        return Response(status_code=204)

    def _is_witness(self) -> bool:
        view = self._agent.view
        return view is not None and view.me.kind is NodeKind.WITNESS

    def _list_applied_remedies(self) -> tuple[AppliedRemedy, ...]:
        return merge_applied_remedies(
            (*self._acts, *(() if self._directory is None else read_recorded_acts(self._directory)))
        )

    def current_remedies(self) -> tuple[Remedy, ...]:
        """Return what would help now."""
        return self._plan if self._now_s() - self._heard_s < FRESH_S else ()

    def _pending_requests(self) -> list[tuple[float, RemedyRequest]]:
        return [each for each in self._requests if self._now_s() - each[0] < _REQUEST_S]

    def _last_check_age_s(self) -> float | None:
        """Return the age of the last report, or of the local look that had nothing to report."""
        ago_s = self._now_s() - self._heard_s
        if self._directory is not None and (self._directory / LOOKED).exists():
            ago_s = min(ago_s, abs(time.time() - (self._directory / LOOKED).stat().st_mtime))
        return round(ago_s, 3) if ago_s < FRESH_S else None
