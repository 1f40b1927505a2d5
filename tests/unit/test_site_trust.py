"""The probes verify an own certificate of any authority, or `check` refuses it."""

import asyncio
import ssl
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from flightmode.errors import SiteCertificateInvalid
from flightmode.model.web.entry import EntrySite
from flightmode.parts.entry.state.https_probe import HttpsProbe
from flightmode.pki.site_certificate_pinning import certificate_to_pin, find_distrust_reason, merge_pins
from flightmode.pki.validate_site_certificate import validate_and_order_pem
from tests.wait import NEVER_S

STAR, HOST = "*.shop.example", "flightmode-probe.shop.example"
ROOT = trustme.CA()
ROOTS = ROOT.cert_pem.bytes().decode()


def issue(authority: trustme.CA = ROOT) -> bytes:
    pem = authority.issue_cert(STAR).private_key_and_cert_chain_pem.bytes()
    return validate_and_order_pem(pem, [STAR], time.time())


def sign_itself(*extensions: x509.ExtensionType) -> bytes:
    """Make a certificate like `openssl req -x509`.  All have the same subject."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=shop")
    now, day = datetime.now(UTC), timedelta(days=1)
    draft = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    for each in (x509.SubjectAlternativeName([x509.DNSName(STAR)]), *extensions):
        draft = draft.add_extension(each, critical=False)
    pem, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    plain = key.private_bytes(pem, form, serialization.NoEncryption())
    return draft.sign(key, hashes.SHA256()).public_bytes(pem) + plain


async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")
    writer.close()


@pytest.mark.slow_but_first
@pytest.mark.parametrize("kind", ["leaf", "chain", "self-signed", "self-signed authority"])
async def test_the_probes_accept_the_old_and_the_new_certificate_and_no_other(kind: str, tmp_path: Path) -> None:
    make = {
        "leaf": issue,
        "chain": lambda: issue(ROOT.create_child_ca()),
        "self-signed": sign_itself,
        "self-signed authority": lambda: sign_itself(x509.BasicConstraints(True, None)),
    }[kind]
    old, new, other = make(), make(), make()
    tls, pins = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), certificate_to_pin(old, HOST, "")
    async with await asyncio.start_server(answer, "127.0.0.1", 0, ssl=tls) as server:
        site = EntrySite((STAR,), (), https_port=server.sockets[0].getsockname()[1])
        with closing(HttpsProbe(site, lambda: pins.decode(), NEVER_S)) as probe:

            async def passes(pem: bytes) -> bool:
                (tmp_path / "site.pem").write_bytes(pem)
                tls.load_cert_chain(tmp_path / "site.pem")
                found = await probe("127.0.0.1", True)
                return found is not None and found.is_healthy

            assert [await passes(each) for each in (old, new)] == [True, False]
            pins = merge_pins(pins, certificate_to_pin(new, HOST, ""))
            assert [await passes(each) for each in (old, new, other)] == [True, True, False]


def test_a_certificate_whose_root_is_known_needs_no_pin() -> None:
    assert certificate_to_pin(issue(), HOST, ROOTS) == b""


def test_a_public_certificate_is_pinned_because_the_nodes_may_lack_its_root(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Debian 12 lacks more than twenty roots that browsers have."""
    (tmp_path / "browser.pem").write_text(ROOTS)
    monkeypatch.setattr("certifi.where", lambda: str(tmp_path / "browser.pem"))
    pem = issue()
    assert (
        find_distrust_reason(pem, HOST, ""),
        bool(find_distrust_reason(sign_itself(), HOST, "")),
    ) == (
        "",
        True,
    )
    pin = x509.load_pem_x509_certificate(certificate_to_pin(pem, HOST, ""))
    assert pin == x509.load_pem_x509_certificate(pem)


@pytest.mark.slow
def test_only_the_latest_pins_are_kept() -> None:
    pins = [certificate_to_pin(issue(), HOST, "") for _ in range(4)]
    assert merge_pins(b"".join(pins[:3]), pins[3]) == b"".join(pins[1:])
    assert merge_pins(b"".join(pins[:2]), pins[1]) == merge_pins(b"".join(pins[:2]), b"")


def test_a_public_certificate_without_its_chain_is_refused() -> None:
    oid, empty_list = (
        x509.oid.ExtensionOID.PRECERT_SIGNED_CERTIFICATE_TIMESTAMPS,
        b"\x04\x02\x00\x00",
    )
    with pytest.raises(SiteCertificateInvalid, match="Add its chain"):
        certificate_to_pin(sign_itself(x509.UnrecognizedExtension(oid, empty_list)), HOST, "")


def test_a_certificate_that_is_only_for_clients_is_refused() -> None:
    usage = x509.ExtendedKeyUsage([x509.oid.ExtendedKeyUsageOID.CLIENT_AUTH])
    with pytest.raises(SiteCertificateInvalid, match="Get one for a web server"):
        certificate_to_pin(sign_itself(usage), HOST, "")
