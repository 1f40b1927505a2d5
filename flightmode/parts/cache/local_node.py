"""This node's settings and files of the cache, and its view of the other nodes."""

import asyncio
import os
import ssl
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from flightmode.model.app import cache
from flightmode.model.app.cache import WATCHER, CacheObservation, CacheSettings
from flightmode.parts.cache.redis_admin_client import CacheAdminClient
from flightmode.pki.private_files import write_private
from flightmode.store import codec

NO_ANSWER: Final = "the cache does not answer"
POLL_S: Final = 0.25


class LocalCacheNode:
    """The cache's part of this node."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.settings = codec.load(CacheSettings, (directory / cache.SETTINGS).read_bytes())
        self.me, self.cache = self.settings.host, self.settings.cache
        self._tls = ssl.create_default_context(cafile=directory / "tls" / "ca.crt")
        self._tls.load_cert_chain(directory / "tls" / "peer.pem")
        self.data = Path(self.settings.state_dir, Path(self.settings.program).name)
        # Among the data files, so that it goes when somebody deletes them.
        self.complete = self.data / "appendonlydir" / "complete"
        self.started = Path(self.settings.run_dir, cache.STARTED)

    def build_client(self, account: str = WATCHER) -> CacheAdminClient:
        return CacheAdminClient(self.cache, self._tls, dict(self.settings.passwords)[account], account)

    def exec_with_config(self, name: str, room: str, lines: str, *options: str) -> None:
        """Run the program on a copy of the file `name`, with more lines."""
        copy, program = Path(room, name), self.settings.program
        write_private(copy, (self.directory / name).read_text() + lines)
        os.execv(program, [program, str(copy), *options])


async def wait_until_healthy(
    local: LocalCacheNode, within_s: float, lacks: Callable[[CacheObservation], list[str]]
) -> None:
    until_s = time.monotonic() + within_s
    while lacking := lacks(await local.build_client().observe_all()):
        if time.monotonic() > until_s:
            raise TimeoutError(f"after {within_s:.0f} s, the cache lacks {', '.join(lacking)}")
        await asyncio.sleep(POLL_S)
