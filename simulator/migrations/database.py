"""One table with its lock queue, and a server that speaks enough of PostgreSQL's protocol for the guard."""

import asyncio
import json
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import count
from typing import Final, cast

from flightmode.parts.app.migration.rules import messages, schema
from flightmode.parts.app.migration.rules.locks import LockWait
from flightmode.parts.app.migration.rules.messages import Message
from flightmode.parts.app.migration.session import Peer

_DEADLOCK_TIMEOUT_S: Final = 1.0
"""PostgreSQL cancels autovacuum for whoever has waited so long."""
_NOTICES_LOSS_S: Final = 6.0
"""TCP's keepalive and `client_connection_check_interval` end the statement of a lost client after this time."""
_TABLE_OID: Final = 16384


def now_s() -> float:
    return asyncio.get_running_loop().time()


@dataclass(frozen=True, slots=True)
class _Pipe:
    """The writing end of a connection."""

    reader: asyncio.StreamReader
    closed: asyncio.Event

    def write(self, data: bytes) -> None:
        if not self.closed.is_set():
            self.reader.feed_data(data)

    async def drain(self) -> None:
        """A pipe has no limit."""

    def close(self) -> None:
        self.closed.set()
        self.reader.feed_eof()


def connect_peers() -> tuple[Peer, Peer]:
    """Return both sides of a new connection."""
    readers = (asyncio.StreamReader(), asyncio.StreamReader())
    one, other = (cast(asyncio.StreamWriter, _Pipe(reader, asyncio.Event())) for reader in readers)
    return Peer(readers[0], other), Peer(readers[1], one)


