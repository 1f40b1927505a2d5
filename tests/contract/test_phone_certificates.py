"""What a phone gets obeys Apple's rules for ten years, and the cluster's own clients never depend on it."""

import asyncio
import socket
import ssl
import subprocess
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID
from starlette.responses import Response

from flightmode.api.server import connection_admission
from flightmode.api.server.detect_browser import is_browser
from flightmode.api.server.https import ApiServer
from flightmode.pki import CertificateAuthority, server_context
from flightmode.pki.browser_certificates import issue_browser_certificates
from flightmode.pki.browser_tls import BrowserTls
from flightmode.pki.certificate_checks import read_certificate
from flightmode.pki.deputy_certificates import issue_deputy_certificate
from flightmode.pki.private_files import BROWSER_CERTIFICATES

DAY_S = 86400
BROWSER = ["h2", "http/1.1"]
NO_CHECK_TIME = ssl.VerifyFlags(0x200000)


@dataclass
class Node:
    tls: Path
    port: int
    wall_s: float

    async def shows(self, protocols: list[str]) -> x509.Certificate:
        """Return the certificate, after OpenSSL has verified all but its dates."""
        context = ssl.create_default_context(cafile=self.tls / "ca.crt")
        context.verify_flags |= NO_CHECK_TIME | ssl.VERIFY_X509_STRICT
        context.set_alpn_protocols(protocols)
        _, writer = await asyncio.open_connection("127.0.0.1", self.port, ssl=context)
        shown = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        writer.close()
        await writer.wait_closed()
        return x509.load_der_x509_certificate(shown)


@pytest.fixture
def tls(tmp_path: Path) -> Path:
    authority = CertificateAuthority.create("main")
    authority.save(tmp_path / "ca")
    tls = tmp_path / "nodes/ams/tls"
    authority.issue_node("ams", ["127.0.0.1"]).save(tls, "node")
    (tls / BROWSER_CERTIFICATES).write_bytes(issue_browser_certificates(tmp_path, "ams") or b"")
    return tls


@pytest.fixture
async def node(tls: Path) -> AsyncIterator[Node]:
    listening = socket.create_server(("127.0.0.1", 0))
    listening.setblocking(False)
    made = Node(tls, listening.getsockname()[1], time.time())
    for_browsers = BrowserTls(tls, lambda: made.wall_s).current_context
    server = ApiServer(Response(), listening, server_context(tls, client_required=False), for_browsers=for_browsers)
    serving = asyncio.create_task(server.run())
    yield made
    server.stop()
    await serving


@pytest.mark.slow
async def test_a_browser_gets_a_short_and_current_certificate_until_the_node_s_own_ends(node: Node) -> None:
    own = read_certificate(node.tls / "node.crt")
    ends_s = own.not_valid_after_utc.timestamp()
    while node.wall_s < ends_s:
        shown = await node.shows(BROWSER)
        assert shown.not_valid_after_utc - shown.not_valid_before_utc < timedelta(days=825)
        assert shown.not_valid_before_utc.timestamp() < node.wall_s
        assert min(node.wall_s + 40 * DAY_S, ends_s) <= shown.not_valid_after_utc.timestamp() <= ends_s
        usages = shown.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
        assert list(usages) == [ExtendedKeyUsageOID.SERVER_AUTH]
        node.wall_s += 73 * DAY_S
    assert await node.shows(["http/1.1"]) == await node.shows([]) == own


@pytest.mark.slow
async def test_without_a_usable_file_a_browser_gets_the_node_s_own_certificate(node: Node, tmp_path: Path) -> None:
    own, path = read_certificate(node.tls / "node.crt"), node.tls / BROWSER_CERTIFICATES
    CertificateAuthority.load(tmp_path / "ca").issue_node("fra", ["127.0.0.1"]).save(tmp_path / "nodes/fra/tls", "node")
    good = path.read_bytes()
    for content in (issue_browser_certificates(tmp_path, "fra") or b"", good[:200], b"\xff", b""):
        path.write_bytes(content)
        assert await node.shows(BROWSER) == own
    path.unlink()
    assert await node.shows(BROWSER) == own
    path.write_bytes(good)
    assert await node.shows(BROWSER) != own


async def test_a_silent_client_is_still_sent_away(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection_admission, "HANDSHAKE_S", 0.05)
    reader, writer = await asyncio.open_connection("127.0.0.1", node.port)
    assert await reader.read() == b""
    writer.close()


async def test_a_hello_in_two_packets_is_read_to_its_end() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening, socket.socket() as client:
        client.connect(listening.getsockname())
        with listening.accept()[0] as link:
            link.setblocking(False)
            client.sendall(b"\x16\x03\x01\x00\x10abcd")
            asking = asyncio.create_task(is_browser(link))
            assert not (await asyncio.wait([asking], timeout=0.05))[0]
            client.sendall(b"\x02h2\x08http/1.1")
            assert await asking
            assert len(link.recv(99)) == 21


def test_the_file_changes_only_with_the_node_s_certificate_and_needs_its_ca(tls: Path, tmp_path: Path) -> None:
    assert issue_browser_certificates(tmp_path, "ams") == (tls / BROWSER_CERTIFICATES).read_bytes()
    CertificateAuthority.create("another").save(tmp_path / "ca")
    assert issue_browser_certificates(tmp_path, "ams") is None
    (tmp_path / "ca/ca.key").unlink()
    assert issue_browser_certificates(tmp_path, "ams") is None


@pytest.mark.slow
@pytest.mark.usefixtures("tls")
def test_a_deputy_s_file_has_the_algorithms_of_older_phones(tmp_path: Path) -> None:
    given = issue_deputy_certificate(tmp_path, "anna")
    argv = ["openssl", "pkcs12", "-info", "-noout", "-passin", f"pass:{given.password}"]
    described = subprocess.run(argv, input=given.content, capture_output=True, check=True).stderr.decode()
    assert "MAC: sha1" in described
    assert described.count("pbeWithSHA1And3-KeyTripleDES-CBC") == 2
