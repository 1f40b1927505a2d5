"""The cluster's own certificates and passwords, generated once and kept in files of mode 0600.

Every connection between our parts uses mutual TLS.  The CA's key stays with the operator, and a
node holds only its own key.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from flightmode.pki.authority import BEFORE, CertificateAuthority, LeafCertificate
    from flightmode.pki.certificate_checks import (
        CertificateValidity,
        check_certificate,
        expiry_wall_s,
        extract_public_keys,
    )
    from flightmode.pki.passwords import SECRETS, create_missing_secrets, read_secret
    from flightmode.pki.private_files import read_private_text, write_private, write_public
    from flightmode.pki.renewal_hint import RENEWAL
    from flightmode.pki.tls_contexts import client_context, server_context

__all__ = [
    "BEFORE",
    "RENEWAL",
    "SECRETS",
    "CertificateAuthority",
    "CertificateValidity",
    "LeafCertificate",
    "check_certificate",
    "client_context",
    "create_missing_secrets",
    "expiry_wall_s",
    "extract_public_keys",
    "read_private_text",
    "read_secret",
    "server_context",
    "write_private",
    "write_public",
]

_FROM: Final = {
    "CertificateAuthority": "authority",
    "BEFORE": "authority",
    "LeafCertificate": "authority",
    "RENEWAL": "renewal_hint",
    "SECRETS": "passwords",
    "CertificateValidity": "certificate_checks",
    "check_certificate": "certificate_checks",
    "client_context": "tls_contexts",
    "expiry_wall_s": "certificate_checks",
    "extract_public_keys": "certificate_checks",
    "create_missing_secrets": "passwords",
    "read_private_text": "private_files",
    "read_secret": "passwords",
    "server_context": "tls_contexts",
    "write_private": "private_files",
    "write_public": "private_files",
}
"""The module of each name.  Imports are lazy, because the certificate library takes longer to load
than many commands take to run."""


def __getattr__(name: str) -> Any:
    if name not in _FROM:
        raise AttributeError(name)
    return getattr(import_module(f"{__name__}.{_FROM[name]}"), name)
