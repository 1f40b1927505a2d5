"""`/planned-stop`: takes the proxies' confirmations of a planned stop, for this node's agent."""

from dataclasses import dataclass

from pydantic import BaseModel, ConfigDict, Field
from starlette.requests import Request
from starlette.responses import Response

from flightmode.api.routes import bodies
from flightmode.api.server.auth import caller_of
from flightmode.api.state.report_inbox import ReportInbox
from flightmode.model.planned_stop import StopConfirmation


class ConfirmationBody(BaseModel):
    """A proxy's confirmation.  Unknown fields are ignored: the sender may be a newer release."""

    model_config = ConfigDict(frozen=True)

    process: str = Field(max_length=100, description="The `process` of the proxy's reports.")
    term: int = Field(ge=0, description="The term of the primary that is about to stop.")
    revision: int = Field(ge=0, description="etcd's revision at which the proxy read that.")
    idle: bool = Field(description="Whether all of the proxy's transactions have ended.")


@dataclass(frozen=True, slots=True)
class PlannedStopRoutes:
    """Handles /planned-stop."""

    inbox: ReportInbox

    async def confirm_stop(self, request: Request) -> Response:
        body = await bodies.parse_body(request, ConfirmationBody)
        said = StopConfirmation(body.process, body.term, body.revision, body.idle)
        self.inbox.record_stop_confirmation(caller_of(request).name, said)
        return Response(status_code=204)
