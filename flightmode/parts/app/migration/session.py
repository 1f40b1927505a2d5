"""Relays one connection of a migration to the proxy, and rolls back and repeats its transaction when it must give way.

One task forwards the client's messages, a request at a time.  Another reads the response, and withholds its last
messages until the catalog is checked.  So the guard can send statements of its own between two of the client's.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from flightmode.parts.app.migration.events import ABANDONED, CHECK_FIRST, DEPLOY_AGAIN, UNREPEATABLE, MigrationStopped
from flightmode.parts.app.migration.hold import GuardHold
from flightmode.parts.app.migration.rules import messages, repeat, schema
from flightmode.parts.app.migration.rules.locks import Verdict, advise_on_statement
from flightmode.parts.app.migration.rules.messages import Message
from flightmode.parts.app.migration.rules.repeat import Permission, RepeatRestriction
from flightmode.parts.app.migration.rules.transcript import Request, Transcript, ends_transaction, extend_digest

_KEPT_BACK_MESSAGES: Final = 1000
_QUOTED_CHARACTERS: Final = 300
_SPLIT: Final = "Change the rows in one deploy, and the schema in another."
_CHECK_BY_HAND: Final = (
    "This migration commits its work apart from its row in the tool's history, so it was not repeated. Check what it "
    "has changed. Undo whatever must not be done twice, and deploy again."
)
_UNLOCKS_ALL: Final = re.compile(r"pg_advisory_unlock_all|\bDISCARD\s+ALL\b", re.IGNORECASE)
"""Connection pools send these, and so release the session lock of `fence.py`."""


@dataclass(frozen=True, slots=True)
class Peer:
    """One side of a connection."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def read(self, *, has_kind: bool = True) -> Message:
        """Raises EOFError, OSError."""
        head = await self.reader.readexactly(4 + has_kind)
        return Message(head[:-4], await self.reader.readexactly(max(int.from_bytes(head[-4:]) - 4, 0)))

    def send(self, *sent: Message) -> None:
        self.writer.write(b"".join(message.encode() for message in sent))


@dataclass(frozen=True, slots=True)
class SessionContext:
    """What a session needs of the guard."""

    hold: GuardHold
    restriction: RepeatRestriction
    wait_for_fence: Callable[[], Awaitable[str]]
    send_cancel: Callable[[Message], Awaitable[None]]
    wait_for_retry: Callable[[MigrationSession], Awaitable[None]]


class _Interrupted(Exception):
    """The transaction must now give way or stop.  The server is ready for a query."""


