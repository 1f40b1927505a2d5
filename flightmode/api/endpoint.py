"""The description of one endpoint, from which its route and its reference are built."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from pydantic import BaseModel, ConfigDict, RootModel
from starlette.requests import Request
from starlette.responses import Response

from flightmode.api.server.auth import KNOWN, OWNER, CallerKind, describe_credentials

BAD_REQUEST: Final = {400: "The request names an unknown node, or is incomplete."}
REQUEST_ANSWERS: Final = {
    202: "Accepted. The outcome is at `Location`.",
    **BAD_REQUEST,
    409: "Another request of this kind is still open.",
    503: "etcd did not answer, so the request may or may not be recorded. Check before retrying.",
}
REPORT_ANSWERS: Final = {204: "Received.", 400: "The report is incomplete."}
NOT_OBSERVED: Final = "The agent has not observed the cluster yet."
ETCD_SILENT: Final = "etcd does not answer."


class ApiAnswer(BaseModel):
    """An answer for which no dataclass exists."""

    model_config = ConfigDict(frozen=True)


class RecordBody[T](RootModel[T]):
    """A body that is one of the model's dataclasses.

    Its schema is built at its first use.  Most such bodies only describe an answer in OpenAPI, and
    their schemas would take 2 MB.
    """

    model_config = ConfigDict(defer_build=True)


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A method and a path, with its documentation and its callers.  `name` is its `operationId` in OpenAPI."""

    method: str
    path: str
    name: str
    summary: str
    answers: dict[int, str]
    answer: type | None = None
    """A pydantic model, or a dataclass that `answer_schemas.py` names."""
    body: type[BaseModel] | None = None
    queries: tuple[tuple[str, str], ...] = ()
    verdict: bool = False
    """200 is yes and 503 is no, both with the same body."""
    reads: bool = False
    """Whether it only reads, although it is a POST as in etcd's gateway."""
    signed: bool = False
    """Whether a steward's signature in the URL authorizes it."""
    hears: bool = False
    """Whether it takes a proxy's or an entry's report, which changes nothing in the cluster."""
    relays: bool = False
    """Whether it passes its body on unread, between machines.  No browser has their certificates."""
    live: bool = False
    """Whether it can change between the agent's observations, so that it is never cached."""
    admits: frozenset[CallerKind] = field(default=OWNER, kw_only=True)
    """The kinds of caller that may use it.  All others get a 403."""
    takes_bytes: bool = field(default=False, kw_only=True)
    """Whether its body is `application/octet-stream`, which its handler reads."""
    also_admits: frozenset[CallerKind] = field(default=frozenset(), kw_only=True)
    """Further callers that may use it while the status is not public."""

    def list_callers(self, *, has_public_status: bool) -> frozenset[CallerKind]:
        """Return the admitted callers.  Load balancers and the links in alerts never need more."""
        if CallerKind.ANYBODY not in self.admits or has_public_status or self.verdict or self.signed:
            return self.admits
        return KNOWN | self.also_admits

    @property
    def responses(self) -> dict[int, str]:
        """`answers`, and the refusal of a caller who is not admitted."""
        callers = self.list_callers(has_public_status=False)
        if CallerKind.ANYBODY in callers:
            return self.answers
        refused = f"The request needs {describe_credentials(callers)}."
        if CallerKind.ANYBODY in self.admits:
            tokens = describe_credentials(callers & {CallerKind.TOKEN, CallerKind.METRICS})
            refused = f"Without `api.public_status`, it needs a certificate or {tokens}."
        return dict(sorted({**self.answers, 403: refused}.items()))

    @property
    def is_mutating(self) -> bool:
        """Whether it changes something, so that no page of another site may cause it."""
        return self.method == "POST" and not (self.reads or self.signed or self.hears or self.relays)

    @property
    def is_cacheable(self) -> bool:
        """Whether its response can be cached until the agent's next observation."""
        return self.method == "GET" and "{" not in self.path and not self.live


GET: Final = partial(Endpoint, "GET")
POST: Final = partial(Endpoint, "POST")

Handler = Callable[[Request], Awaitable[Response]]
Route = tuple[Endpoint, Handler]
