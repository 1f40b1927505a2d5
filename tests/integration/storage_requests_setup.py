"""The setup that `test_storage_requests.py` shares with other tests."""

import asyncio
import re
import ssl
from collections.abc import Awaitable
from contextlib import suppress

from tests.integration.object_storage import ObjectStorage

_REQUEST = re.compile(rb"(?:GET|HEAD|PUT|POST|DELETE) /\S* HTTP/1\.1\r\n")


class Relay:
    """Passes TLS connections on to the test's storage, and counts their requests."""

    def __init__(self, storage: ObjectStorage) -> None:
        self._storage, self._count = storage, 0
        self.most: dict[str, int] = {}

    async def listen(self) -> asyncio.Server:
        tls, home = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), self._storage.home
        tls.load_cert_chain(home / "s3.crt", home / "s3.key")
        return await asyncio.start_server(self._serve, "127.0.0.1", ssl=tls)

    async def _serve(self, asks: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        tls = ssl.create_default_context(cafile=self._storage.home / "ca.crt")
        answers, server = await asyncio.open_connection(
            "127.0.0.1", self._storage.port, ssl=tls, server_hostname="localhost"
        )
        await asyncio.gather(self._pass(asks, server), self._pass(answers, client))

    async def _pass(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        # pgBackRest ends without closing its connections in order.
        with suppress(OSError):
            while data := await source.read(1 << 20):
                self._count += len(_REQUEST.findall(data))
                sink.write(data)
                await sink.drain()
        sink.close()

    async def counts[T](self, name: str, call: Awaitable[T]) -> T:
        before = self._count
        result = await call
        self.most[name] = max(self.most.get(name, 0), self._count - before)
        return result
