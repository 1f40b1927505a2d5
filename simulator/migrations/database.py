"""One table with its lock queue, and a server that speaks enough of PostgreSQL's protocol for the guard."""

import asyncio
import json
import re
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import count
from typing import Final, cast

import psycopg

from flightmode.parts.app.migration import fence
from flightmode.parts.app.migration.rules import messages, repeat, schema
from flightmode.parts.app.migration.rules.locks import LockWait
from flightmode.parts.app.migration.rules.messages import Message
from flightmode.parts.app.migration.session import Peer

_DEADLOCK_TIMEOUT_S: Final = 1.0
"""PostgreSQL cancels autovacuum for whoever has waited so long."""
_NOTICES_LOSS_S: Final = 6.0
"""TCP's keepalive and `client_connection_check_interval` end the statement of a lost client after this time."""
_TABLE_OID: Final = 16384
COUNT_COMMITS: Final = "SELECT count(*) FROM migrations"
"""How a tool learns which migrations are still due."""
WRITE_HISTORY: Final = 'INSERT INTO "django_migrations" DEFAULT VALUES'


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


@dataclass(slots=True)
class Network:
    """The way from one machine to the server.  While that machine is paused, its messages stay on the way."""

    is_running: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        self.is_running.set()


@dataclass(frozen=True, slots=True)
class _Cursor:
    row: tuple[int] | None

    async def fetchone(self) -> tuple[int] | None:
        return self.row


@dataclass(slots=True, eq=False)
class WatchConnection:
    """A guard's own connection, which answers the queries of `fence.py`."""

    database: MigrationDatabase
    network: Network
    closed: bool = False
    token: int | None = None
    _silence: asyncio.TimerHandle | None = None

    async def execute(self, query: str, parameters: Sequence[int] = ()) -> _Cursor:
        database = self.database
        await self.network.is_running.wait()
        await database.is_up.wait()
        if self.closed:
            raise psycopg.OperationalError
        if self._silence is not None or query == fence.LIMIT_SILENCE:
            self._restart_timeout()
        if query == fence.TAKE_RUN_LOCK:
            database.run_lock = database.run_lock or self
            return _Cursor((1,) if database.run_lock is self else None)
        if query == fence.END_SESSIONS:
            return _Cursor((1,) if [backend.cancel() for backend in database.session_locks] else None)
        if query == fence.TAKE_TOKEN:
            (self.token,) = parameters
        return _Cursor(None)

    def close(self) -> None:
        self.closed = True
        if self.database.run_lock is self:
            self.database.run_lock = None

    def _restart_timeout(self) -> None:
        if self._silence is not None:
            self._silence.cancel()
        self._silence = asyncio.get_running_loop().call_later(fence.SILENCE_S, self.close)


class MigrationDatabase:
    """Readers share the table.  A migration wants it alone, and new readers queue behind that wish."""

    def __init__(self, on_incompatible_commit: Callable[[], None]) -> None:
        self.work_s = {WRITE_HISTORY: 0.0}
        """How long each statement takes, once it has its lock."""
        self.columns = {f"old{number}" for number in range(3)}
        self.commits = 0
        """The number of history rows."""
        self.applied = list[str]()
        """The other statements of all committed transactions."""
        self.run_lock: WatchConnection | None = None
        self.session_locks = set[asyncio.Task[None]]()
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

    def connect(self, network: Network) -> Peer:
        client, server = connect_peers()
        self._backends.add(asyncio.create_task(self._serve(server, network)))
        return client

    def replace_server(self) -> None:
        """End all sessions, as a failover does."""
        for backend in self._backends:
            backend.cancel()
        if self.run_lock is not None:
            self.run_lock.close()
        for pid in list(self.readers):
            self._remove_reader(pid)

    def _remove_reader(self, pid: int) -> None:
        self.readers.pop(pid, None)
        self._reader_left.set()

    async def _serve(self, peer: Peer, network: Network) -> None:
        with closing(peer.writer), suppress(EOFError):
            first = await peer.read(has_kind=False)
            await self.is_up.wait()
            if not first.body.startswith(messages.CANCEL_CODE):
                await self._answer_session(peer, network, messages.parse_startup(first)[b"application_name"].decode())
            elif self._statement is not None:
                self._statement.cancel()

    async def _answer_session(self, peer: Peer, network: Network, name: str) -> None:
        status = messages.IDLE
        columns = set(self.columns)
        statements = list[str]()
        is_read_only_by_default = False
        is_read_only = False
        backend = asyncio.current_task()
        assert backend is not None
        try:
            while True:
                peer.send(Message(messages.READY, status))
                while (message := await peer.read()).kind not in messages.ENDS_REQUEST:
                    continue
                await asyncio.sleep(0.002)
                await network.is_running.wait()
                await self.is_up.wait()
                if status == messages.IDLE:
                    is_read_only = is_read_only_by_default
                match text := message.read_string():
                    case "BEGIN" | "COMMIT" | "ROLLBACK":
                        if text == "COMMIT":
                            self._commit(columns, statements)
                        statements = []
                        self._unlock(name)
                        columns = set(self.columns)
                        status = messages.IN_BLOCK if text == "BEGIN" else messages.IDLE
                        peer.send(Message(messages.COMPLETE, f"{text}\0".encode()))
                    case schema.ALL_TABLES | schema.LOCKED_TABLES:
                        rows = [[column, 25, -1, False, False] for column in sorted(columns)]
                        catalog = json.dumps([[_TABLE_OID, "public", "orders", rows]])
                        peer.send(Message(messages.ROW, bytes(6) + catalog.encode()))
                    case _ if text == COUNT_COMMITS:
                        peer.send(Message(messages.ROW, bytes(6) + b"%d" % self.commits))
                    case _ if token := re.search(r"pg_advisory_lock_shared.* objid = (\d+)", text, re.DOTALL):
                        self.session_locks.add(backend)
                        is_held = self.run_lock is not None and self.run_lock.token == int(token[1])
                        peer.send(Message(messages.ROW, bytes(6) + (b"t" if is_held else b"f")))
                    case repeat.MAKE_READ_ONLY | repeat.END_READ_ONLY:
                        is_read_only_by_default = text == repeat.MAKE_READ_ONLY
                        value = "on" if is_read_only_by_default else "off"
                        peer.send(Message(messages.PARAMETER, f"{repeat.READ_ONLY}\0{value}\0".encode()))
                    case repeat.ALLOW_WRITES:
                        is_read_only = False
                    case repeat.HAS_WRITTEN:
                        peer.send(Message(messages.ROW, bytes(6) + (b"t" if statements else b"f")))
                    case _ if text in self.work_s and is_read_only:
                        peer.send(Message(messages.ERROR, f"C{repeat.READ_ONLY_ERROR}\0\0".encode()))
                    case _ if text in self.work_s:
                        response = await self._execute(peer, name, text, columns)
                        if status != messages.IDLE:
                            statements.append(text)
                            status = messages.FAILED if response.kind == messages.ERROR else status
                        elif response.kind != messages.ERROR:
                            self._commit(self.columns, [text])
                        peer.send(response)
        finally:
            self._unlock(name)
            self.session_locks.discard(backend)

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
            columns.discard(text.split()[-1])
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

    def _commit(self, columns: set[str], statements: Sequence[str]) -> None:
        if columns != self.columns:
            self._on_incompatible_commit()
        self.columns = columns
        self.commits += statements.count(WRITE_HISTORY)
        self.applied += (statement for statement in statements if statement != WRITE_HISTORY)
