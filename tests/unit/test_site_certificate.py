"""The user's own certificate, as people save it."""

import hashlib
import ssl
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from cryptography.hazmat.primitives import serialization as pem
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa

from flightmode.errors import SiteCertificateInvalid
from flightmode.pki.validate_site_certificate import SiteCertificateFacts, describe_certificate, validate_and_order_pem

BEGINS = datetime(2027, 1, 1, tzinfo=UTC)
ENDS = BEGINS + timedelta(days=90)
NOW = BEGINS.timestamp() + 1000
DOMAINS = ("shop.test", "www.shop.test")
ROOT = trustme.CA()
UPPER = ROOT.create_child_ca()
LOWER = UPPER.create_child_ca()


def issued(key_type: trustme.KeyType = trustme.KeyType.ECDSA) -> tuple[bytes, bytes]:
    names = ("shop.test", "*.shop.test")
    leaf = LOWER.issue_cert(*names, not_before=BEGINS, not_after=ENDS, key_type=key_type)
    return leaf.cert_chain_pems[0].bytes(), leaf.private_key_pem.bytes()


def written(key: object, encryption: pem.KeySerializationEncryption, form: str = "PKCS8") -> bytes:
    return key.private_bytes(pem.Encoding.PEM, getattr(pem.PrivateFormat, form), encryption)  # type: ignore[attr-defined, no-any-return]


LEAF, KEY = issued()
LOADED = pem.load_pem_private_key(KEY, None)
PLAIN, LOCKED = pem.NoEncryption(), pem.BestAvailableEncryption(b"password")
CHAIN = LOWER.cert_pem.bytes() + UPPER.cert_pem.bytes()
CLEAN = LEAF + CHAIN + written(LOADED, PLAIN)
PARAMETERS = b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"
SAVED = {
    "clean": CLEAN,
    "key first": PARAMETERS + KEY + LEAF + CHAIN,
    "backwards": ROOT.cert_pem.bytes() + UPPER.cert_pem.bytes() + KEY + CHAIN + LEAF,
    "cert.pem and fullchain.pem": LEAF + LEAF + CHAIN + KEY,
    "with last year's": issued()[0] + CLEAN,
    "Notepad": b"\xef\xbb\xbf" + CLEAN.replace(b"\n", b"\r\n"),
    "PowerShell": CLEAN.decode().encode("utf-16"),
    "text between": b"Bag Attributes\n  M\xfcller\n" + LEAF + b"subject=x\n" + CHAIN + KEY,
    "no line ends between files": LEAF.strip() + CHAIN.strip() + KEY.strip(),
    "indented": CLEAN.replace(b"\n", b" \n    "),
    "from JSON": b'"' + CLEAN.replace(b"\n", b"\\n") + b'"',
}


@pytest.mark.parametrize("how", SAVED)
def test_each_way_to_save_it_gives_the_same_result(how: str) -> None:
    assert validate_and_order_pem(SAVED[how], DOMAINS, NOW) == CLEAN


@pytest.mark.slow
def test_openssl_loads_the_result_with_an_rsa_key(tmp_path: Path) -> None:
    leaf, key = issued(trustme.KeyType.RSA)
    result = validate_and_order_pem(key + leaf, DOMAINS, NOW)
    (tmp_path / "site.pem").write_bytes(result)
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(tmp_path / "site.pem")
    fingerprint = hashlib.sha256(ssl.PEM_cert_to_DER_cert(leaf.decode())).hexdigest()
    assert describe_certificate(result) == SiteCertificateFacts(fingerprint, BEGINS.timestamp(), ENDS.timestamp())


WRONG: list[tuple[str, Callable[[], bytes]]] = [
    ("not in PEM", lambda: b"\x30\x82\x00\xff"),
    ("has no private key", lambda: LEAF + CHAIN),
    ("has no certificate", lambda: KEY),
    ("belongs to none", lambda: LEAF + issued()[1]),
    ("has a password", lambda: LEAF + written(LOADED, LOCKED)),
    ("has a password", lambda: LEAF + written(LOADED, LOCKED, "TraditionalOpenSSL")),
    ("for SSH", lambda: LEAF + written(LOADED, PLAIN, "OpenSSH")),
    ("kind of key", lambda: LEAF + written(ed25519.Ed25519PrivateKey.generate(), PLAIN)),
    ("kind of key", lambda: LEAF + written(rsa.generate_private_key(65537, 1024), PLAIN)),
    ("KEY is cut off", lambda: CLEAN[:-40]),
    ("CERTIFICATE is cut off", lambda: CLEAN[:100] + CLEAN[165:]),
    ("belongs to another certificate", lambda: LEAF + UPPER.cert_pem.bytes() + KEY),
]


@pytest.mark.parametrize(("why", "text"), WRONG)
def test_a_wrong_file_is_explained_and_not_quoted(why: str, text: Callable[[], bytes]) -> None:
    with pytest.raises(SiteCertificateInvalid, match=why) as caught:
        validate_and_order_pem(text(), DOMAINS, NOW)
    assert KEY.splitlines()[1].decode() not in caught.value.message


def test_a_wildcard_covers_one_label() -> None:
    with pytest.raises(SiteCertificateInvalid, match=r"not valid for a\.b\.shop\.test, test\. "):
        validate_and_order_pem(CLEAN, ("a.shop.test", "a.b.shop.test", "test"), NOW)


def test_it_must_be_valid_now() -> None:
    assert validate_and_order_pem(CLEAN, DOMAINS, BEGINS.timestamp() - 60)
    with pytest.raises(SiteCertificateInvalid, match="not valid before 2027-01-01"):
        validate_and_order_pem(CLEAN, DOMAINS, BEGINS.timestamp() - 3600)
    with pytest.raises(SiteCertificateInvalid, match="expired on 2027-04-01"):
        validate_and_order_pem(CLEAN, DOMAINS, ENDS.timestamp())
