"""The cluster's certificate authority, and the certificates it issues.

Keys are EC P-256: small, fast in a handshake, and understood by every libpq and etcd
in use.  Extensions follow RFC 5280, strictly enough for Python's VERIFY_X509_STRICT.
"""

import datetime
import ipaddress
from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from flightmode.errors import CertificateInvalid
from flightmode.path_exists import path_exists
from flightmode.pki.key_pair_files import write_key_pair
from flightmode.pki.private_files import (
    APPS,
    check_private,
    check_readable,
    make_private_directory,
    write_public,
)
from flightmode.pki.renewal_hint import RENEWAL

BEFORE: Final = "before.crt"
"""The old CA's certificate, kept beside `ca.crt` while a new CA replaces it."""
CA_DAYS: Final = 3653
"""A certificate ends with its CA, because no node has the key to renew it."""

_BACKDATED: Final = datetime.timedelta(days=1)
"""So that a node whose clock is late can use its certificate at once."""

_PREFIX: Final = "flightmode "
_LOCAL: Final = ("localhost", "127.0.0.1", "::1")


@dataclass(frozen=True, slots=True)
class LeafCertificate:
    """A certificate and its key, in PEM, with the authority's certificate."""

    certificate: bytes
    key: bytes
    authority: bytes
    apps_authority: bytes = b""
    """The applications' CA, if that has signed it."""

    def save(self, directory: Path, stem: str) -> None:
        """Write the CAs, and then `<stem>.crt` and `<stem>.key` (0600); make the directory if need be."""
        make_private_directory(directory)
        write_public(directory / "ca.crt", self.authority)
        if self.apps_authority:
            write_public(directory / APPS, self.apps_authority)
        write_key_pair(directory, stem, self.key, self.certificate)


