"""Makes each TLS connection of a long-running program smaller."""

from asyncio import sslproto
from typing import Final

_BUFFER_BYTES: Final = 32 << 10
"""A TLS record has at most 16 kB.  A longer message takes several reads."""


def shrink_tls_buffers() -> None:
    """Set the size of the buffer that asyncio fills with zeros for each new connection.  Its own is 256 kB."""
    sslproto.SSLProtocol.max_size = _BUFFER_BYTES
