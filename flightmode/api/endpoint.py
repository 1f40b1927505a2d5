"""The description of one endpoint, from which its route and its reference are built."""

from dataclasses import dataclass, field

from pydantic import BaseModel

from flightmode.api.server.auth import KNOWN, OWNER, CallerKind, describe_credentials


@dataclass(frozen=True, slots=True)
class Endpoint:
    """One line of the table; `name` is also the name of its handler."""

    method: str
    path: str
    name: str
    summary: str
    answers: dict[int, str]
    answer: type[BaseModel] | None = None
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
    live: bool = False
    """Whether it can change between the agent's observations, so that it is never cached."""
    admits: frozenset[CallerKind] = field(default=OWNER, kw_only=True)
    """The kinds of caller that may use it.  All others get a 403."""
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
            refused = f"With `api.public_status = false`, it needs a certificate or {tokens}."
        return dict(sorted({**self.answers, 403: refused}.items()))

    @property
    def is_mutating(self) -> bool:
        """Whether it changes something, so that no page of another site may cause it."""
        return self.method == "POST" and not (self.reads or self.signed or self.hears)

    @property
    def is_cacheable(self) -> bool:
        """Whether its response can be cached until the agent's next observation."""
        return self.method == "GET" and "{" not in self.path and not self.live