@dataclass(frozen=True, slots=True)
class CertificateAuthority:
    """The authority's certificate and key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey
    before: bytes = b""
    """The PEM certificate of the CA that this one replaces.  Both are trusted until every machine
    has a certificate from this one."""

    @classmethod
    def create(cls, cluster: str) -> CertificateAuthority:
        """Create a CA that is valid for ten years."""
        key = ec.generate_private_key(ec.SECP256R1())
        return cls(_sign_ca_certificate(_build_x509_name(f"{_PREFIX}{cluster}"), key), key)

    def extend_life(self) -> CertificateAuthority:
        """Return this CA with ten years from now.  It keeps its name and key, so old and new trust each other."""
        return replace(self, certificate=_sign_ca_certificate(self.certificate.subject, self.key))

    @property
    def days_left(self) -> float:
        return (self.certificate.not_valid_after_utc - datetime.datetime.now(datetime.UTC)) / datetime.timedelta(days=1)

    @classmethod
    def load(cls, directory: Path) -> CertificateAuthority:
        """Load `ca.crt` and `ca.key`.  Raises FileMissing, FileUnsafe, CertificateInvalid."""
        check_readable(directory / "ca.crt")
        check_private(directory / "ca.key")
        try:
            certificate = x509.load_pem_x509_certificate((directory / "ca.crt").read_bytes())
            key = serialization.load_pem_private_key((directory / "ca.key").read_bytes(), None)
        except ValueError as wrong:
            raise CertificateInvalid(f"the authority in {directory}: {wrong}") from None
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise CertificateInvalid(f"{directory / 'ca.key'} is not an EC key")
        before = directory / BEFORE
        return cls(certificate, key, before.read_bytes() if path_exists(before) else b"")

    def save(self, directory: Path) -> None:
        """Write `ca.crt` and `ca.key` (0600); make the directory if need be."""
        make_private_directory(directory)
        if self.before:
            write_public(directory / BEFORE, self.before)
        # A first CA counts once it has its key, and a later one once its certificate has changed.
        if not path_exists(directory / "ca.key"):
            write_public(directory / "ca.crt", self.pem)
        write_key_pair(directory, "ca", _key_pem(self.key), self.pem)

    @property
    def common_name(self) -> str:
        """The CA's common name, without its prefix."""
        (attribute,) = self.certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
        return str(attribute.value).removeprefix(_PREFIX)

    @property
    def pem(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def trusted_ca_pem(self) -> bytes:
        """The CA certificates that all machines must trust now."""
        return self.pem + self.before

    def issue_node(self, node: str, hosts: Iterable[str], days: float = CA_DAYS) -> LeafCertificate:
        """Issue a node's certificate, as a server at `hosts` and on localhost, and as a client."""
        return self.issue_peer(node, (*hosts, node, *_LOCAL), days)

    def issue_peer(self, name: str, hosts: Iterable[str], days: float = CA_DAYS) -> LeafCertificate:
        """Issue a certificate for a server at exactly these `hosts`, and for a client."""
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        return self._issue(_build_x509_name(name), dict.fromkeys(hosts), usages, days)

    def issue_server(self, name: str, hosts: Iterable[str], days: float = CA_DAYS) -> LeafCertificate:
        """Issue a certificate for a server only.  No server accepts it from a client."""
        return self._issue(_build_x509_name(name), hosts, [ExtendedKeyUsageOID.SERVER_AUTH], days)

    def issue_client(self, name: str, days: float = CA_DAYS, *, unit: str = "") -> LeafCertificate:
        """Issue a certificate for a client only, optionally with an organizational unit."""
        return self._issue(_build_x509_name(name, unit), (), [ExtendedKeyUsageOID.CLIENT_AUTH], days)

    def issue_api_client(self, name: str) -> LeafCertificate:
        """Issue a client's certificate that only the nodes' API accepts, although other servers trust this CA.

        A verifier must refuse a critical extension that it does not know (RFC 5280, 4.2).  The "poison" of
        RFC 6962, 3.1, exists for that purpose, so no TLS library will learn it.  `tls_contexts.py` ignores it.
        """
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
        return self._issue(_build_x509_name(name), (), usages, CA_DAYS, critical=(x509.PrecertPoison(),))

    def _issue(
        self,
        name: x509.Name,
        hosts: Iterable[str],
        usages: list[x509.ObjectIdentifier],
        days: float,
        critical: Iterable[x509.ExtensionType] = (),
    ) -> LeafCertificate:
        last = self.certificate.not_valid_after_utc
        if self.days_left <= 0:
            raise CertificateInvalid(f"the certificate authority expired on {last:%Y-%m-%d}", hint=RENEWAL)
        key = ec.generate_private_key(ec.SECP256R1())
        builder = (
            _new_certificate_builder(name, self.certificate.subject, key.public_key(), days, last)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_build_key_usage(signs_certificates=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(_subject_key_id(key.public_key()), critical=False)
            .add_extension(_authority_key_id(self.key.public_key()), critical=False)
        )
        for extension in critical:
            builder = builder.add_extension(extension, critical=True)
        names = [_build_alt_name(host) for host in hosts]
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        certificate = builder.sign(self.key, hashes.SHA256())
        pem = certificate.public_bytes(serialization.Encoding.PEM)
        return LeafCertificate(pem, _key_pem(key), self.trusted_ca_pem)


def _sign_ca_certificate(subject: x509.Name, key: ec.EllipticCurvePrivateKey) -> x509.Certificate:
    return (
        _new_certificate_builder(subject, subject, key.public_key(), CA_DAYS, None)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_build_key_usage(signs_certificates=True), critical=True)
        .add_extension(_subject_key_id(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )


def _new_certificate_builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, days: float, last: datetime.datetime | None
) -> x509.CertificateBuilder:
    now = datetime.datetime.now(datetime.UTC)
    ends = now + datetime.timedelta(days=days)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _BACKDATED)
        .not_valid_after(min(ends, last or ends))
    )


def _build_x509_name(common: str, unit: str = "") -> x509.Name:
    units = [x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, unit)] if unit else []
    return x509.Name([*units, x509.NameAttribute(NameOID.COMMON_NAME, common)])


def _build_alt_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _build_key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _subject_key_id(key: ec.EllipticCurvePublicKey) -> x509.SubjectKeyIdentifier:
    return x509.SubjectKeyIdentifier.from_public_key(key)


def _authority_key_id(key: ec.EllipticCurvePublicKey) -> x509.AuthorityKeyIdentifier:
    return x509.AuthorityKeyIdentifier.from_issuer_public_key(key)


def _key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
