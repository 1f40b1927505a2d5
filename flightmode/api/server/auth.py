"""Access control: a change needs a node's or the operator's certificate, or the token.

A browser presents its owner's certificate for requests from any page.  Only requests that a form
could make skip the CORS preflight, so those are refused.
"""

import hmac
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from flightmode.errors import NotAllowed, RequestWrong

if TYPE_CHECKING:
    from starlette.requests import Request


@dataclass(frozen=True, slots=True)
class Access:
    """Checks the credentials of requests."""

    token: str | None
    """From the secrets directory; None: certificates only."""
    names: frozenset[str]
    """The certificate names that may make changes.
    Application machines also have cluster certificates."""
    deputies: frozenset[str] = frozenset()
    """The certificate names of deputies, who may make a few changes."""
    owner: str = "the owner"
    """Whom a deputy calls for everything else."""

    def caller(self, request: "Request", *, deputy: bool = False) -> str:
        """Authorize a change, and return the caller's name.  `deputy` also allows deputies.

        Raises NotAllowed, or RequestWrong if the `Content-Type` is not JSON.

        The TLS layer has verified the certificate against the cluster's CA, and has put its name
        into the ASGI scope (ASGI's TLS extension).  No header can fake it.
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
        """Raise NotAllowed without credentials.

        For answers that name people, or unpatched machines.
        """
        if not self.is_ours(request):
            raise NotAllowed("this needs a cluster certificate or the token")

    def proxy(self, request: "Request") -> str | None:
        """Return the name on the client's certificate.  None without one, or for a deputy's."""
        name = _name_of(request)
        return None if name in self.deputies else name

    def is_ours(self, request: "Request") -> bool:
        """Whether the client has the token or any cluster certificate, including an application's.

        Such a client may read the names of roles and databases.
        """
        header = request.headers.get("authorization", "")
        return _name_of(request) is not None or self._knows_token(header)

    def _knows_token(self, header: str) -> bool:
        scheme, _, given = header.partition(" ")
        if self.token is None or scheme.lower() != "bearer":
            return False
        return hmac.compare_digest(given.strip().encode(), self.token.encode())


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


def _name_of(request: "Request") -> str | None:
    """Return the name on the client's certificate, or None without one."""
    name = request.scope.get("extensions", {}).get("tls", {}).get("client_cert_name")
    return None if name is None else str(name)
