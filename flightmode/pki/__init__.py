"""The cluster's own certificates and passwords, generated once and kept in files of mode 0600.

Every connection between our parts uses mutual TLS.  The CA's key stays with the operator, and a
node holds only its own key.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from flightmode.pki.authority import BEFORE, Authority, Leaf
    from flightmode.pki.files import private_text, write_private, write_public
    from flightmode.pki.passwords import SECRETS, make_secrets, read_secret
    from flightmode.pki.renewal_hint import RENEWAL
    from flightmode.pki.tls_contexts import client_context, server_context
    from flightmode.pki.validity import Standing, check_certificate, ends_wall_s, keys_of

__all__ = [
    "BEFORE",
    "RENEWAL",
    "SECRETS",
    "Authority",
    "Leaf",
    "Standing",
    "check_certificate",
    "client_context",
    "ends_wall_s",
    "keys_of",
    "make_secrets",
    "private_text",
    "read_secret",
    "server_context",
    "write_private",
    "write_public",
]

_FROM: Final = {
    "Authority": "authority",
    "BEFORE": "authority",
    "Leaf": "authority",
    "RENEWAL": "renewal_hint",
    "SECRETS": "passwords",
    "Standing": "validity",
    "check_certificate": "validity",
    "client_context": "tls_contexts",
    "ends_wall_s": "validity",
    "keys_of": "validity",
    "make_secrets": "passwords",
    "private_text": "files",
    "read_secret": "passwords",
    "server_context": "tls_contexts",
    "write_private": "files",
    "write_public": "files",
}
"""The module of each name.  Imports are lazy, because the certificate library takes longer to load
than many commands take to run."""


def __getattr__(name: str) -> Any:
    if name not in _FROM:
        raise AttributeError(name)
    return getattr(import_module(f"{__name__}.{_FROM[name]}"), name)
