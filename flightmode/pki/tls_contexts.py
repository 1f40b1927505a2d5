"""TLS settings for our servers and clients: 1.2 or newer, our authority and no other."""

import ssl
from pathlib import Path

from flightmode.errors import CertificateInvalid
from flightmode.pki.files import APPS, check_present, check_private


def server_context(directory: Path, stem: str = "node", *, client_required: bool) -> ssl.SSLContext:
    """Build a server's TLS context, which accepts the cluster's and the applications' certificates.

    Without `client_required`, a client certificate is optional.
    Raises FileMissing, FileUnsafe, CertificateInvalid.
    """
    context = _context(ssl.PROTOCOL_TLS_SERVER, directory, stem)
    if (directory / APPS).exists():
        context.load_verify_locations(cafile=directory / APPS)
    context.verify_mode = ssl.CERT_REQUIRED if client_required else ssl.CERT_OPTIONAL
    return context


def client_context(directory: Path, stem: str = "node") -> ssl.SSLContext:
    """Build a client's TLS context, which presents a certificate and checks the server's name.

    Raises FileMissing, FileUnsafe, CertificateInvalid.
    """
    return _context(ssl.PROTOCOL_TLS_CLIENT, directory, stem)


def hasty_context(directory: Path, stem: str = "node") -> ssl.SSLContext:
    """Like `client_context`, but faster, because it doesn't validate our own certificate.

    A caller that gets no answer should run `check_certificate`.
    Raises FileMissing, FileUnsafe, CertificateInvalid.
    """
    check_present(directory / f"{stem}.crt")
    check_present(directory / "ca.crt")
    check_private(directory / f"{stem}.key")
    try:
        return _loaded(ssl.PROTOCOL_TLS_CLIENT, directory, stem)
    except (ssl.SSLError, CertificateInvalid):
        return client_context(directory, stem)


def _context(protocol: int, directory: Path, stem: str) -> ssl.SSLContext:
    # Imported here: it takes a while to load, and `hasty_context` does without.
    from flightmode.pki.validity import check_certificate

    check_certificate(directory, stem)
    return _loaded(protocol, directory, stem)


def _loaded(protocol: int, directory: Path, stem: str) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.load_verify_locations(cafile=directory / "ca.crt")
    try:
        context.load_cert_chain(directory / f"{stem}.crt", directory / f"{stem}.key")
    except ssl.SSLError as wrong:
        raise CertificateInvalid(f"{directory / stem}.crt can't be used: {wrong.reason}") from None
    return context
