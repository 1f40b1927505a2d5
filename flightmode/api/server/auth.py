"""Access control: each endpoint lists the kinds of caller that it admits.

A certificate counts only if it is on a list too.  Any other gets what a stranger gets, although one
of the cluster's CAs has signed it: its person or its machine may have been removed since.

A browser presents its owner's certificate for requests from any page.  Only requests that a form
could make skip the CORS preflight, so those are refused.
"""

import hmac
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from flightmode.errors import NotAllowed, RequestWrong
from flightmode.model.cluster.audit_log import BY_TOKEN
from flightmode.model.cluster.member import OPERATOR
from flightmode.model.hosts.deputy_certificate_names import person_from_common_name
from flightmode.model.node_users import PROXY_OF
from flightmode.pki.ci_certificate_allowlist import CI_PREFIX
from flightmode.pki.metrics_token import derive_metrics_token
from flightmode.pki.runner_token import derive_runner_token

if TYPE_CHECKING:
    from starlette.requests import Request


class CallerKind(StrEnum):
    """A kind of caller.  Its value is the credential, as the API's reference names it."""

    OPERATOR = "the operator's certificate"
    NODE = "a database node's certificate"
    WITNESS = "the witness's certificate"
    PROXY = "an application machine's certificate"
    RUNNER = "an application machine's certificate with its runner's token"
    ENTRY = "a web entry's certificate"
    DEPUTY = "a deputy's certificate"
    CI = "a secret for CI"
    TOKEN = "the token"
    METRICS = "the metrics token"
    ANYBODY = "nothing"


ANYBODY: Final = frozenset(CallerKind)
OWNER: Final = frozenset((CallerKind.OPERATOR, CallerKind.NODE, CallerKind.TOKEN))
OWNER_OR_DEPUTY: Final = OWNER | {CallerKind.DEPUTY}
OWNER_OR_PROXY: Final = OWNER | {CallerKind.PROXY}
WITNESS: Final = frozenset((CallerKind.WITNESS,))
"""It reads what its steward and its web page need, and may ask for no change."""
KNOWN: Final = ANYBODY - {CallerKind.ANYBODY, CallerKind.CI, CallerKind.ENTRY, CallerKind.METRICS, CallerKind.RUNNER}
"""An entry faces the internet, so it may read no more than a stranger.  An endpoint for CI names it."""
ENTRIES: Final = frozenset((CallerKind.ENTRY,))
PROXIES: Final = OWNER_OR_PROXY - {CallerKind.TOKEN}
"""A proxy may also run with a database node's or the operator's certificate."""


@dataclass(frozen=True, slots=True)
class ApiCaller:
    """The sender of a request."""

    kind: CallerKind
    name: str
    """The name on the certificate, or the address from which the token was used."""


@dataclass(frozen=True, slots=True)
class AccessControl:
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
    """The secret that all nodes share.  It signs links, and gives the tokens of metrics and of runners."""
    has_public_status: bool = True
    """False: strangers only get what a load balancer needs."""
    read_revoked: Callable[[], Container[int]] = frozenset
    """Returns the serial numbers of the certificates that no longer count."""
    read_ci_fingerprints: Callable[[], Mapping[str, str]] = dict
    """Returns the certificate that counts for each name of `flightmode ci add`."""

    def classify_certificate(self, name: str | None, fingerprint: str | None) -> CallerKind:
        """Classify a certificate that the TLS layer has verified against the cluster's CAs."""
        if name is None:
            return CallerKind.ANYBODY
        if name.startswith(CI_PREFIX):
            is_listed = (name.removeprefix(CI_PREFIX), fingerprint) in self.read_ci_fingerprints().items()
            return CallerKind.CI if is_listed else CallerKind.ANYBODY
        if name in self.fingerprints and fingerprint not in self.fingerprints[name]:
            return CallerKind.ANYBODY
        if name in self.deputies:
            return CallerKind.DEPUTY
        if name in self.witnesses:
            return CallerKind.WITNESS
        if name in self.names:
            return CallerKind.OPERATOR if name == OPERATOR else CallerKind.NODE
        if name in self.apps or name.removeprefix(PROXY_OF) in self.names:
            return CallerKind.PROXY
        return CallerKind.ENTRY if name in self.entries else CallerKind.ANYBODY

    def is_known_certificate(self, name: str | None, fingerprint: str | None) -> bool:
        """Whether that certificate is on a list."""
        return self.classify_certificate(name, fingerprint) is not CallerKind.ANYBODY

    def authorize(
        self, request: Request, kinds: frozenset[CallerKind], *, changes: bool, takes_bytes: bool = False
    ) -> None:
        """Check that the caller is of one of these kinds, and note it for `caller_of`.

        Raises NotAllowed, or RequestWrong if the `Content-Type` of a change is wrong.
        """
        callers = tuple(self._identify_callers(request))
        caller = next((each for each in callers if each.kind in kinds), None)
        if caller is None:
            offered = kinds if self.token is not None else kinds - {CallerKind.TOKEN}
            shown = _read_client_certificate(request)[0]
            if shown is not None and shown.startswith(CI_PREFIX):
                raise _build_ci_denied_error(callers[0])
            if self._is_revoked(request):
                raise NotAllowed("this certificate was revoked, because its node was replaced")
            raise _build_denied_error(callers[0], shown, offered)
        if changes and caller.kind is not CallerKind.TOKEN:
            _reject_cross_site(request, "application/octet-stream" if takes_bytes else "application/json")
        request.state.caller = caller

    def _is_revoked(self, request: Request) -> bool:
        serial = request.scope.get("extensions", {}).get("tls", {}).get("client_cert_serial")
        return serial is not None and int(serial, 16) in self.read_revoked()

    def _has_runner_token(self, request: Request, name: str) -> bool:
        if name not in self.apps or not self.node_secret:
            return False
        return _has_bearer(request, derive_runner_token(self.node_secret, name))

    def _identify_callers(self, request: Request) -> Iterator[ApiCaller]:
        """Yield everything that the request proves."""
        name, fingerprint = _read_client_certificate(request)
        kind = self.classify_certificate(name, fingerprint)
        if kind is not CallerKind.ANYBODY and not self._is_revoked(request):
            yield ApiCaller(kind, str(name).removeprefix(PROXY_OF))
            if kind is CallerKind.PROXY and self._has_runner_token(request, str(name)):
                yield ApiCaller(CallerKind.RUNNER, str(name))
        if self.token is not None and _has_bearer(request, self.token):
            host = request.client.host if request.client else "somewhere"
            yield ApiCaller(CallerKind.TOKEN, f"{BY_TOKEN}{host}")
        if self.node_secret and _has_bearer(request, derive_metrics_token(self.node_secret)):
            yield ApiCaller(CallerKind.METRICS, "")
        yield ApiCaller(CallerKind.ANYBODY, "")


