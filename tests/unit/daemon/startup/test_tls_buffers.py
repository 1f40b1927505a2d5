"""A TLS connection of a long-running program is small, and still carries long messages."""

import asyncio
import os
import tracemalloc
from asyncio import sslproto
from pathlib import Path

import pytest

from flightmode.daemon.startup.tls_buffers import shrink_tls_buffers
from flightmode.pki import CertificateAuthority, client_context, server_context

MOST_BYTES_FOR_BOTH_ENDS = 200_000


async def test_a_connection_is_small_and_carries_a_long_message(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sslproto.SSLProtocol, "max_size", 256 << 10)
    shrink_tls_buffers()
    CertificateAuthority.create("main").issue_node("ams", ["127.0.0.1"]).save(tmp_path, "node")
    ours, theirs = client_context(tmp_path), server_context(tmp_path, client_required=True)
    accepted: asyncio.Queue[asyncio.StreamWriter] = asyncio.Queue()
    async with await asyncio.start_server(lambda _, end: accepted.put_nowait(end), "127.0.0.1", ssl=theirs) as server:
        tracemalloc.start()
        try:
            reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname(), ssl=ours)
            sender = await accepted.get()
            held_bytes, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        sender.write(message := os.urandom(1 << 20))
        assert await reader.readexactly(len(message)) == message
        for each in (writer, sender):
            each.transport.abort()
    assert held_bytes < MOST_BYTES_FOR_BOTH_ENDS
