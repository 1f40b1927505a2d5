"""TLS settings for our servers and clients: 1.2 or newer, our authority and no other."""

import os
import ssl
from pathlib import Path
from typing import Final

from flightmode.errors import CertificateInvalid, FlightmodeError
from flightmode.path_exists import path_exists
from flightmode.pki.private_files import APPS, check_private, check_readable

_IGNORE_CRITICAL: Final = ssl.VerifyFlags(0x10)
"""OpenSSL's X509_V_FLAG_IGNORE_CRITICAL.  It admits what `CertificateAuthority.issue_api_client` has issued."""


def server_context(directory: Path, stem: str = "node", *, client_required: bool) -> ssl.SSLContext:
    """Build the API's TLS context, which accepts the cluster's and the applications' certificates.

    Without `client_required`, a client certificate is optional.
    Raises FileMissing, FileUnsafe, CertificateInvalid.
    """
    context = _build_checked_context(ssl.PROTOCOL_TLS_SERVER, directory, stem)
    return _admit_clients(context, directory, client_required=client_required)


def fast_server_context(directory: Path) -> ssl.SSLContext:
    """Like `server_context` with optional client certificates, for a node whose agent has validated its own."""
    context = _build_fast_context(ssl.PROTOCOL_TLS_SERVER, directory, "node")
    return _admit_clients(context, directory, client_required=False)


def substitute_server_context(directory: Path, certificate: str) -> ssl.SSLContext:
    """Like `fast_server_context`, with another PEM certificate for the node's key.  Raises OSError."""
    context = _new_context(ssl.PROTOCOL_TLS_SERVER, directory)
    # `ssl` reads a certificate only from a path, and a pipe needs no room on a disk.
    read_end, write_end = os.pipe()
    with open(read_end, "rb"):
        with open(write_end, "w") as pipe:
            pipe.write(certificate)
        context.load_cert_chain(f"/proc/self/fd/{read_end}", directory / "node.key")
    return _admit_clients(context, directory, client_required=False)


def _admit_clients(context: ssl.SSLContext, directory: Path, *, client_required: bool) -> ssl.SSLContext:
    if path_exists(directory / APPS):
        context.load_verify_locations(cafile=directory / APPS)
    context.verify_flags |= _IGNORE_CRITICAL
    context.verify_mode = ssl.CERT_REQUIRED if client_required else ssl.CERT_OPTIONAL
    return context


def client_context(directory: Path, stem: str = "node") -> ssl.SSLContext:
    """Build a client's TLS context, which presents a certificate and checks the server's name.

    Raises FileMissing, FileUnsafe, CertificateInvalid.
    """
    return _build_checked_context(ssl.PROTOCOL_TLS_CLIENT, directory, stem)


class ReloadingClientTls:
    """A client's TLS context for a long-running process, whose certificates may be renewed."""

    def __init__(self, directory: Path, stem: str) -> None:
        self._directory, self._stem = directory, stem
        self._context: ssl.SSLContext | None = None
        self._files: list[tuple[int, int]] = []

    def current_context(self) -> ssl.SSLContext:
        """Return the context with the certificates that are in the files now.

        While the files are being replaced, the previous one serves.
        """
        names = ("ca.crt", f"{self._stem}.crt", f"{self._stem}.key")
        try:
            found = ((self._directory / name).stat() for name in names)
            files = [(each.st_ino, each.st_ctime_ns) for each in found]
            if self._context is None or files != self._files:
                self._context, self._files = client_context(self._directory, self._stem), files
        except FlightmodeError, OSError:
            if self._context is None:
                raise
        return self._context


def fast_client_context(directory: Path, stem: str = "node") -> ssl.SSLContext:
    """Like `client_context`, but faster, because it doesn't validate our own certificate.

    A caller that gets no answer should run `check_certificate`.
    Raises FileMissing, FileUnsafe, CertificateInvalid.
    """
    return _build_fast_context(ssl.PROTOCOL_TLS_CLIENT, directory, stem)


def _build_fast_context(protocol: int, directory: Path, stem: str) -> ssl.SSLContext:
    check_readable(directory / f"{stem}.crt")
    check_readable(directory / "ca.crt")
    check_private(directory / f"{stem}.key")
    try:
        return _load_context(protocol, directory, stem)
    except ssl.SSLError, CertificateInvalid:
        return _build_checked_context(protocol, directory, stem)


def _build_checked_context(protocol: int, directory: Path, stem: str) -> ssl.SSLContext:
    # Imported here: it takes a while to load, and `fast_client_context` does without.
    from flightmode.pki.certificate_checks import check_certificate

    check_certificate(directory, stem)
    return _load_context(protocol, directory, stem)


def _new_context(protocol: int, directory: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.load_verify_locations(cafile=directory / "ca.crt")
    return context


def _load_context(protocol: int, directory: Path, stem: str) -> ssl.SSLContext:
    context = _new_context(protocol, directory)
    try:
        context.load_cert_chain(directory / f"{stem}.crt", directory / f"{stem}.key")
    except ssl.SSLError as wrong:
        raise CertificateInvalid(f"{directory / stem}.crt can't be used: {wrong.reason}") from None
    return context
