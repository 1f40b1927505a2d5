"""Reads the user's own certificate for the entries, and the certificates that the nodes' probes must trust."""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import CA_SECRET, CERTIFICATE_SECRET, site_of
from flightmode.errors import SiteCertificateInvalid
from flightmode.model.web.entry_controller_settings import CERTIFICATE
from flightmode.parts.entry.file_errors import require_private_file, wrong_file_error
from flightmode.pki import read_private_text
from flightmode.pki.certificate_checks import extract_certificates
from flightmode.pki.private_files import make_private_directory, write_private
from flightmode.pki.site_certificate_pinning import certificate_to_pin, find_distrust_reason, merge_pins
from flightmode.pki.validate_site_certificate import validate_and_order_pem

_ROOTS: Final = f"secrets/{CA_SECRET}"
_PINS: Final = "site-certificates.pem"


def collect_trusted_certs(config: Config, home: Path) -> dict[str, bytes]:
    """Return the user's roots, and the own certificates that none of them vouches for.

    The operator's directory remembers earlier ones, because the entries don't all change at once.
    """
    files = read_extra_roots(config, home)
    path = home / "entries" / _PINS
    if not config.entry.domains or config.entry.certificate != "own":
        return files
    earlier = extract_certificates(path.read_text(errors="replace")) if path.exists() else b""
    pins = merge_pins(earlier, pin_certificate(config, home))
    if pins != earlier:
        make_private_directory(path.parent)
        write_private(path, pins)
    return {_ROOTS: files.get(_ROOTS, b"") + pins} if pins else files


def pin_certificate(config: Config, home: Path) -> bytes:
    """Return the own certificate if the nodes must trust it directly.  Raises EntryError."""
    site = site_of(config)
    pem = read_own_certificate(config, home).get(CERTIFICATE)
    if site is None or pem is None:
        return b""
    try:
        return certificate_to_pin(pem, site.host, read_extra_roots(config, home).get(_ROOTS, b"").decode())
    except SiteCertificateInvalid as wrong:
        path = home / "secrets" / CERTIFICATE_SECRET
        raise SiteCertificateInvalid(f"{path}: {wrong.message}") from None


def list_certificate_warnings(config: Config, home: Path) -> Iterator[tuple[str, str]]:
    """Yield a warning and its hint if browsers would refuse the user's own certificate."""
    site = site_of(config)
    pem = read_own_certificate(config, home).get(CERTIFICATE)
    if site is None or pem is None:
        return
    if find_distrust_reason(pem, site.host, read_extra_roots(config, home).get(_ROOTS, b"").decode()):
        text = "no public authority has signed your own certificate: browsers refuse it"
        yield f"{text}, unless a CDN is in front", "flightmode explain FM729"


def read_own_certificate(config: Config, home: Path) -> dict[str, bytes]:
    """Return the site's certificate, if it is the user's own.  Raises EntryFileWrong."""
    site = site_of(config)
    path = home / "secrets" / CERTIFICATE_SECRET
    if site is None or not site.has_own_certificate:
        return {}
    require_private_file(path, 'entry.certificate = "own" needs the certificate, its chain and its key')
    try:
        return {CERTIFICATE: validate_and_order_pem(path.read_bytes(), site.domains, time.time())}
    except SiteCertificateInvalid as wrong:
        raise SiteCertificateInvalid(f"{path}: {wrong.message}", hint=wrong.hint_text) from None


def read_extra_roots(config: Config, home: Path) -> dict[str, bytes]:
    """Return the roots that nodes trust besides the system's, if any.  Raises EntryFileWrong."""
    path = home / "secrets" / CA_SECRET
    if not (config.entry.domains and path.exists()):
        return {}
    roots = extract_certificates(read_private_text(path))
    if not roots:
        raise wrong_file_error(path, f"{path} must hold root certificates in PEM, and has no valid one")
    return {_ROOTS: roots}
