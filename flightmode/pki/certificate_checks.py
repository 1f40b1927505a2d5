"""Whether a certificate is usable: it matches its key, our authority signed it, it is current."""

import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.x509.oid import NameOID

from flightmode.errors import CertificateInvalid, FlightmodeError
from flightmode.path_exists import path_exists
from flightmode.pki.private_files import APPS, check_private, check_readable
from flightmode.pki.renewal_hint import RENEWAL

SOON_DAYS: Final = 30
"""A certificate that expires within this number of days causes a warning."""


@dataclass(frozen=True, slots=True)
class CertificateValidity:
    """A certificate that can be used, and for how long."""

    name: str
    hosts: frozenset[str]
    """The addresses and names that it is valid for.  Empty for a client's certificate."""
    expires_wall_s: float
    days_left: float
    authority_expires_wall_s: float

    @property
    def addresses(self) -> set[str]:
        """The IP addresses among `hosts`, without loopback, which every node's certificate has."""
        addresses = {each for each in self.hosts if ":" in each or each.replace(".", "").isdigit()}
        return addresses - {"127.0.0.1", "::1"} or addresses

    @property
    def expires_soon(self) -> bool:
        return self.days_left < SOON_DAYS


def check_certificate(directory: Path, stem: str, *, wall_s: float | None = None) -> CertificateValidity:
    """Validate `ca.crt`, `<stem>.crt` and `<stem>.key`.

    Raises FileMissing, FileUnsafe, CertificateInvalid, each naming the file.
    """
    now_s = time.time() if wall_s is None else wall_s
    path = directory / f"{stem}.crt"
    certificate = read_certificate(path)
    authority = _find_issuer(certificate, path, directory)
    key = _load_private_key(directory / f"{stem}.key")
    if certificate.public_key() != key.public_key():
        text = f"{path} does not match the key beside it"
        raise CertificateInvalid(f"{text}. If a command was interrupted, `flightmode init --renew` issues both again")
    for each, where in ((authority, directory / "ca.crt"), (certificate, path)):
        _check_validity_period(each, where, now_s)
    expires_s = certificate.not_valid_after_utc.timestamp()
    left_days = (expires_s - now_s) / 86400
    authority_s = authority.not_valid_after_utc.timestamp()
    return CertificateValidity(
        _common_name(certificate), _alt_name_hosts(certificate), expires_s, left_days, authority_s
    )


def read_certificate_hosts(path: Path) -> frozenset[str]:
    """Return what a certificate was issued for, even if it has expired.  Raises FileMissing, CertificateInvalid."""
    return _alt_name_hosts(read_certificate(path))


def is_key_pair(key: Path, certificate: Path) -> bool:
    """Whether both files can be used, and the certificate is for that key."""
    try:
        return read_certificate(certificate).public_key() == _load_private_key(key).public_key()
    except FlightmodeError:
        return False


def _find_issuer(certificate: x509.Certificate, path: Path, directory: Path) -> x509.Certificate:
    """Return the certificate's issuer from `ca.crt` or `apps.crt`."""
    apps = directory / APPS
    known = _load_certificates(directory / "ca.crt") + (_load_certificates(apps) if path_exists(apps) else [])
    for each in known:
        if is_signed_by(certificate, each):
            return each
    text = f"{path} is not signed by {directory / 'ca.crt'}: files of two clusters are mixed up"
    raise CertificateInvalid(text)


def is_signed_by_cluster_ca(directory: Path, stem: str) -> bool:
    """Whether `<stem>.crt` is signed by a CA in `ca.crt`, so that etcd trusts it.

    Raises FileMissing, CertificateInvalid.
    """
    certificate = read_certificate(directory / f"{stem}.crt")
    return any(is_signed_by(certificate, each) for each in _load_certificates(directory / "ca.crt"))


def is_signed_by(certificate: x509.Certificate, authority: x509.Certificate) -> bool:
    """Whether the authority's key has signed the certificate."""
    try:
        certificate.verify_directly_issued_by(authority)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def expiry_wall_s(path: Path) -> float:
    """Return a PEM certificate's expiry, even if it is past.

    Raises FileMissing, CertificateInvalid.
    """
    return read_certificate(path).not_valid_after_utc.timestamp()


def is_expired(pem: bytes, wall_s: float) -> bool:
    """Whether the certificate has expired at `wall_s`."""
    return x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp() < wall_s


def extract_public_keys(pem: bytes) -> frozenset[bytes]:
    """Return the public keys of the certificates in `pem`.  Empty if it is not valid PEM."""
    try:
        found = x509.load_pem_x509_certificates(pem)
    except ValueError:
        return frozenset()
    form = serialization.PublicFormat.SubjectPublicKeyInfo
    return frozenset(each.public_key().public_bytes(serialization.Encoding.DER, form) for each in found)


def extract_certificates(text: str) -> bytes:
    """Return only the certificates in `text`, in PEM.  Empty if there is none, or a damaged one."""
    try:
        found = x509.load_pem_x509_certificates(text.encode())
    except ValueError:
        return b""
    return b"".join(each.public_bytes(serialization.Encoding.PEM) for each in found)


def subtract_certificates(pem: bytes, ours: bytes) -> bytes:
    """Return the certificates in `pem` that are not in `ours`.

    Raises ValueError for invalid PEM.
    """
    known = x509.load_pem_x509_certificates(ours)
    others = (each for each in x509.load_pem_x509_certificates(pem) if each not in known)
    return b"".join(each.public_bytes(serialization.Encoding.PEM) for each in others)


def _check_validity_period(certificate: x509.Certificate, path: Path, now_s: float) -> None:
    begins, ends = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if now_s > ends.timestamp():
        text = f"{path} expired on {ends:%Y-%m-%d %H:%M} UTC"
        raise CertificateInvalid(text, hint=RENEWAL)
    if now_s < begins.timestamp():
        text = f"{path} is valid from {begins:%Y-%m-%d %H:%M} UTC: is this machine's clock right?"
        raise CertificateInvalid(text, hint="timedatectl")


def read_certificate(path: Path) -> x509.Certificate:
    """Read the file's first certificate.  Raises FileMissing, CertificateInvalid."""
    return _load_certificates(path)[0]


def _load_certificates(path: Path) -> list[x509.Certificate]:
    check_readable(path)
    try:
        return x509.load_pem_x509_certificates(path.read_bytes())
    except ValueError:
        raise CertificateInvalid(f"{path} is not a PEM certificate") from None


def _load_private_key(path: Path) -> PrivateKeyTypes:
    check_private(path)
    try:
        return serialization.load_pem_private_key(path.read_bytes(), None)
    except ValueError, TypeError:
        raise CertificateInvalid(f"{path} is not an unencrypted PEM private key") from None


def _alt_name_hosts(certificate: x509.Certificate) -> frozenset[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return frozenset()
    addresses = names.get_values_for_type(x509.IPAddress)
    return frozenset([*names.get_values_for_type(x509.DNSName), *map(str, addresses)])


def _common_name(certificate: x509.Certificate) -> str:
    (attribute,) = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(attribute.value)
