"""Issues the certificates that a node's API shows to browsers.

Apple's devices refuse a server certificate that is valid for over 825 days ("Requirements for trusted certificates
in iOS 13 and macOS 10.15").  A node's certificate lasts ten years, because no node can renew it.  So the node also
gets a series of shorter ones for the same key, which overlap and end with it.  `browser_tls.py` chooses among them.

They are a function of the node's certificate and the CA's key, so the operator's directory does not store them.
"""

import hashlib
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import ExtendedKeyUsageOID

from flightmode.path_exists import path_exists
from flightmode.pki.authority import CertificateAuthority
from flightmode.pki.certificate_checks import is_signed_by, read_certificate
from flightmode.pki.private_files import SERVES_FROM

_LIFE: Final = timedelta(days=820)
_OVERLAP: Final = timedelta(days=90)
"""The node changes over in its middle, so the clocks of the node and the browser may differ by half of it."""


def issue_browser_certificates(home: Path, node: str) -> bytes | None:
    """Return the content of a node's `browser.crt`.  `home` is the operator's directory.

    None if the key that signed the node's certificate is not here.  The node then keeps the file that it has.
    Raises FileMissing, FileUnsafe, CertificateInvalid.
    """
    if not path_exists(home / "ca" / "ca.key"):
        return None
    authority = CertificateAuthority.load(home / "ca")
    own = read_certificate(home / "nodes" / node / "tls" / "node.crt")
    if not is_signed_by(own, authority.certificate):
        return None
    begins = own.not_valid_before_utc
    content = f"{SERVES_FROM}0\n".encode() + _sign_period(authority, own, begins)
    while begins + _LIFE < own.not_valid_after_utc:
        begins += _LIFE - _OVERLAP
        content += f"{SERVES_FROM}{(begins + _OVERLAP / 2).timestamp():.0f}\n".encode()
        content += _sign_period(authority, own, begins)
    return content


def _sign_period(authority: CertificateAuthority, own: x509.Certificate, begins: datetime) -> bytes:
    """Sign a copy of the node's certificate that is valid from `begins`.

    `node replace` does not revoke its serial number.  So it MUST serve only a server: then it can't log in, and
    `verify_node_api.py` refuses it.
    """
    digest = hashlib.sha256(f"{own.serial_number} {begins.timestamp():.0f}".encode()).digest()
    builder = x509.CertificateBuilder(
        issuer_name=own.issuer,
        subject_name=own.subject,
        public_key=own.public_key(),
        serial_number=int.from_bytes(digest[:19]),
        not_valid_before=begins,
        not_valid_after=min(begins + _LIFE, own.not_valid_after_utc),
    ).add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
    for extension in own.extensions:
        if not isinstance(extension.value, x509.ExtendedKeyUsage):
            builder = builder.add_extension(extension.value, extension.critical)
    signed = builder.sign(authority.key, hashes.SHA256(), ecdsa_deterministic=True)
    return signed.public_bytes(serialization.Encoding.PEM)
