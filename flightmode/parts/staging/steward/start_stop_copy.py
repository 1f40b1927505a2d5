"""Starts, stops and deletes a staging copy, through the process that runs as the copy's user."""

import asyncio
from contextlib import suppress
from pathlib import Path

from flightmode.errors import PostgresCommandFailed
from flightmode.model.backups.staging_copy_record import EMPTY, HOME, RUN
from flightmode.parts.staging.postgres import build_copy
from flightmode.process.python_module import module_argv

_Link = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class StagingCopyRunner:
    """Implements `StagingCopyPort`.  See `daemon/staging_runner.py` for the other side."""

    def __init__(self, room: Path, bin_dir: Path, socket: Path | None) -> None:
        """`socket` is where systemd starts the runner.  None: this process starts it."""
        self.room, self._home = room, room / HOME
        self._bin_dir, self._socket = bin_dir, socket
        self._link: _Link | None = None
        self._child: asyncio.subprocess.Process | None = None

    def is_running(self) -> bool:
        return self._link is not None and not (self._link[0].at_eof() or self._link[0].exception())

    async def start(self) -> None:
        """Start the server and its proxy, without waiting.  Raises PostgresCommandFailed."""
        await self._send_order(RUN)

    async def stop(self) -> None:
        """Stop the server and its proxy, and wait until they are gone."""
        await self._close_connection()

    async def remove(self) -> None:
        """Stop the copy, and delete it.  May be repeated.  Raises OSError."""
        await self._close_connection()
        if not build_copy.can_delete_copy(self._home):
            await self._send_order(EMPTY)
            await self._close_connection()
        await asyncio.to_thread(build_copy.remove_copy, self.room)

    async def _send_order(self, order: bytes) -> None:
        await self._close_connection()
        self._link = await (self._spawn() if self._socket is None else _connect(self._socket))
        self._link[1].write(order)

    async def _spawn(self) -> _Link:
        argv = (*module_argv("flightmode.daemon.staging_runner"), str(self._home), str(self._bin_dir))
        pipe = asyncio.subprocess.PIPE
        self._child = await asyncio.create_subprocess_exec(*argv, stdin=pipe, stdout=pipe)
        assert self._child.stdout is not None
        assert self._child.stdin is not None
        return self._child.stdout, self._child.stdin

    async def _close_connection(self) -> None:
        """Close our side of the connection, and wait until the runner has closed its side."""
        if self._link is None:
            return
        reader, writer = self._link
        # The error means that the runner has already ended.
        with suppress(OSError):
            writer.write_eof()
            await reader.read()
        writer.close()
        if self._child is not None:
            await self._child.wait()
        self._link = self._child = None


async def _connect(socket: Path) -> _Link:
    try:
        return await asyncio.open_unix_connection(socket)
    except OSError as failure:
        text = f"the staging copy's service does not answer at {socket}: {failure.strerror}"
        raise PostgresCommandFailed(text, hint="flightmode provision") from None
