"""Sends one POST over HTTP/2 (RFC 9113), which aiohttp lacks."""

import asyncio
from collections.abc import Mapping

from chaos.entries import DOMAIN
from tests.integration.entry_bed import Bed

DATA, HEADERS, RESET, SETTINGS, WINDOW_UPDATE = 0, 1, 3, 4, 8
ENDS_STREAM, ENDS_HEADERS = 1, 4
INITIAL_WINDOW_SETTING = 4
FIRST_WINDOW_BYTES = 65535
FRAME_BYTES = 16384
WIDE_WINDOW = (2**30).to_bytes(4)


def pack_frame(kind: int, flags: int, stream: int, content: bytes) -> bytes:
    return len(content).to_bytes(3) + bytes((kind, flags)) + stream.to_bytes(4) + content


def pack_opening(path: str, headers: Mapping[str, str]) -> bytes:
    """Return the start of a connection whose client can take any answer, and the head of its request."""
    fields = {":method": "POST", ":scheme": "https", ":authority": DOMAIN, ":path": path, **headers}
    block = "".join(f"\0{len(name):c}{name}{len(text):c}{text}" for name, text in fields.items())
    return (
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        + pack_frame(SETTINGS, 0, 0, INITIAL_WINDOW_SETTING.to_bytes(2) + WIDE_WINDOW)
        + pack_frame(WINDOW_UPDATE, 0, 0, WIDE_WINDOW)
        + pack_frame(HEADERS, ENDS_HEADERS, 1, block.encode())
    )


async def post_by_http2(bed: Bed, path: str, body: bytes, headers: Mapping[str, str] | None = None) -> bytes:
    """Return the body of web1's answer, which must not begin before the upload has ended.

    With the header `expect`, the upload begins only after an interim answer.
    """
    tls = bed.entries.trust()
    tls.set_alpn_protocols(["h2"])
    place = (bed.entries["web1"].address, bed.entries.site.https_port)
    reader, writer = await asyncio.open_connection(*place, ssl=tls, server_hostname=DOMAIN)
    is_invited = "expect" not in (headers or {})
    window_by_stream = {0: FIRST_WINDOW_BYTES, 1: FIRST_WINDOW_BYTES}
    answer = b""
    try:
        writer.write(pack_opening(path, headers or {}))
        while True:
            while is_invited and (size := min(len(body), FRAME_BYTES, *window_by_stream.values())):
                writer.write(pack_frame(DATA, ENDS_STREAM if size == len(body) else 0, 1, body[:size]))
                body = body[size:]
                window_by_stream = {stream: window - size for stream, window in window_by_stream.items()}
            head = await reader.readexactly(9)
            content = await reader.readexactly(int.from_bytes(head[:3]))
            kind, flags = head[3:5]
            assert kind != RESET, content
            if kind == WINDOW_UPDATE:
                window_by_stream[int.from_bytes(head[5:])] += int.from_bytes(content)
            elif kind == HEADERS and not is_invited:
                is_invited = True
            elif kind in (HEADERS, DATA):
                assert not body, "the answer has overtaken the upload"
                answer += content if kind == DATA else b""
                if flags & ENDS_STREAM:
                    return answer
    finally:
        writer.transport.abort()
