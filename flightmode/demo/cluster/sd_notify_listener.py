"""Receives a program's sd_notify(3) messages without systemd."""

import asyncio
import os
import socket
from pathlib import Path
from types import TracebackType
from typing import Self

from flightmode.errors import RehearsalFailed


class SdNotifyListener:
    """A socket for NOTIFY_SOCKET, as a context manager."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.setblocking(False)

    def __enter__(self) -> Self:
        self.path.unlink(missing_ok=True)
        self._socket.bind(str(self.path))
        # The sender runs as another user.  The directory keeps everybody else out.
        os.chmod(self.path, 0o666)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._socket.close()
        self.path.unlink(missing_ok=True)

    async def wait_for_line(self, line: str, within_s: float) -> None:
        """Wait for this line.  Raises RehearsalFailed, listing what was received instead."""
        said: list[str] = []
        try:
            async with asyncio.timeout(within_s):
                while line not in said:
                    news = await asyncio.get_running_loop().sock_recv(self._socket, 4096)
                    said += news.decode(errors="replace").splitlines()
        except TimeoutError:
            raise RehearsalFailed(f"waited {within_s:.0f} s for {line!r}; heard {said}") from None
