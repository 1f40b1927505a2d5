"""Access control: a change needs a node's or the operator's certificate, or the token.

A browser shows its owner's certificate for any page that asks it to, without asking first only for
the requests that a form can make.  So those are refused.
"""

import hmac
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from flightmode.errors import NotAllowed, RequestWrong

if TYPE_CHECKING:
    from starlette.requests import Request


@dataclass(frozen=True, slots=True)
class Access:
    """What opens the verbs that change something."""

    token: str | None
    """From the secrets directory; None: certificates only."""
    names: frozenset[str]
    """On certificates that may: those of an application's hosts are the cluster's too."""
    deputies: frozenset[str] = frozenset()
    """On certificates that may do a few things."""
    owner: str = "the owner"
    """Whom a deputy calls for everything else."""

    def caller(self, request: "Request", *, deputy: bool = False) -> str:
        """Who asks, in words.  `deputy`: a deputy may ask for this too.

        Raises NotAllowed; RequestWrong: the `Content-Type` is not that of JSON.

        A certificate has been verified against the cluster's authority by the TLS layer, which
        puts its name into the ASGI scope (ASGI's TLS extension); no header can pretend to it.
        """
        name = _name_of(request)
        if name in self.names or (deputy and name in self.deputies):
            _is_no_page_s(request)
            return str(name)
        if name in self.deputies:
            raise NotAllowed("a deputy may not do this: it needs the owner's certificate")
        if self._knows_token(request.headers.get("authorization", "")):
            host = request.client.host if request.client else "somewhere"
            return f"token from {host}"
        shown = f"; the certificate presented belongs to {name}" if name else ""
        text = f"this needs a node's or the operator's certificate, or the token{shown}"
        raise NotAllowed(text)

    def reader(self, request: "Request") -> None:
        """What names people, or says which machine lacks updates, is not for strangers.

        Raises NotAllowed.
        """
        if not self.is_ours(request):
            raise NotAllowed("this needs a cluster certificate or the token")

    def proxy(self, request: "Request") -> str | None:
        """The name on the certificate that is shown; None: none is, or that of a deputy."""
        name = _name_of(request)
        return None if name in self.deputies else name

    def is_ours(self, request: "Request") -> bool:
        """Whether it shows a certificate of the cluster, which that of an application's host is
        too, or the token: who does may read names of roles and databases."""
        header = request.headers.get("authorization", "")
        return _name_of(request) is not None or self._knows_token(header)

    def _knows_token(self, header: str) -> bool:
        scheme, _, given = header.partition(" ")
        if self.token is None or scheme.lower() != "bearer":
            return False
        return hmac.compare_digest(given.strip().encode(), self.token.encode())


_OF_FORMS: Final = ("application/x-www-form-urlencoded", "multipart/form-data", "text/plain")


def _is_no_page_s(request: "Request") -> None:
    """Raises NotAllowed, RequestWrong: a page of somebody else may have made the browser ask."""
    headers = request.headers
    origin = headers.get("origin")
    if origin not in (None, f"https://{headers.get('host')}"):
        raise NotAllowed(f"refused a cross-site request from {origin[:200]!r}")
    kind = headers.get("content-type", "").partition(";")[0].strip().lower()
    is_empty = headers.get("content-length", "0") == "0" and "transfer-encoding" not in headers
    if kind in _OF_FORMS or not (is_empty or kind in ("", "application/json")):
        text = f"the request has `Content-Type: {kind[:100]}`: it must be application/json"
        raise RequestWrong(text, hint="flightmode --help")


def _name_of(request: "Request") -> str | None:
    """On the certificate that was shown; None: none was."""
    name = request.scope.get("extensions", {}).get("tls", {}).get("client_cert_name")
    return None if name is None else str(name)
