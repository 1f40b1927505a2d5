"""Notices a dead or hung nginx.  No probe passes nginx, so the entry would look healthy."""

import asyncio
from collections.abc import Callable
from contextlib import closing
from typing import Final

from flightmode.model.web import nginx_paths

SILENT_S: Final = 20.0
"""How long nginx may be silent.  Its restart can take ten seconds."""
_ANSWERS_S: Final = 0.5
_REQUEST: Final = b"GET / HTTP/1.1\r\n\r\n"
"""It has no `Host`, so nginx itself answers 400, and no application sees it."""


class NginxWatch:
    """Asks one entry's nginx, and remembers since when it has been silent."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._silent_since_s: float | None = None

    async def find_problems(self, run_dir: str) -> list[str]:
        """Ask nginx once.  Return the problem, if it has been silent for too long."""
        if await _is_nginx_answering(f"{run_dir}/{nginx_paths.BODIES_SOCKET}"):
            self._silent_since_s = None
            return []
        if self._silent_since_s is None:
            self._silent_since_s = self._now_s()
        if self._now_s() - self._silent_since_s < SILENT_S:
            return []
        return [f"{nginx_paths.UNIT} does not answer, so chunked uploads and static files fail"]


async def _is_nginx_answering(socket_path: str) -> bool:
    """Return whether nginx answers.  A connection alone succeeds also while it hangs."""
    try:
        async with asyncio.timeout(_ANSWERS_S):
            reader, writer = await asyncio.open_unix_connection(socket_path)
            with closing(writer):
                writer.write(_REQUEST)
                return (await reader.read()).startswith(b"HTTP/")
    except OSError:
        return False
