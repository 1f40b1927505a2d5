"""Chooses the certificate that a node's API shows to a browser today.  `browser_certificates.py` issues them."""

import ssl
import time
from collections.abc import Callable
from pathlib import Path

import structlog

from flightmode.pki.private_files import BROWSER_CERTIFICATES, SERVES_FROM
from flightmode.pki.tls_contexts import substitute_server_context


class BrowserTls:
    """Reads the file for each connection, so that neither a new file nor a new period needs a restart."""

    def __init__(self, directory: Path, wall_s: Callable[[], float] = time.time) -> None:
        self._directory = directory
        self._wall_s = wall_s
        self._certificate = ""
        self._context: ssl.SSLContext | None = None

    def current_context(self) -> ssl.SSLContext | None:
        """Return the context for now.  None: the node has no usable certificate for browsers."""
        certificate = self._read_current_certificate()
        if certificate and certificate != self._certificate:
            self._certificate = certificate
            try:
                self._context = substitute_server_context(self._directory, certificate)
            except OSError as failure:
                structlog.get_logger("pki.browser").warning("browsers get the node's own certificate", why=str(failure))
                self._context = None
        return self._context if certificate else None

    def _read_current_certificate(self) -> str:
        try:
            _, *entries = (self._directory / BROWSER_CERTIFICATES).read_text("ascii").split(SERVES_FROM)
            begun = [entry for entry in entries if int(entry.partition("\n")[0]) <= self._wall_s()]
        except OSError, ValueError:
            return ""
        return begun[-1].partition("\n")[2] if begun else ""
