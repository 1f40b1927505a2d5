"""Access control: each endpoint lists the kinds of caller that it admits.

A certificate counts only if it is on a list too.  Any other gets what a stranger gets, although one
of the cluster's CAs has signed it: its person or its machine may have been removed since.

A browser presents its owner's certificate for requests from any page.  Only requests that a form
could make skip the CORS preflight, so those are refused.
"""

import hmac
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from flightmode.errors import NotAllowed, RequestWrong
from flightmode.model.deeds import BY_TOKEN
from flightmode.model.deputy import person_of
from flightmode.model.member import OPERATOR
from flightmode.model.node_users import PROXY_OF
from flightmode.pki.metrics_token import derive_metrics_token

if TYPE_CHECKING:
    from starlette.requests import Request


class Kind(StrEnum):
    """A kind of caller.  Its value is the credential, as the API's reference names it."""

    OPERATOR = "the operator's certificate"
    NODE = "a database node's certificate"
    WITNESS = "the witness's certificate"
    PROXY = "an application machine's certificate"
    ENTRY = "a web entry's certificate"
    DEPUTY = "a deputy's certificate"
    TOKEN = "the token"
    METRICS = "the metrics token"
    ANYBODY = "nothing"


ANYBODY: Final = frozenset(Kind)
OWNER: Final = frozenset((Kind.OPERATOR, Kind.NODE, Kind.TOKEN))
OWNER_OR_DEPUTY: Final = OWNER | {Kind.DEPUTY}
OWNER_OR_PROXY: Final = OWNER | {Kind.PROXY}
WITNESS: Final = frozenset((Kind.WITNESS,))
"""It reads what its steward and its web page need, and may ask for no change."""
KNOWN: Final = ANYBODY - {Kind.ANYBODY, Kind.ENTRY, Kind.METRICS}
"""An entry faces the internet, so it may read no more than a stranger."""
ENTRIES: Final = frozenset((Kind.ENTRY,))
PROXIES: Final = OWNER_OR_PROXY - {Kind.TOKEN}
"""A proxy may also run with a database node's or the operator's certificate."""


@dataclass(frozen=True, slots=True)
class Caller:
    """The sender of a request."""

    kind: Kind
    name: str
    """The name on the certificate, or the address from which the token was used."""


@dataclass(frozen=True, slots=True)
class Access:
    """The lists of those who may call."""

    token: str | None
    """From the secrets directory; None: certificates only."""
    names: frozenset[str]
    """The certificate names of the database nodes and the operator."""
    deputies: frozenset[str] = frozenset()
    """The certificate names of deputies."""
    owner: str = "the owner"
    """Whom a deputy calls for everything else."""
    apps: frozenset[str] = frozenset()
    """The certificate names of the application's machines."""
    fingerprints: Mapping[str, frozenset[str]] = field(default_factory=dict)
    """The only certificates that count for these names.

    Release 0.1 kept no fingerprints, so the name is enough for a deputy who has no entry.
    """
    people: Mapping[str, float] = field(default_factory=dict)
    """Each person's display name, and the Unix time before which their signed links are void."""
    entries: frozenset[str] = frozenset()
    """The certificate names of the web entries."""
    witnesses: frozenset[str] = frozenset()
    """The certificate name of the witness, if the cluster has one."""
    node_secret: str | None = field(default=None, repr=False)
    """The secret that all nodes share.  It signs links, and gives the metrics token."""
    has_public_status: bool = True
    """False: strangers only get what a load balancer needs."""

    @property
    def link_secrets(self) -> tuple[str, ...]:
        """What may have signed a link.  The steward of an older release signs with the token."""
        return tuple(each for each in (self.node_secret, self.token) if each is not None)

    def kind_of(self, name: str | None, fingerprint: str | None) -> Kind:
        """Classify a certificate that the TLS layer has verified against the cluster's CAs."""
        if name is None:
            return Kind.ANYBODY
        if name in self.fingerprints and fingerprint not in self.fingerprints[name]:
            return Kind.ANYBODY
        if name in self.deputies:
            return Kind.DEPUTY
        if name in self.witnesses:
            return Kind.WITNESS
        if name in self.names:
            return Kind.OPERATOR if name == OPERATOR else Kind.NODE
        if name in self.apps or name.removeprefix(PROXY_OF) in self.names:
            return Kind.PROXY
        return Kind.ENTRY if name in self.entries else Kind.ANYBODY

    def knows(self, name: str | None, fingerprint: str | None) -> bool:
        """Whether that certificate is on a list."""
        return self.kind_of(name, fingerprint) is not Kind.ANYBODY

    def admit(self, request: "Request", kinds: frozenset[Kind], *, changes: bool) -> None:
        """Check that the caller is of one of these kinds, and note it for `caller_of`.

        Raises NotAllowed, or RequestWrong if the `Content-Type` of a change is not JSON.
        """
        callers = tuple(self._callers(request))
        caller = next((each for each in callers if each.kind in kinds), None)
        if caller is None:
            offered = kinds if self.token is not None else kinds - {Kind.TOKEN}
            raise _refusal(callers[0], _certificate(request)[0], offered)
        if changes and caller.kind is not Kind.TOKEN:
            _is_no_page_s(request)
        request.state.caller = caller

    def _callers(self, request: "Request") -> Iterator[Caller]:
        """Yield everything that the request proves."""
        name, fingerprint = _certificate(request)
        kind = self.kind_of(name, fingerprint)
        if kind is not Kind.ANYBODY:
            yield Caller(kind, str(name).removeprefix(PROXY_OF))
        if self.token is not None and _has_bearer(request, self.token):
            host = request.client.host if request.client else "somewhere"
            yield Caller(Kind.TOKEN, f"{BY_TOKEN}{host}")
        if self.node_secret and _has_bearer(request, derive_metrics_token(self.node_secret)):
            yield Caller(Kind.METRICS, "")
        yield Caller(Kind.ANYBODY, "")


