"""The request and response bodies of the API, apart from /status."""

from typing import TYPE_CHECKING, Final

from pydantic import BaseModel, ConfigDict, Field, RootModel, ValidationError

from flightmode.api.endpoint import ApiAnswer
from flightmode.api.routes.record_operator_request import RequestProgress
from flightmode.errors import FlightmodeError, RequestWrong
from flightmode.model.cluster.cluster_state import StandbyCompletion

if TYPE_CHECKING:
    from starlette.requests import Request

_MOST_BYTES: Final = 65536
_LARGEST: Final = 2**63


async def parse_body[Kind: BaseModel](request: Request, kind: type[Kind]) -> Kind:
    """The request's JSON; an empty one counts as {}.  Raises RequestWrong."""
    data = b""
    async for chunk in request.stream():
        data += chunk
        if len(data) > _MOST_BYTES:
            raise RequestWrong("the request is too long")
    try:
        body = kind.model_validate_json(data or b"{}")
    except ValidationError as wrong:
        first = wrong.errors(include_url=False)[0]
        where = ".".join(map(str, first["loc"])) or "the body"
        raise RequestWrong(f"{where}: {first['msg']}") from None
    _reject_extreme_numbers(body.model_dump(), "the body")
    return body


def _reject_extreme_numbers(value: object, where: str) -> None:
    """Raise RequestWrong for NaN, or for a number so large that later answers would fail on it."""
    if isinstance(value, dict):
        for key, each in value.items():
            _reject_extreme_numbers(each, key)
    elif isinstance(value, list | tuple):
        for each in value:
            _reject_extreme_numbers(each, where)
    elif isinstance(value, int | float) and not abs(value) < _LARGEST:
        raise RequestWrong(f"{where}: the number is out of range")


class Ignored(RootModel[object]):
    """The body of a request that needs none: any JSON."""


class StrictBody(BaseModel):
    """A request body.  Unknown fields and wrong types are rejected."""

    model_config = ConfigDict(extra="forbid", strict=True, frozen=True)


class Switchover(StrictBody):
    """Make another node the leader, without data loss."""

    to: str | None = Field(None, description="The new leader; null: the synchronous standby.")
    within_s: float | None = Field(
        None,
        gt=0,
        le=86400,
        description="Give up if the switchover has not stopped writes within this time. Before it "
        "stops them, the primary writes a checkpoint and the target catches up. null: one minute.",
    )


class ShownLoss(StrictBody):
    """What a forced failover would lose."""

    end: int = Field(ge=0, lt=1 << 63, description="The WAL position that the node can reach, in bytes.")
    silent: list[str] = Field(description="The silent copies: they don't answer, or can't be compared.")


class Failover(StrictBody):
    """Promote a node even if it may lack acknowledged commits."""

    to: str
    accept_data_loss: bool = Field(False, description="Must be true.")
    without_witness: bool = Field(False, description="Don't add the witness's WAL. Commits that only it has are lost.")
    drop_commits: bool = Field(False, description="Go on although a reachable copy has commits that can't be added.")
    stop_at_any_loss: bool = Field(False, description="Fail with the reason if a copy is silent or would lose commits.")
    named_loss: str | None = Field(None, description="That reason. A standby fails if a further copy is silent.")
    preview: ShownLoss | None = Field(None, description="That failure's `preview`. It overrides `named_loss`.")
    trust_backups: bool = Field(False, description="Let a waiting leader add a timeline that only the backups know.")


class Pause(StrictBody):
    """Suspend role changes and fencing for `for_s` seconds. The pause ends by itself."""

    for_s: float = Field(gt=0, le=86400, description="At most a day.")


class OneNode(StrictBody):
    """The node that the request applies to."""

    node: str


class Reinit(OneNode):
    """The node that gets a new copy."""

    drop_commits: bool = Field(False, description="Go on although the node has commits that the primary lacks.")


class Accepted(ApiAnswer):
    """The request was recorded. `GET /requests/{id}` reports the outcome."""

    id: str
    kind: str
    expires_wall_s: float


class CompletionAnswer(ApiAnswer):
    """What the new primary of a forced failover has."""

    position: str = Field(description="It has every commit up to this WAL position.")
    last_commit_wall_s: float | None = Field(description="And up to this moment; null: unknown.")
    added_bytes: int = Field(description="How much WAL it got from the witness and the backups.")
    witness_unused: str | None = Field(description="Why it did not use the witness; null: it has all of its WAL.")
    old_data: str | None = Field(None, description="Where its old data is kept; null: it was not rebuilt.")
    dropped: list[str] = Field([], description="What reachable copies have beyond `position`.")
    unknown: list[str] = Field([], description="A sentence for each copy that did not answer, or can't be compared.")


class OutcomeAnswer(ApiAnswer):
    """The status of a request."""

    id: str
    open: bool
    ok: bool | None = Field(description="Whether the request succeeded; null: it is still open.")
    why: str | None
    wall_s: float | None
    case: str | None = Field(description="`loses-commits`, `replay-short`: it needs `drop_commits`. null: unknown.")
    preview: ShownLoss | None = Field(None, description="Only after a forced failover that stopped at a loss.")
    completion: CompletionAnswer | None = Field(None, description="Only after a forced failover.")


class PrimaryAnswer(ApiAnswer):
    """200: this node holds the term and accepts writes; 503: it does not."""

    node: str
    term: int | None


class ReplicaAnswer(ApiAnswer):
    """200: this node is a streaming standby within the lag limit; 503: it is not."""

    node: str
    lag_bytes: int | None


class HealthAnswer(ApiAnswer):
    """200: the agent is alive and PostgreSQL is in the expected state; 503: see `reason`."""

    node: str
    reason: str | None
    green: bool = Field(
        description="Whether this node sees the whole cluster as green: the cluster can survive any single failure."
    )
    lacking: tuple[str, ...] = Field(description="The codes of the findings, if the cluster is not green.")
    speaks: bool | None = Field(
        description="Whether this node's steward checks for alerts and can deliver them; null: unknown."
    )


class ErrorDetail(ApiAnswer):
    """An error, as the command line shows it."""

    code: str
    message: str
    retry: bool = Field(description="Whether a retry may help.")
    hint: str = Field(description="A command to run next.")


class ErrorAnswer(ApiAnswer):
    """The body of every error response."""

    error: ErrorDetail


def build_error_body(failure: FlightmodeError) -> ErrorAnswer:
    """The body for an error."""
    return ErrorAnswer(
        error=ErrorDetail(code=failure.code, message=failure.message, retry=failure.retry, hint=failure.hint_text)
    )


def build_outcome_body(standing: RequestProgress) -> OutcomeAnswer:
    """The body for a request."""
    outcome = standing.outcome
    return OutcomeAnswer(
        id=standing.request_id,
        open=standing.open,
        ok=None if outcome is None else outcome.ok,
        why=None if outcome is None else outcome.why,
        wall_s=None if outcome is None else outcome.wall_s,
        case=None if outcome is None else outcome.case,
        preview=ShownLoss(end=x.end, silent=list(x.silent)) if outcome and (x := outcome.preview) else None,
        completion=None if outcome is None else _build_completion_body(outcome.completion),
    )


def _build_completion_body(completion: StandbyCompletion | None) -> CompletionAnswer | None:
    if completion is None:
        return None
    return CompletionAnswer(
        position=str(completion.position),
        last_commit_wall_s=completion.last_commit_wall_s,
        added_bytes=completion.added_bytes,
        witness_unused=completion.witness_unused,
        old_data=completion.old_data,
        dropped=list(completion.dropped),
        unknown=list(completion.unknown),
    )