class MigrationDatabase:
    """Readers share the table.  A migration wants it alone, and new readers queue behind that wish."""

    def __init__(self, on_incompatible_commit: Callable[[], None]) -> None:
        self.work_s = dict[str, float]()
        """How long each statement takes, once it has its lock."""
        self.columns = {f"old{number}" for number in range(3)}
        self.commits = 0
        self.readers = dict[int, bool]()
        """The pids that share the table, and whether each is autovacuum."""
        self.is_up = asyncio.Event()
        self.is_up.set()
        self.longest_queue_s = 0.0
        """The longest time for which a customer has queued behind a migration that was waiting itself."""
        self._on_incompatible_commit = on_incompatible_commit
        self._pids = count(100)
        self._migration = ""
        """The session that has the lock, or waits for it."""
        self._is_granted = False
        self._queued_since_s: float | None = None
        self._is_free = asyncio.Event()
        self._is_free.set()
        self._reader_left = asyncio.Event()
        self._statement: asyncio.Task[None] | None = None
        self._backends = set[asyncio.Task[None]]()

    async def read_table(self, for_s: float, *, is_vacuum: bool = False) -> float:
        """Share the table for a while.  Returns how long that had to wait."""
        began_s = now_s()
        await self.is_up.wait()
        if self._migration and self._queued_since_s is None:
            self._queued_since_s = now_s()
        await self._is_free.wait()
        waited_s = now_s() - began_s
        pid = next(self._pids)
        self.readers[pid] = is_vacuum
        await asyncio.sleep(for_s)
        self._remove_reader(pid)
        return waited_s

    def list_waits(self) -> list[LockWait]:
        """Return what the guard's query would."""
        migration = self._migration
        waits = []
        if migration and not self._is_granted:
            for pid, is_vacuum in self.readers.items():
                waits.append(LockWait(migration, "", "relation", "AccessExclusiveLock", pid, str(pid), is_vacuum))
        if self._queued_since_s is not None:
            waits.append(LockWait("shop", migration, "relation", "AccessShareLock", 1, "1"))
        return waits

    def connect(self) -> Peer:
        client, server = connect_peers()
        self._backends.add(asyncio.create_task(self._serve(server)))
        return client

    def replace_server(self) -> None:
        """End all sessions, as a failover does."""
        for backend in self._backends:
            backend.cancel()
        for pid in list(self.readers):
            self._remove_reader(pid)

    def _remove_reader(self, pid: int) -> None:
        self.readers.pop(pid, None)
        self._reader_left.set()

    async def _serve(self, peer: Peer) -> None:
        with closing(peer.writer), suppress(EOFError):
            first = await peer.read(has_kind=False)
            await self.is_up.wait()
            if not first.body.startswith(messages.CANCEL_CODE):
                await self._answer_session(peer, messages.parse_startup(first)[b"application_name"].decode())
            elif self._statement is not None:
                self._statement.cancel()

    async def _answer_session(self, peer: Peer, name: str) -> None:
        status = messages.IDLE
        columns = set(self.columns)
        try:
            while True:
                peer.send(Message(messages.READY, status))
                while (message := await peer.read()).kind not in messages.ENDS_REQUEST:
                    continue
                await asyncio.sleep(0.002)
                await self.is_up.wait()
                match text := message.read_string():
                    case "BEGIN" | "COMMIT" | "ROLLBACK":
                        if text == "COMMIT":
                            self._commit(columns)
                        self._unlock(name)
                        columns = set(self.columns)
                        status = b"T" if text == "BEGIN" else messages.IDLE
                        peer.send(Message(messages.COMPLETE, f"{text}\0".encode()))
                    case schema.ALL_TABLES | schema.LOCKED_TABLES:
                        rows = [[column, 25, -1, False, False] for column in sorted(columns)]
                        catalog = json.dumps([[_TABLE_OID, "public", "orders", rows]])
                        peer.send(Message(messages.ROW, bytes(6) + catalog.encode()))
                    case _ if text in self.work_s:
                        response = await self._execute(peer, name, text, columns)
                        status = messages.FAILED if response.kind == messages.ERROR else status
                        peer.send(response)
        finally:
            self._unlock(name)

    async def _execute(self, peer: Peer, name: str, text: str, columns: set[str]) -> Message:
        statement = self._statement = asyncio.create_task(self._work(name, text))
        try:
            while not statement.done() and not peer.reader.at_eof():
                await asyncio.wait([statement], timeout=0.25)
            await asyncio.wait([statement], timeout=_NOTICES_LOSS_S - 0.25)
            if not statement.done():
                raise EOFError
        finally:
            statement.cancel()
        if statement.cancelled():
            self._unlock(name)
            return Message(messages.ERROR, f"C{messages.QUERY_CANCELED}\0\0".encode())
        if " DROP " in text:
            columns.remove(text.split()[-1])
        return Message(messages.COMPLETE, f"{text.split()[0]}\0".encode())

    async def _work(self, name: str, text: str) -> None:
        if text.startswith("ALTER") and not self._is_granted:
            await self._lock(name)
        await asyncio.sleep(self.work_s[text])
        await self.is_up.wait()

    async def _lock(self, name: str) -> None:
        self._migration = name
        self._is_free.clear()
        timer = asyncio.get_running_loop().call_later(_DEADLOCK_TIMEOUT_S, self._cancel_vacuum)
        try:
            while self.readers:
                self._reader_left.clear()
                await self._reader_left.wait()
            self._is_granted = True
        finally:
            timer.cancel()
            if self._queued_since_s is not None:
                self.longest_queue_s = max(self.longest_queue_s, now_s() - self._queued_since_s)

    def _cancel_vacuum(self) -> None:
        for pid in [pid for pid, is_vacuum in self.readers.items() if is_vacuum]:
            self._remove_reader(pid)

    def _unlock(self, name: str) -> None:
        if self._migration == name:
            self._migration = ""
            self._is_granted = False
            self._queued_since_s = None
            self._is_free.set()

    def _commit(self, columns: set[str]) -> None:
        if columns != self.columns:
            self._on_incompatible_commit()
        self.columns = columns
        self.commits += 1
