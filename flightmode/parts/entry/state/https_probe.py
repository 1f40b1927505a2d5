"""Asks an entry for the health path, as a customer would: by TLS, with the domain's name.

TLS handshakes would be most of an idle entry's CPU time.  So a healthy connection serves several
probes, and a plain TCP connection shows each time that a new customer would get in.
"""

import asyncio
import errno
import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from flightmode.model.web.entry import UNCHECKED_HEADER, EntrySite
from flightmode.operations.clients.https import HttpStream, InvalidHttp
from flightmode.parts.entry.state.rules.probe_streaks import EVERY_S, UNCHECKED, ProbeResult
from flightmode.steward.website_probe import describe_request_error

PROBES_A_CONNECTION: Final = 10
"""So the certificate is verified every 30 seconds."""
_BODY_WITHIN_S: Final = 0.1
_NO_ROUTE: Final = (errno.ENETUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
_FAILURES: Final = (OSError, ValueError)


@dataclass(slots=True)
class _Connection:
    """One connection to an entry."""

    stream: HttpStream
    is_verified: bool
    probes: int = 0
    is_unchecked: bool = False
    """Whether the last answer had `UNCHECKED_HEADER`."""

    async def fetch_status(self, site: EntrySite) -> int:
        self.probes += 1
        headers = [("Host", site.host), ("User-Agent", "Flightmode-probe")]
        status, answered = await self.stream.send_request("GET", site.probe_path, headers)
        self.is_unchecked = UNCHECKED_HEADER in answered
        return status

    async def is_reusable(self) -> bool:
        """Read the rest of the response, unless that takes long."""
        try:
            async with asyncio.timeout(_BODY_WITHIN_S):
                while await self.stream.read_body_part() is not None:
                    continue
        except _FAILURES:
            return False
        return self.stream.prepare_reuse() and self.probes < PROBES_A_CONNECTION


class HttpsProbe:
    """Probes the addresses of one site, at most once at a time each."""

    def __init__(self, site: EntrySite, roots: Callable[[], str | None], within_s: float = EVERY_S) -> None:
        """`roots` returns certificates in PEM, trusted besides the system's.  They may change."""
        self._site = site
        self._within_s = within_s
        self._roots = roots
        self._build_strict = lru_cache(maxsize=1)(_build_strict_context)
        self._lax = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._lax.check_hostname = False
        self._lax.verify_mode = ssl.CERT_NONE
        self._open: dict[str, _Connection] = {}

    async def __call__(self, address: str, verifies: bool) -> ProbeResult | None:
        """Return the result, or None if this machine has no route to that kind of address."""
        is_reached = False
        keeps = False
        try:
            if not _has_route(address):
                return None
            async with asyncio.timeout(self._within_s):
                status = await self._probe_open_connection(address, verifies)
                if status is None:
                    connection = await self._connect(address, verifies)
                    is_reached = True
                    status = await connection.fetch_status(self._site)
            if status != self._site.health_status:
                return ProbeResult(False, f"HTTP {status}", True)
            connection = self._open[address]
            keeps = await connection.is_reusable()
            return UNCHECKED if connection.is_unchecked else ProbeResult(True)
        except InvalidHttp:
            return ProbeResult(False, "it sent no HTTP answer", True)
        except _FAILURES as failure:
            return ProbeResult(False, describe_request_error(failure, self._within_s), is_reached)
        finally:
            if not keeps:
                self._close_connection(address)

    def close(self) -> None:
        """Close the connections.  A later probe opens a new one."""
        for address in tuple(self._open):
            self._close_connection(address)

    async def _probe_open_connection(self, address: str, verifies: bool) -> int | None:
        """Ask on the open connection.  None: only a new connection can tell."""
        connection = self._open.get(address)
        if connection is None or connection.is_verified != verifies:
            return None
        with socket.socket(_address_family(address)) as plain:
            plain.setblocking(False)
            await asyncio.get_running_loop().sock_connect(plain, (address, self._site.https_port))
        try:
            status = await connection.fetch_status(self._site)
        except _FAILURES:
            return None
        # After a reload of HAProxy 2.6, the old worker answers 503 unless an application vouches.
        return None if status == 503 and not self._site.has_health_page else status

    async def _connect(self, address: str, verifies: bool) -> _Connection:
        self._close_connection(address)
        streams = await asyncio.open_connection(
            address,
            self._site.https_port,
            ssl=self._build_strict(self._roots()) if verifies else self._lax,
            server_hostname=self._site.host,
        )
        self._open[address] = _Connection(HttpStream(*streams), verifies)
        return self._open[address]

    def _close_connection(self, address: str) -> None:
        if (connection := self._open.pop(address, None)) is not None:
            connection.stream.close()


def _build_strict_context(roots: str | None) -> ssl.SSLContext:
    strict = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # `roots` may hold the site's certificate itself: see `pki/site_certificate_pinning.py`.
    strict.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    # The directory is read on demand, so a new root counts at once, and costs no memory before.
    strict.load_verify_locations(capath="/etc/ssl/certs", cadata=roots)
    return strict


def _address_family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def _has_route(address: str) -> bool:
    """Ask the kernel, without a packet.  A router's "unreachable" is a failure of the entry."""
    try:
        with socket.socket(_address_family(address), socket.SOCK_DGRAM) as asking:
            asking.connect((address, 9))
    except OSError as failure:
        return failure.errno not in _NO_ROUTE
    return True
