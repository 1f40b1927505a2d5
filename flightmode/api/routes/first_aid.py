"""`/first-aid`: what the primary's steward would do, people's requests for it, and the record."""

import time
import uuid
from typing import Final

import structlog
from pydantic import BaseModel, ConfigDict, Field
from starlette.background import BackgroundTask
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.routes import audit_log, bodies
from flightmode.api.routes.alerts import AlertSources, Written
from flightmode.api.routes.status import ApiAnswer
from flightmode.api.server.auth import caller_of
from flightmode.api.state.agent_state import AgentStateReader
from flightmode.errors import RequestUnknown
from flightmode.model.audit_log import AuditEntry
from flightmode.model.first_aid import (
    COMMAND,
    FRESH_S,
    AppliedRemedy,
    FirstAidReport,
    Remedy,
    RemedyRequest,
    merge_applied_remedies,
)
from flightmode.model.member import NodeKind
from flightmode.pki.private_files import make_private_directory, write_private
from flightmode.store import codec
from flightmode.store.first_aid_files import HEARD, LOOKED, read_recorded_acts
from flightmode.store.signed_store import build_witness_refusal

_log = structlog.get_logger("api")

_WISH_S: Final = 30.0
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


class AidAnswer(ApiAnswer):
    """What this node knows of first aid.  The values in all statements are masked."""

    looked_ago_s: float | None = Field(
        description="When the primary was last looked at; null: this node knows of no recent look."
    )
    plan: tuple[Remedy, ...] = Field(description="What would help now.")
    acts: tuple[AppliedRemedy, ...] = Field(description="What was done, oldest first.")
    wishes: tuple[RemedyRequest, ...] = Field(description="The recent requests that this node has taken.")


class FirstAidRoutes:
    """Handles /first-aid.  Requests wait in memory until the primary's steward fetches them."""

    def __init__(self, face: AgentStateReader, sources: AlertSources) -> None:
        self._now_s, self._wall_s, self._sources = face.now_s, face.wall_s, sources
        self._face = face
        self._room = None if sources.beside is None else sources.beside.room
        self._heard_s, self._plan = -1e18, tuple[Remedy, ...]()
        self._acts: tuple[AppliedRemedy, ...] = ()
        self._wishes: list[tuple[float, RemedyRequest]] = []

    async def first_aid(self, request: Request) -> Response:
        acts = () if request.query_params.get("acts") == "no" else self._list_applied_remedies()
        answer = AidAnswer(
            # Commands send their request to the node with the newest look.
            looked_ago_s=None if self._is_witness() else self._last_check_age_s(),
            plan=self.current_remedies(),
            acts=acts,
            wishes=tuple(wish for _, wish in self._pending_requests()),
        )
        return JSONResponse(answer.model_dump(mode="json"))

    async def give_first_aid(self, request: Request) -> Response:
        if self._is_witness():
            raise build_witness_refusal()
        caller = caller_of(request).name
        asked = set((await bodies.parse_body(request, AidBody)).remedies)
        chosen = tuple(each.id for each in self.current_remedies() if each.id in asked and not each.obstacle)
        if not chosen:
            raise RequestUnknown("nothing was done: that remedy would not help now", hint=COMMAND)
        answered = {each.wish for each in self._list_applied_remedies()}
        self._wishes = [each for each in self._pending_requests() if each[1].id not in answered]
        wish = next((each for _, each in self._wishes if each.remedies == chosen), None)
        if wish is None:
            wish = RemedyRequest(uuid.uuid4().hex, caller, chosen)
            self._wishes.append((self._now_s(), wish))
        # After the answer, which must not wait for etcd.
        deed, sources = AuditEntry(caller, "first-aid", self._wall_s()), self._sources
        note = BackgroundTask(audit_log.append_audit_entry, sources.store, sources.cluster, deed)
        return JSONResponse(Written(id=wish.id).model_dump(), 202, background=note)

    async def hear_first_aid(self, request: Request) -> Response:
        report = (await bodies.parse_body(request, ReportBody)).report
        self._heard_s, self._plan = self._now_s(), report.plan
        before = self._list_applied_remedies()
        self._acts = merge_applied_remedies((*before, *report.acts))
        if self._room is not None and self._acts != before:
            try:
                make_private_directory(self._room)
                write_private(self._room / HEARD, codec.dump(FirstAidReport(acts=self._acts)))
            except OSError as broken:
                _log.warning("the record of first aid is kept in memory only", why=str(broken))
        return Response(status_code=204)

    def _is_witness(self) -> bool:
        view = self._face.view
        return view is not None and view.me.kind is NodeKind.WITNESS

    def _list_applied_remedies(self) -> tuple[AppliedRemedy, ...]:
        return merge_applied_remedies((*self._acts, *(() if self._room is None else read_recorded_acts(self._room))))

    def current_remedies(self) -> tuple[Remedy, ...]:
        """Return what would help now."""
        return self._plan if self._now_s() - self._heard_s < FRESH_S else ()

    def _pending_requests(self) -> list[tuple[float, RemedyRequest]]:
        return [each for each in self._wishes if self._now_s() - each[0] < _WISH_S]

    def _last_check_age_s(self) -> float | None:
        """Return the age of the last report, or of the local look that had nothing to report."""
        ago_s = self._now_s() - self._heard_s
        if self._room is not None and (self._room / LOOKED).exists():
            ago_s = min(ago_s, abs(time.time() - (self._room / LOOKED).stat().st_mtime))
        return round(ago_s, 3) if ago_s < FRESH_S else None