class MigrationSession:
    """One connection.  `name` is its `application_name`, by which the server's locks are attributed to it."""

    def __init__(self, name: str, client: Peer, server: Peer, context: SessionContext) -> None:
        self.name = name
        self.transcript = Transcript()
        self.statement = ""
        """The last one that the client has sent."""
        self.waits_for_hold = False
        self.tries = 0
        """How often the open transaction has given way."""
        self._client = client
        self._server = server
        self._context = context
        self._baseline: schema.Catalog = {}
        self._changes: Sequence[str] = ()
        """The incompatible changes of the open transaction."""
        self._backend_key = b""
        self._server_name = name
        self._status = messages.IDLE
        self._request: Request | None = None
        """The request whose response the client still waits for."""
        self._kept_back: list[Message] = []
        self._tags: list[str] = []
        self._is_running = False
        self._is_extended = False
        self._is_fenced = False
        self._verdict = Verdict.CONTINUE
        self._cancel: asyncio.Task[None] | None = None
        self._may_forward = asyncio.Event()
        self._has_news = asyncio.Event()

    @property
    def is_active(self) -> bool:
        """Whether it may hold a lock, or wait for one."""
        return self._is_running or self._status != messages.IDLE

    def interrupt(self, verdict: Verdict) -> None:
        """Have the transaction give way or stop.  If it ends first, nothing happens."""
        self._verdict = verdict
        self._has_news.set()
        if not self._is_running:
            self._may_forward.clear()
        elif self._cancel is None or self._cancel.done():
            cancel = Message(b"", messages.CANCEL_CODE + self._backend_key)
            self._cancel = asyncio.ensure_future(self._context.send_cancel(cancel))

    async def log_in(self, startup: Message) -> Message:
        """Relay the login, and return its last message, which `relay` delivers.  Raises EOFError, OSError."""
        self._server.send(startup)
        while (message := await self._server.read()).kind != messages.READY:
            self._client.send(message)
            if message.kind == messages.BACKEND_KEY:
                self._backend_key = message.body
            # The client answers all but AuthenticationOk and AuthenticationSASLFinal.
            elif message.kind == messages.AUTHENTICATION and int.from_bytes(message.body[:4]) not in (0, 12):
                self._server.send(await self._client.read())
        return message

    async def read_catalog(self, statement: str = schema.ALL_TABLES) -> schema.Catalog:
        """Return the tables as this session sees them."""
        return schema.parse_catalog(await self._run_own(messages.build_query(statement)))

    async def relay(self, ready: Message, baseline: schema.Catalog) -> None:
        """Relay until the client leaves.  Raises MigrationStopped, EOFError, OSError."""
        self._baseline = baseline
        await self._apply_restriction()
        self._client.send(ready)
        self._may_forward.set()
        tasks = [asyncio.create_task(self._forward_requests()), asyncio.create_task(self._answer_requests())]
        try:
            ended, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            await asyncio.gather(*ended)
        finally:
            for task in tasks:
                task.cancel()
            # Without the response, nobody knows whether the server has committed.
            if self._changes and self._is_running and self._request is not None and self._request.may_commit:
                self._context.hold.note_commit(self._changes)

    # From the client

    async def _forward_requests(self) -> None:
        while True:
            message = await self._client.read()
            await self._wait_for_turn()
            if message.kind == messages.TERMINATE:
                return self._server.send(message)
            if not self._is_fenced and self._request is None and self._status != messages.FAILED:
                await self._enter_fence()
            if statement := self.transcript.find_statement(message):
                await self._check_restriction(statement)
                await self._hold_before_commit(statement)
                self._is_fenced &= not _UNLOCKS_ALL.search(statement)
                self.statement = statement
            self._forward(message)
            await self._server.writer.drain()

    async def _wait_for_turn(self) -> None:
        while not self._may_forward.is_set():
            await self._may_forward.wait()

    async def _enter_fence(self) -> None:
        """Raise MigrationStopped if another run of the migration may have begun since this one."""
        entry = await self._context.wait_for_fence()
        if await self._run_own(messages.build_query(entry)) != "t":
            raise MigrationStopped(ABANDONED, CHECK_FIRST)
        self._is_fenced = True
        await self._regain_turn()

    async def _regain_turn(self) -> None:
        """The end of the guard's own request has paused the forwarding."""
        if self._verdict is Verdict.CONTINUE:
            self._may_forward.set()
        await self._wait_for_turn()

    async def _check_restriction(self, statement: str) -> None:
        """Raise MigrationStopped if this statement may commit what an interrupted run has committed."""
        restriction = self._context.restriction
        permission = restriction.judge_statement(statement, self._status, begins_request=self._request is None)
        if permission is Permission.NO:
            raise _refuse_repeat(statement)
        if permission is Permission.UNLESS_WRITTEN:
            if await self._run_own(messages.build_query(repeat.HAS_WRITTEN)) != "f":
                raise _refuse_repeat(self.statement)
            await self._regain_turn()

    async def _hold_before_commit(self, statement: str) -> None:
        """Wait for a hold if this statement is about to commit an incompatible change.

        A statement in autocommit mode commits before the catalog can be compared, so its text decides.
        """
        hold = self._context.hold
        is_in_block = self._status != messages.IDLE
        if hold.is_incompatible or (is_in_block and not ends_transaction(statement)):
            return
        if schema.looks_incompatible(statement):
            self._changes = self._changes or (f"runs {_quote(statement)}",)
        elif is_in_block and self._status != messages.FAILED and self._request is None:
            # A function may have changed a table, which no command tag shows.
            await self._compare_catalog(is_complete=False)
            if self._verdict is Verdict.CONTINUE:
                self._may_forward.set()
        if self._changes:
            await hold.acquire(self.name, self._changes)
        await self._wait_for_turn()

    def _forward(self, message: Message) -> None:
        # After an error in COPY, the client may still send its data, which the server ignores.
        if self._request is None and message.kind in (b"d", b"c", b"f"):
            return
        if self._request is None:
            self._request = self.transcript.begin_request(is_in_block=self._status != messages.IDLE)
            self._is_running = True
            self._has_news.set()
        self.transcript.add_message(message)
        self._server.send(message)
        if message.kind in messages.ENDS_REQUEST:
            self._is_extended = message.kind == messages.SYNC
            self._may_forward.clear()

    # From the server

    async def _answer_requests(self) -> None:
        while True:
            await self._has_news.wait()
            self._has_news.clear()
            if self._request is not None:
                await self._answer(self._request)
            elif self._verdict is Verdict.STOP:
                raise self._build_stop()
            else:
                self._verdict = Verdict.CONTINUE
            self._may_forward.set()

    async def _answer(self, request: Request) -> None:
        is_repeated = False
        while True:
            try:
                if is_repeated:
                    await self._repeat_transaction()
                await self._receive(request)
                await self._check_schema()
                break
            except _Interrupted:
                await self._give_way()
                is_repeated = True
        await self._deliver()
        self._request = None
        if self._status == messages.IDLE:
            self.transcript = Transcript(self.transcript.prepared)
            self.tries = 0

    async def _receive(self, request: Request) -> None:
        """Read the rest of the response, and withhold its last messages from the client."""
        while True:
            message = await self._read_response(request)
            self._kept_back.append(message)
            if message.kind == messages.READY:
                return await self._finish_request()
            if message.kind == messages.COPY_IN:
                # The server has ignored the Sync, and waits for another.
                request.is_complete &= not self._is_extended
                self._may_forward.set()
            # A client that has not finished its request may be waiting for these messages, as after a Flush.
            if self._may_forward.is_set() or len(self._kept_back) >= _KEPT_BACK_MESSAGES:
                self.transcript.is_repeatable &= not (request.may_commit and request.is_complete)
                await self._deliver()

    async def _read_response(self, request: Request) -> Message:
        """Return the server's next message.  Raises _Interrupted instead of an error that the guard has caused."""
        message = await self._read_server()
        self.transcript.note_response(message)
        if message.kind == messages.COMPLETE:
            self._tags.append(message.read_string())
        error = message.read_error_field(b"C") if message.kind == messages.ERROR else ""
        if error == repeat.READ_ONLY_ERROR and self._context.restriction.is_active:
            raise _refuse_repeat(self.statement)
        if error != messages.QUERY_CANCELED or self._verdict is Verdict.CONTINUE:
            return message
        self._may_forward.clear()
        if not request.is_complete:
            self._server.send(Message(messages.SYNC))
        while (await self._read_server()).kind != messages.READY:
            continue
        raise _Interrupted

    async def _read_server(self) -> Message:
        message = await self._server.read()
        if message.kind == messages.READY:
            self._status = message.body
            self._is_running = False
            self._may_forward.clear()
        elif message.kind == messages.PARAMETER and message.read_string() == "application_name":
            self._server_name = message.read_string(1)
        elif message.kind == messages.PARAMETER and message.read_string() == repeat.READ_ONLY:
            self._context.restriction.is_read_only = message.read_string(1) == "on"
        return message

    async def _finish_request(self) -> None:
        """Act on a verdict whose cancel has come too late.  Restore the guard's settings."""
        await self._wait_for_cancel()
        if self._status == messages.IDLE:
            self._verdict = Verdict.CONTINUE
        elif self._verdict is not Verdict.CONTINUE:
            raise _Interrupted
        if self._server_name != self.name and self._status != messages.FAILED:
            await self._run_own(messages.build_query(f"SET application_name = '{self.name}'"))
        await self._apply_restriction()

    async def _apply_restriction(self) -> None:
        if setting := self._context.restriction.choose_setting(self.statement, self._status):
            await self._run_own(messages.build_query(setting))

    async def _deliver(self) -> None:
        for message in self._kept_back:
            self.transcript.note_delivery(message)
        self._client.send(*self._kept_back)
        self._kept_back.clear()
        await self._client.writer.drain()

    async def _run_own(self, *sent: Message) -> str:
        """Run one of the guard's own requests, and return its single value, if any.  Raises MigrationStopped."""
        self._server.send(*sent)
        value = ""
        while (message := await self._read_server()).kind != messages.READY:
            if message.kind == messages.ROW:
                value = message.read_only_value()
            elif message.kind == messages.ERROR:
                cause = f"its guard's query has failed: {message.read_error_field(b'M')}"
                raise MigrationStopped(cause, DEPLOY_AGAIN)
        return value

    # The schema

    async def _check_schema(self) -> None:
        """Wait for a hold if the transaction has an incompatible change.  Release it if none is committed."""
        hold = self._context.hold
        tags = self._tags
        self._tags = []
        if hold.is_incompatible or self._status == messages.FAILED:
            return
        is_over = self._status == messages.IDLE
        has_committed = "COMMIT" in tags
        if any(map(schema.may_change_tables, tags)):
            await self._compare_catalog(is_complete=is_over or has_committed)
        elif is_over and not has_committed:
            self._changes = ()
        if self._changes and (is_over or has_committed):
            hold.note_commit(self._changes)
        elif self._changes:
            await self._wait_for_hold()
        elif is_over:
            hold.release(self.name)

    async def _compare_catalog(self, *, is_complete: bool) -> None:
        catalog = await self.read_catalog(schema.ALL_TABLES if is_complete else schema.LOCKED_TABLES)
        self._changes = schema.list_incompatible_changes(self._baseline, catalog, is_complete=is_complete)

    async def _wait_for_hold(self) -> None:
        """Raises _Interrupted if a customer runs into the transaction's locks meanwhile."""
        if self._context.hold.is_pending:
            await self._run_own(messages.build_query("SET LOCAL idle_in_transaction_session_timeout = 0"))
        self.waits_for_hold = True
        acquired = asyncio.create_task(self._context.hold.acquire(self.name, self._changes))
        try:
            while self._verdict is Verdict.CONTINUE and not acquired.done():
                await asyncio.wait([acquired], timeout=0.02)
            if acquired.done():
                acquired.result()
            if self._verdict is not Verdict.CONTINUE:
                raise _Interrupted
        finally:
            acquired.cancel()
            self.waits_for_hold = False

    # Giving way

    async def _give_way(self) -> None:
        """Roll back, and wait until the transaction may be tried again.  Raises MigrationStopped."""
        self._kept_back.clear()
        await self._wait_for_cancel()
        if self._status != messages.IDLE:
            await self._run_own(messages.build_query("ROLLBACK"))
        if not self.transcript.is_repeatable:
            # The request may have committed a part of its work.
            await self._compare_catalog(is_complete=True)
            if self._changes:
                self._context.hold.note_commit(self._changes)
        if self._verdict is Verdict.STOP or not self.transcript.is_repeatable:
            raise self._build_stop()
        await self._run_own(*self.transcript.list_restoring_messages())
        self.tries += 1
        await self._context.wait_for_retry(self)
        if self._changes:
            await self._context.hold.acquire(self.name, self._changes)
        self._verdict = Verdict.CONTINUE

    async def _wait_for_cancel(self) -> None:
        """A cancel that is still on its way would hit the next statement."""
        if self._cancel is not None:
            with suppress(OSError):
                await self._cancel
            self._cancel = None

    async def _repeat_transaction(self) -> None:
        """Send the requests again, each only when the client would have sent it.  The last one is left running."""
        *earlier, last = self.transcript.requests
        for request in earlier:
            await self._repeat_request(request)
            await self._finish_request()
        await self._repeat_request(last)
        if not last.is_complete:
            self._may_forward.set()

    async def _repeat_request(self, request: Request) -> None:
        """Send the request again, and compare the part of its response that the client has received."""
        self._tags = []
        self._is_running = True
        self._server.send(*request.messages)
        for sent in request.messages:
            self.statement = self.transcript.find_statement(sent) or self.statement
        digest = b""
        compared = 0
        while compared < request.delivered and self._is_running:
            message = await self._read_response(request)
            if message.kind not in messages.ASYNCHRONOUS:
                digest = extend_digest(digest, message)
                compared += 1
        if digest != request.digest:
            cause = "it had to give way to customers, and could not be repeated, because its rows had changed meanwhile"
            raise MigrationStopped(cause, _SPLIT)

    def _build_stop(self) -> MigrationStopped:
        cause = f"it has kept customers waiting for too long, in {_quote(self.statement)}"
        return MigrationStopped(cause, advise_on_statement(self.statement))


def _refuse_repeat(statement: str) -> MigrationStopped:
    return MigrationStopped(f"{UNREPEATABLE} {_quote(statement)}", _CHECK_BY_HAND)


def _quote(statement: str) -> str:
    text = " ".join(statement.split())
    return f"`{text}`" if len(text) <= _QUOTED_CHARACTERS else f"`{text[:_QUOTED_CHARACTERS]}...`"