def _has_bearer(request: "Request", token: str) -> bool:
    scheme, _, given = request.headers.get("authorization", "").partition(" ")
    is_same = hmac.compare_digest(given.strip().encode(), token.encode())
    return is_same and scheme.lower() == "bearer"


def caller_of(request: "Request") -> Caller:
    """Return the caller that `Access.admit` has admitted."""
    caller: Caller = request.state.caller
    return caller


def is_known(request: "Request") -> bool:
    """Whether the caller may read the names of roles and databases."""
    return caller_of(request).kind in KNOWN


def needs(kinds: Iterable[Kind]) -> str:
    """Name the credentials of these kinds, like "a node's certificate or the token"."""
    *first, last = (each.value for each in Kind if each in kinds)
    return f"{', '.join(first)} or {last}" if first else last


def _refusal(caller: Caller, shown: str | None, kinds: frozenset[Kind]) -> NotAllowed:
    if caller.kind is Kind.DEPUTY and Kind.OPERATOR in kinds:
        return NotAllowed("a deputy may not do this: it needs the owner's certificate")
    if shown is None:
        return NotAllowed(f"this needs {needs(kinds)}")
    text = f"this needs {needs(kinds)}; the certificate presented belongs to {shown}"
    if caller.kind not in (Kind.ANYBODY, Kind.METRICS):
        return NotAllowed(text)
    if person_of(shown) is not None:
        return NotAllowed(f"this file of {shown} is not admitted: ask the owner for a new one")
    text += ", which this node's flightmode.toml does not list"
    return NotAllowed(text, hint="flightmode provision")


_OF_FORMS: Final = ("application/x-www-form-urlencoded", "multipart/form-data", "text/plain")


def _is_no_page_s(request: "Request") -> None:
    """Raise NotAllowed or RequestWrong for a request that another site's page could have caused."""
    headers = request.headers
    origin = headers.get("origin")
    if origin not in (None, f"https://{headers.get('host')}"):
        raise NotAllowed(f"refused a cross-site request from {origin[:200]!r}")
    kind = headers.get("content-type", "").partition(";")[0].strip().lower()
    is_empty = headers.get("content-length", "0") == "0" and "transfer-encoding" not in headers
    if kind in _OF_FORMS or not (is_empty or kind in ("", "application/json")):
        text = f"the request has `Content-Type: {kind[:100]}`: it must be application/json"
        raise RequestWrong(text, hint="flightmode --help")


def _certificate(request: "Request") -> tuple[str | None, str | None]:
    """Return the name and the fingerprint of the client's certificate, if there is one.

    The server puts them into the ASGI scope.  No header can fake them.
    """
    tls = request.scope.get("extensions", {}).get("tls", {})
    return tls.get("client_cert_name"), tls.get("client_cert_fingerprint")
