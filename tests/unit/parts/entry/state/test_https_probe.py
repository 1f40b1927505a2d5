"""A probe judges TLS, the name, the path and the status."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace

import pytest
import trustme

from flightmode.model.web.entry import EntrySite
from flightmode.parts.entry.state.https_probe import PROBES_A_CONNECTION, HttpsProbe
from flightmode.parts.entry.state.rules.probe_streaks import ProbeResult
from tests.wait import NEVER_S

CA = trustme.CA()
ROOTS = CA.cert_pem.bytes().decode()


@dataclass
class Entry:
    """A server with the site's certificate.  /up is healthy, and keeps its connection."""

    handshakes: int = 0
    writers: list[asyncio.StreamWriter] = field(default_factory=list)
    server: asyncio.Server = field(init=False)

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.handshakes += 1
        self.writers.append(writer)
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            while b"/mute" not in (asked := await reader.readuntil(b"\r\n\r\n")):
                is_right = asked.startswith(b"GET /up HTTP/1.1\r\nHost: shop.example\r\n")
                status = 200 if is_right else 503
                writer.write(b"HTTP/1.1 %d X\r\nContent-Length: 2\r\n\r\nok" % status)

    def hang_up(self) -> None:
        for each in self.writers:
            if not each.is_closing():
                each.transport.abort()


@pytest.fixture
async def entry() -> AsyncIterator[Entry]:
    entry, tls = Entry(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    CA.issue_cert("shop.example").configure_cert(tls)
    entry.server = await asyncio.start_server(entry.answer, "127.0.0.1", 0, ssl=tls)
    async with entry.server:
        yield entry
        entry.hang_up()


@pytest.fixture
def site(entry: Entry) -> EntrySite:
    port = entry.server.sockets[0].getsockname()[1]
    return EntrySite(("shop.example",), (), health_path="/up", https_port=port)


async def probed(site: EntrySite, roots: str | None = ROOTS, verifies: bool = True) -> ProbeResult:
    with closing(HttpsProbe(site, lambda: roots, NEVER_S)) as probe:
        found = await probe("127.0.0.1", verifies)
    assert found is not None
    return found


async def test_only_the_expected_status_is_healthy(site: EntrySite) -> None:
    assert await probed(site) == ProbeResult(True)
    assert await probed(replace(site, health_path="/")) == ProbeResult(False, "HTTP 503", True)
    assert not (await probed(replace(site, health_status=204))).is_healthy
    assert not (await probed(replace(site, health_path="/mute"))).is_healthy


async def test_the_certificate_counts_once_there_should_be_one(site: EntrySite) -> None:
    for found in (await probed(site, None), await probed(replace(site, domains=("b.example",)))):
        assert "certificate is not valid" in found.evidence
        assert not found.is_reached
    assert await probed(site, None, verifies=False) == ProbeResult(True)


async def test_a_closed_port_is_a_failure(site: EntrySite) -> None:
    found = await HttpsProbe(site, lambda: None, NEVER_S)("127.0.0.2", True)
    assert found == ProbeResult(False, "the connection failed: Connection refused")


async def test_a_connection_serves_some_probes_and_its_end_is_no_failure(site: EntrySite, entry: Entry) -> None:
    with closing(HttpsProbe(site, lambda: ROOTS, NEVER_S)) as probe:
        for _ in range(PROBES_A_CONNECTION + 1):
            assert await probe("127.0.0.1", True) == ProbeResult(True)
        assert entry.handshakes == 2
        entry.hang_up()
        assert await probe("127.0.0.1", True) == ProbeResult(True)


async def test_an_entry_that_only_serves_its_old_connections_fails(site: EntrySite, entry: Entry) -> None:
    with closing(HttpsProbe(site, lambda: ROOTS, NEVER_S)) as probe:
        await probe("127.0.0.1", True)
        entry.server.close()
        refused = ProbeResult(False, "the connection failed: Connection refused")
        assert await probe("127.0.0.1", True) == refused


async def test_a_connection_from_before_the_certificate_proves_nothing(site: EntrySite) -> None:
    with closing(HttpsProbe(site, lambda: None, NEVER_S)) as probe:
        assert await probe("127.0.0.1", False) == ProbeResult(True)
        assert await probe("127.0.0.1", True) != ProbeResult(True)
