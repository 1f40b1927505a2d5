"""A trusted authority needs no more extensions than `openssl req -x509` gives it."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from flightmode.alerts.channels.apprise_channel import AppriseChannel
from flightmode.alerts.channels.http_client import ProviderHttpClient
from flightmode.alerts.channels.port import Notification
from flightmode.errors import NotDelivered
from flightmode.parts.entry.certificates.acme.http_transport import AcmeNetwork
from flightmode.provision.release.https_download import download_file


@pytest.fixture
def server_tls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ssl.SSLContext:
    """The machine trusts this server's authority, which has no key usage."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string("CN=private")
    now = datetime.now(UTC)
    root = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(days=1), now + timedelta(days=1))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    key_pem = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    authority = trustme.CA.from_pem(root.public_bytes(pem), key_pem)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    return tls


@pytest.fixture
async def url(server_tls: ssl.SSLContext) -> AsyncIterator[str]:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok")
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0, ssl=server_tls) as server:
        yield f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"


async def test_an_alert_reaches_its_server_only_while_the_authority_is_trusted(url: str, tmp_path: Path) -> None:
    async with ProviderHttpClient("ntfy", url) as client:
        assert await client.request("GET", "/") == b"ok"
    trustme.CA().cert_pem.write_to_path(tmp_path / "ca.pem")
    async with ProviderHttpClient("ntfy", url) as client:
        with pytest.raises(NotDelivered, match="CertificateError"):
            await client.request("GET", "/")


async def test_a_download_trusts_the_authorities_of_the_machine(url: str) -> None:
    assert await download_file(url) == b"ok"


async def test_acme_accepts_the_root_of_a_private_authority(url: str, tmp_path: Path) -> None:
    with AcmeNetwork((tmp_path / "ca.pem").read_text()).session as session:
        assert (await asyncio.to_thread(session.get, url, timeout=10)).content == b"ok"


@pytest.mark.slow
async def test_a_mail_is_sent(server_tls: ssl.SSLContext) -> None:
    mails = list[bytes]()

    async def receive(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 ready\r\n")
        while (command := (await reader.readline())[:4].upper()) not in (b"", b"QUIT"):
            if command == b"DATA":
                writer.write(b"354 go on\r\n")
                mails.append(await reader.readuntil(b"\r\n.\r\n"))
            writer.write(b"250 ok\r\n")
        writer.write(b"221 bye\r\n")
        writer.close()

    async with await asyncio.start_server(receive, "127.0.0.1", 0, ssl=server_tls) as server:
        port = server.sockets[0].getsockname()[1]
        channel = AppriseChannel(f"mailtos://example.test:{port}?smtp=127.0.0.1&mode=ssl&from=jo@example.test")
        await channel.probe()
        await channel.send(Notification("down", "since noon"))
    assert [b"Subject: down" in mail for mail in mails] == [True]
