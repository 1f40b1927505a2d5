"""Checks the site's certificate, and puts it into the order that HAProxy needs."""

import base64
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding

from flightmode.errors import SiteCertificateInvalid
from flightmode.model.text.text_file import decode_text_file
from flightmode.model.web.entry import is_covered_by_certificate

_Key = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey

_BEGIN: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----")
_LINE_ENDS: Final = re.compile(r"\s|\\[rn]")
"""A value from JSON or from an environment file has its line ends spelled out."""
_LEAST_RSA_BITS: Final = 2048
_CLOCKS_DIFFER_S: Final = 300.0
_FROM_PKCS12: Final = "openssl pkcs12 -in FILE.pfx -nodes -out site.pem"


@dataclass(frozen=True, slots=True)
class SiteCertificateFacts:
    """What identifies a certificate, and when it is valid."""

    fingerprint: str
    """The SHA-256 of the certificate in DER, in hexadecimal."""
    begins_wall_s: float
    ends_wall_s: float


def validate_and_order_pem(text: bytes, domains: Iterable[str], wall_s: float) -> bytes:
    """Return the certificate, its chain and its key in PEM, in that order.

    The blocks of `text` may be in any order, with other text between them.  Roots, duplicates and
    expired links of the chain are left out.  Raises SiteCertificateInvalid, which never quotes
    `text`.
    """
    blocks = _split_pem_blocks(text)
    certificates = list(dict.fromkeys(_parse_certificate(*b) for b in blocks if b[0] == "CERTIFICATE"))
    keys = [_parse_private_key(*each) for each in blocks if each[0].endswith("PRIVATE KEY")]
    if not certificates or not keys:
        lacks = "private key" if certificates else "certificate"
        raise SiteCertificateInvalid(f"it has no {lacks}. Put the certificate, its chain and its key into one file")
    pairs = [(c, key) for c in certificates for key in keys if c.public_key() == key.public_key()]
    if not pairs:
        raise SiteCertificateInvalid(
            "the private key belongs to none of the certificates. Use the key with which you requested this certificate"
        )
    leaf, key = max(pairs, key=lambda pair: pair[0].not_valid_after_utc)
    _check_covers_domains(leaf, domains)
    _check_dates(leaf, wall_s)
    chain = b"".join(each.public_bytes(Encoding.PEM) for each in _build_chain(leaf, certificates, wall_s))
    plain = serialization.NoEncryption()
    return chain + key.private_bytes(Encoding.PEM, serialization.PrivateFormat.PKCS8, plain)


def describe_certificate(pem: bytes) -> SiteCertificateFacts:
    """Describe a result of `validate_and_order_pem`."""
    leaf = x509.load_pem_x509_certificate(pem)
    begins, ends = leaf.not_valid_before_utc, leaf.not_valid_after_utc
    return SiteCertificateFacts(leaf.fingerprint(hashes.SHA256()).hex(), begins.timestamp(), ends.timestamp())


def _split_pem_blocks(text: bytes) -> list[tuple[str, str]]:
    """Return the label and the body of each PEM block."""
    try:
        parts = _BEGIN.split(decode_text_file(text))[1:]
    except ValueError:
        # Only the text between the blocks can be in another encoding.
        parts = _BEGIN.split(text.decode("latin-1"))[1:]
    if not parts:
        raise SiteCertificateInvalid(
            "it is not in PEM: no line begins with -----BEGIN. Convert a .pfx or .p12 file first", hint=_FROM_PKCS12
        )
    blocks = []
    for label, rest in zip(parts[::2], parts[1::2], strict=True):
        body, end, _ = rest.partition(f"-----END {label}-----")
        if not end:
            raise _build_damaged_error(label)
        blocks.append((label, body))
    return blocks


def _build_damaged_error(label: str) -> SiteCertificateInvalid:
    return SiteCertificateInvalid(f"a block {label} is cut off or damaged. Copy it again")


def _decode_pem_body(body: str) -> bytes:
    return base64.b64decode(_LINE_ENDS.sub("", body), validate=True)


def _parse_certificate(label: str, body: str) -> x509.Certificate:
    try:
        certificate = x509.load_der_x509_certificate(_decode_pem_body(body))
        # These two are parsed only when they are read.
        _ = certificate.extensions, certificate.public_key()
    except ValueError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension:
        raise _build_damaged_error(label) from None
    return certificate


def _parse_private_key(label: str, body: str) -> _Key:
    if "ENCRYPTED" in label or ",ENCRYPTED" in body:
        raise SiteCertificateInvalid(
            "the private key has a password, and nobody can type it when a machine starts. Remove the password"
        )
    if label.startswith("OPENSSH"):
        raise SiteCertificateInvalid("the private key is one for SSH. Use the certificate's key")
    try:
        key = serialization.load_der_private_key(_decode_pem_body(body), None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise _build_damaged_error(label) from None
    if isinstance(key, ec.EllipticCurvePrivateKey):
        return key
    if isinstance(key, rsa.RSAPrivateKey) and key.key_size >= _LEAST_RSA_BITS:
        return key
    raise SiteCertificateInvalid(
        f"browsers refuse this kind of key. Get a certificate for an EC key, or for an RSA key "
        f"of at least {_LEAST_RSA_BITS} bits"
    )


def _dns_names(certificate: x509.Certificate) -> list[str]:
    """Return its DNS names.  Browsers ignore the common name."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return []
    return [each.lower() for each in names.value.get_values_for_type(x509.DNSName)]


def _check_covers_domains(leaf: x509.Certificate, domains: Iterable[str]) -> None:
    names = _dns_names(leaf)
    missing = [each for each in domains if not is_covered_by_certificate(each, names)]
    if missing:
        has = ", ".join(names) or "no DNS name"
        raise SiteCertificateInvalid(
            f"the certificate is not valid for {', '.join(missing)}. It is for {has}. Get one for all of entry.domains"
        )


def _check_dates(leaf: x509.Certificate, wall_s: float) -> None:
    begins, ends = leaf.not_valid_before_utc, leaf.not_valid_after_utc
    if ends.timestamp() <= wall_s:
        raise SiteCertificateInvalid(f"the certificate expired on {ends:%Y-%m-%d at %H:%M} UTC. Get a new one")
    if begins.timestamp() > wall_s + _CLOCKS_DIFFER_S:
        raise SiteCertificateInvalid(
            f"the certificate is not valid before {begins:%Y-%m-%d at %H:%M} UTC. Wait until "
            "then, or correct this machine's clock"
        )


def _build_chain(
    leaf: x509.Certificate, certificates: Sequence[x509.Certificate], wall_s: float
) -> list[x509.Certificate]:
    """Return the leaf, and after each certificate the one that has signed it."""
    others = [each for each in certificates if each != leaf and not _dns_names(each)]
    valid = [each for each in others if each.not_valid_after_utc.timestamp() > wall_s]
    if others and not any(_has_signed(each, leaf) for each in (leaf, *valid)):
        raise SiteCertificateInvalid(
            "the chain has expired, or belongs to another certificate. Download the chain of "
            f"{leaf.issuer.rfc4514_string()} from your authority"
        )
    chain, links = [leaf], [each for each in valid if each.issuer != each.subject]
    while link := next((e for e in links if e not in chain and _has_signed(e, chain[-1])), None):
        chain.append(link)
    return chain


def _has_signed(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except InvalidSignature, ValueError, TypeError, UnsupportedAlgorithm:
        return False
    return True