def _has_bearer(request: Request, token: str) -> bool:
    scheme, _, given = request.headers.get("authorization", "").partition(" ")
    is_same = hmac.compare_digest(given.strip().encode(), token.encode())
    return is_same and scheme.lower() == "bearer"


def caller_of(request: Request) -> ApiCaller:
    """Return the caller that `AccessControl.authorize` has admitted."""
    caller: ApiCaller = request.state.caller
    return caller


def is_authenticated(request: Request) -> bool:
    """Whether the caller may read the names of roles and databases."""
    return caller_of(request).kind in KNOWN


def may_read_full_status(request: Request) -> bool:
    """Whether the caller gets /status with nothing hidden."""
    return is_authenticated(request) or caller_of(request).kind is CallerKind.CI


def describe_credentials(kinds: Iterable[CallerKind]) -> str:
    """Name the credentials of these kinds, like "a node's certificate or the token"."""
    *first, last = (each.value for each in CallerKind if each in kinds)
    return f"{', '.join(first)} or {last}" if first else last


def _build_ci_denied_error(caller: ApiCaller) -> NotAllowed:
    if caller.kind is CallerKind.CI:
        return NotAllowed("a secret for CI may only deploy, roll back and read the status")
    return NotAllowed("this secret for CI was removed, or this node does not know it", hint="flightmode ci list")


def _build_denied_error(caller: ApiCaller, shown: str | None, kinds: frozenset[CallerKind]) -> NotAllowed:
    if caller.kind is CallerKind.DEPUTY and CallerKind.OPERATOR in kinds:
        return NotAllowed("a deputy may not do this: it needs the owner's certificate")
    if shown is None:
        return NotAllowed(f"this needs {describe_credentials(kinds)}")
    text = f"this needs {describe_credentials(kinds)}; the certificate presented belongs to {shown}"
    if caller.kind not in (CallerKind.ANYBODY, CallerKind.METRICS):
        return NotAllowed(text)
    if person_from_common_name(shown) is not None:
        return NotAllowed(f"this file of {shown} is not admitted: ask the owner for a new one")
    text += ", which this node's flightmode.toml does not list"
    return NotAllowed(text, hint="flightmode provision")


_OF_FORMS: Final = ("application/x-www-form-urlencoded", "multipart/form-data", "text/plain")


def _reject_cross_site(request: Request, expected_type: str) -> None:
    """Raise NotAllowed or RequestWrong for a request that another site's page could have caused."""
    headers = request.headers
    origin = headers.get("origin")
    if origin not in (None, f"https://{headers.get('host')}"):
        raise NotAllowed(f"refused a cross-site request from {origin[:200]!r}")
    kind = headers.get("content-type", "").partition(";")[0].strip().lower()
    is_empty = headers.get("content-length", "0") == "0" and "transfer-encoding" not in headers
    if kind in _OF_FORMS or not (is_empty or kind in ("", expected_type)):
        text = f"the request has `Content-Type: {kind[:100]}`: it must be {expected_type}"
        raise RequestWrong(text, hint="flightmode --help")


def _read_client_certificate(request: Request) -> tuple[str | None, str | None]:
    """Return the name and the fingerprint of the client's certificate, if there is one.

    The server puts them into the ASGI scope.  No header can fake them.
    """
    tls = request.scope.get("extensions", {}).get("tls", {})
    return tls.get("client_cert_name"), tls.get("client_cert_fingerprint")
