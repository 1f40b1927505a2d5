"""Makes a new TLS connection cheap for the clients of `overload.py`, which open hundreds in a second."""

import asyncio.sslproto
import socket
import ssl
from typing import Final

from chaos.entries import DOMAIN, Entries

_BUFFER_BYTES: Final = 16384


class _ResumingContext(ssl.SSLContext):
    """Resumes one session in all connections.  asyncio has no parameter for that."""

    session: ssl.SSLSession | None = None

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        return super().wrap_bio(incoming, outgoing, server_side, server_hostname, session or self.session)


def build_resuming_context(entries: Entries, address: str) -> ssl.SSLContext:
    """Return the context of a visitor who has been at this entry before."""
    # asyncio would clear 256 kB for each connection.
    asyncio.sslproto.SSLProtocol.max_size = _BUFFER_BYTES
    context = _ResumingContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=entries.public.pem.decode())
    # TLS 1.3 exchanges keys even when it resumes.
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with (
        socket.create_connection((address, entries.site.https_port), timeout=30) as connection,
        context.wrap_socket(connection, server_hostname=DOMAIN) as secured,
    ):
        context.session = secured.session
    return context
