"""Decides what the nodes must trust, so that their probes can verify the user's own certificate.

A certificate of a private authority often comes without its root, and the nodes may lack a public
root that is newer than their system.  So the probes trust exactly that certificate.  They still
verify its name and its dates, and that the entry has its key.
"""

import secrets
import ssl
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtensionOID

from flightmode.errors import SiteCertificateInvalid

_MOST_PINS: Final = 3
_ROUNDS: Final = 3
"""A handshake needs fewer exchanges than this."""


def certificate_to_pin(pem: bytes, host: str, roots: str) -> bytes:
    """Return the certificate itself in PEM, or nothing if `roots` vouch for it.

    `pem` is a result of `site_certificate.checked`.  Raises SiteCertificateInvalid if the probes
    of `host` would fail even so, or if browsers would refuse a public authority's certificate.
    """
    if not _try_handshake(pem, host, roots, has_public_roots=False):
        return b""
    leaf, why = x509.load_pem_x509_certificate(pem), find_distrust_reason(pem, host, roots)
    # Only public authorities enter their certificates into the logs of Certificate Transparency.
    oids = [each.oid for each in leaf.extensions]
    if why and ExtensionOID.PRECERT_SIGNED_CERTIFICATE_TIMESTAMPS in oids:
        raise SiteCertificateInvalid(
            f"browsers would refuse this certificate of a public authority ({why}). Add its chain "
            "to the file, as in fullchain.pem. If it is a test authority, put its root into the "
            "secret entry-ca"
        )
    pin = leaf.public_bytes(Encoding.PEM)
    if why := _try_handshake(pem, host, roots + pin.decode(), has_public_roots=False):
        raise SiteCertificateInvalid(
            f"no client would accept the certificate for {host} ({why}). Get one for a web server"
        )
    return pin


def find_distrust_reason(pem: bytes, host: str, roots: str) -> str:
    """Return why a browser that also has `roots` would refuse the certificate, or ""."""
    return _try_handshake(pem, host, roots, has_public_roots=True)


def merge_pins(earlier: bytes, pin: bytes) -> bytes:
    """Return the latest pins, oldest first.  An entry may serve an earlier one during a renewal."""
    known = x509.load_pem_x509_certificates(earlier) if earlier else []
    pins = [each.public_bytes(Encoding.PEM) for each in known]
    return b"".join([*(each for each in pins if each != pin), *filter(None, [pin])][-_MOST_PINS:])


def _try_handshake(pem: bytes, host: str, roots: str, *, has_public_roots: bool) -> str:
    """Connect a verifying client to a server, both in memory.  Return why that fails, or ""."""
    # Imported here, because few callers need it.  Its roots are those of browsers, on any laptop.
    import certifi

    trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trust.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if has_public_roots:
        trust.load_verify_locations(certifi.where())
    if roots:
        trust.load_verify_locations(cadata=roots)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        client = trust.wrap_bio(down, up, server_hostname=host)
        server = _build_server_context(pem).wrap_bio(up, down, server_side=True)
        for _ in range(_ROUNDS):
            with suppress(ssl.SSLWantReadError):
                client.do_handshake()
                return ""
            with suppress(ssl.SSLWantReadError):
                server.do_handshake()
    except ssl.SSLCertVerificationError as failure:
        return failure.verify_message.rstrip(".")
    except ssl.SSLError as failure:
        return str(failure.reason).lower().replace("_", " ")
    return "the handshake does not end"


def _build_server_context(pem: bytes) -> ssl.SSLContext:
    """`ssl` reads a key only from a file.  There it gets a password that nobody keeps."""
    password, server = secrets.token_hex(32).encode(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    key = serialization.load_pem_private_key(pem, None).private_bytes(
        Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(password)
    )
    chain = (each.public_bytes(Encoding.PEM) for each in x509.load_pem_x509_certificates(pem))
    with tempfile.TemporaryDirectory() as room:
        path = Path(room, "site.pem")
        path.write_bytes(b"".join((*chain, key)))
        server.load_cert_chain(path, password=password)
    return server
