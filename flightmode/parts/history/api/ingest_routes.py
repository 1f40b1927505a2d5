"""The routes through which facts reach the record: the steward's request, and deploys."""

from dataclasses import dataclass
from typing import Final, Literal

from pydantic import BaseModel, Field
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.endpoint import POST, RecordBody, Route
from flightmode.api.routes import bodies
from flightmode.api.server.auth import OWNER, WITNESS, caller_of
from flightmode.api.state.agent_state_interface import AgentStateReader
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.errors import RecordUnavailable
from flightmode.model.monitoring.history_feed_messages import NEWS_PATH, RecordNews, RecordNewsRequest
from flightmode.model.monitoring.history_record import DEPLOYS_PATH, HistoryEvent, HistoryEventKind
from flightmode.parts.history.api.state_change_buffer import ChangeTracker
from flightmode.store import codec


class AskedBody(RecordBody[RecordNewsRequest]):
    """A steward's request for news."""


class NewsAnswer(RecordBody[RecordNews]):
    """What a steward records."""


class DeployBody(BaseModel):
    """A step of a deploy or a rollback."""

    id: str = Field(pattern=r"^[0-9a-f]{1,32}$", description="The same for all steps of one run.")
    kind: Literal["deploy", "rollback"]
    step: Literal["began", "done", "failed"]
    # With the length in the pattern, its automaton would take 7 MB.
    release: str = Field(
        default="", pattern=r"^[\w.+-]*$", max_length=80, description="Empty for a command of your own."
    )


_COLLECT_CHANGES: Final = POST(
    NEWS_PATH,
    "record_news",
    "For stewards: fetch what this node has seen, to record it.",
    {200: "The news.", 400: "The request is incomplete."},
    NewsAnswer,
    AskedBody,
    hears=True,
    admits=OWNER | WITNESS,
)
_RECORD_DEPLOY: Final = POST(
    DEPLOYS_PATH,
    "record_deploy",
    "Tell this node of a deploy or a rollback, for its record.",
    {202: "The steward records it within 10 s.", 400: "The request is incomplete."},
    body=DeployBody,
)


@dataclass(frozen=True, slots=True)
class RecordIngestRoutes:
    """Handles /record/news and /record/deploys."""

    agent: AgentStateReader
    changes: ChangeTracker | None
    inbox: ReportInbox

    def list_routes(self) -> list[Route]:
        return [(_COLLECT_CHANGES, self.collect_changes), (_RECORD_DEPLOY, self.record_deploy)]

    async def collect_changes(self, request: Request) -> Response:
        asked = (await bodies.parse_body(request, AskedBody)).root
        news = self._require_change_tracker().collect_changes(asked, caller_of(request).name)
        return Response(codec.dump(news), media_type="application/json")

    async def record_deploy(self, request: Request) -> Response:
        body, who = await bodies.parse_body(request, DeployBody), caller_of(request).name
        self.inbox.record_deploy(body.id, has_ended=body.step != "began")
        to = f" {'of' if body.kind == 'deploy' else 'to'} {body.release}" if body.release else ""
        text = f"the {body.kind}{to} {'is done' if body.step == 'done' else body.step}"
        key, wall_s = f"deploy:{body.id}:{body.step}", self.agent.wall_s()
        self._require_change_tracker().add_event(
            HistoryEvent(wall_s, HistoryEventKind.DEPLOY, text, "", body.kind, key, "", body.release, body.step, who)
        )
        return JSONResponse({}, 202)

    def _require_change_tracker(self) -> ChangeTracker:
        if self.changes is None:
            raise RecordUnavailable("this node keeps no record")
        return self.changes
