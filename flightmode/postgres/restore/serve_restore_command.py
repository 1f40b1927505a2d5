"""Hands WAL files to a recovering server, one request at a time.

The server's `restore_command` asks this process through a pipe.  So the server needs no key of the
storage, gets only the files that the plan allows, and we learn why a file could not be had.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.wal.spanning_record import WalTail, find_wal_tail
from flightmode.postgres.wal.tablespace_records import TablespaceGate
from flightmode.process.drop_root_file_rights import limit_thread_to_user

COMMAND: Final = "echo %f >../wal/asks && read ready <../wal/answers && mv ../wal/next %p 2>&-"
"""Runs in the data directory.  It fails if no file is handed over, which means "not stored"."""

Serve = Callable[[str], Awaitable[Path | str | None]]
"""Returns a fetched segment, the text of a .history file, or None if there is no such file."""


class WalSpool:
    """The pipes of one recovery, in the directory `room` beside the data directory."""

    def __init__(self, config: PostgresConfig, room: Path, gate: TablespaceGate) -> None:
        self._config, self._room, self._gate = config, room, gate
        self._tail: WalTail | None = None

    async def serve_until_recovered(self, serve: Serve, recovery: Coroutine[Any, Any, None]) -> None:
        """Answer the server's requests until `recovery` has ended.  Raises what either raises."""
        with ExitStack() as stack:
            stack.callback(recovery.close)
            await asyncio.to_thread(durable_file_operations.create_empty_directory, self._config, self._room)
            asks, answers = (self._open_named_pipe(name, stack) for name in ("asks", "answers"))
            tasks = (asyncio.create_task(recovery), asyncio.create_task(self._answer_requests(serve, asks, answers)))
            try:
                ended, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for each in tasks:
                    each.cancel()
                await asyncio.wait(tasks)
            for each in ended:
                each.result()

    def _open_named_pipe(self, name: str, stack: ExitStack) -> int:
        """Make a named pipe, and open both its ends, so that neither side waits for the other."""
        os.mkfifo(self._room / name, 0o600)
        durable_file_operations.chown_to_postgres(self._config, self._room / name)
        number = os.open(self._room / name, os.O_RDWR | os.O_NONBLOCK | os.O_NOFOLLOW)
        stack.callback(os.close, number)
        return number

    async def _answer_requests(self, serve: Serve, asks: int, answers: int) -> None:
        while True:
            await _wait_until_readable(asks)
            found = await serve(os.read(asks, 4096).decode().strip())
            await asyncio.to_thread(self._deliver_file, found)
            os.write(answers, b"\n")

    def _deliver_file(self, found: Path | str | None) -> None:
        place = self._room / "next"
        place.unlink(missing_ok=True)
        if isinstance(found, str):
            durable_file_operations.write_durably(self._config, place, found)
        elif found is not None:
            self._tail = find_wal_tail(found, self._tail)
            # PostgreSQL's user can put a link there, and the WAL can name any directory.
            with limit_thread_to_user(self._config.uid, self._config.gid):
                self._gate.cut_segment(found)
            found.rename(place)

    def reached_lsn(self, stop: Lsn) -> Lsn:
        """Return how far a recovery got that stopped at `stop`.

        That is the end of the last segment, if only the start of one record was left over.
        """
        return self._tail.end if self._tail is not None and self._tail.is_next_record_cut_off(stop) else stop


async def _wait_until_readable(pipe: int) -> None:
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(pipe, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(pipe)
