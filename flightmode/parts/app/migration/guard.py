"""Runs a migration's command behind a relay, and applies `rules/locks.py` to its sessions."""

import asyncio
import itertools
import os
import re
import secrets
import time
from collections.abc import Awaitable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final

from flightmode.parts.app.migration.events import (
    ABANDONED,
    CHECK_FIRST,
    DEPLOY_AGAIN,
    SMALLEST_POOL,
    UNREPEATABLE,
    EventKind,
    GuardSettings,
    MigrationStopped,
    format_stop,
)
from flightmode.parts.app.migration.fence import ON_PRIMARY
from flightmode.parts.app.migration.hold import GuardHold
from flightmode.parts.app.migration.lock_watch import POLL_S, LockWatch
from flightmode.parts.app.migration.rules import locks, messages
from flightmode.parts.app.migration.rules.locks import LockWait, Obstacle, TransactionState, Verdict
from flightmode.parts.app.migration.rules.messages import Message
from flightmode.parts.app.migration.rules.redirection import redirect_variables
from flightmode.parts.app.migration.rules.repeat import RepeatRestriction
from flightmode.parts.app.migration.rules.schema import Catalog
from flightmode.parts.app.migration.session import MigrationSession, Peer, SessionContext

_WATCH_WITHIN_S: Final = 60.0
_LOOPBACK: Final = ("127.0.0.1", "::1", "localhost")
_ROLLED_BACK: Final = "That transaction was rolled back. The migration's earlier transactions stay committed."
_PAUSE: Final = "To run it as it is, while visitors get the maintenance page: flightmode deploy --pause"
_SMALL_POOL: Final = f"the migration's pool_size allows fewer than {SMALLEST_POOL} connections a shard"
_UNGUARDED: Final = "so it runs without a guard. See docs/how-to/migrations.md"


@dataclass(slots=True)
class _Watched:
    """What the guard remembers of one session."""

    session: MigrationSession
    blocking_since_s: float | None = None
    """When customers began to wait behind its locks."""
    in_the_way: list[LockWait] = field(default_factory=list)
    """The locks that it was waiting for when it was last interrupted."""
    first_try_s: float = 0.0


class MigrationGuard:
    """One run of the migration's command."""

    def __init__(self, settings: GuardSettings, variables: Mapping[str, str]) -> None:
        self._settings = settings
        self._variables = variables
        self._name = f"migration {secrets.token_hex(4)}-"
        self._numbers = itertools.count(1)
        self._hold = GuardHold(settings)
        self._watch = LockWatch(settings.proxy_host, settings.proxy_port, variables["DATABASE_URL"])
        self._sessions = dict[str, _Watched]()
        self._baselines = dict[bytes, Catalog]()
        """The tables of each database, from before the migration."""
        self._restrictions = [RepeatRestriction(settings.is_repeat)]
        """One for the run, and one for each session.  After a session has written a history row, new ones are free."""
        self._stop: MigrationStopped | None = None
        self._has_refused_tls = False
        self._has_had_login = False

    async def run(self, command: Sequence[str]) -> int:
        """Return the command's exit status, or 1 if it was stopped."""
        settings = self._settings
        if settings.proxy_host not in _LOOPBACK:
            return await self._run_unguarded(command, "proxy.host makes the migration use TLS")
        if settings.pool_size < SMALLEST_POOL:
            return await self._run_unguarded(command, _SMALL_POOL)
        server = await asyncio.start_server(self._serve, settings.proxy_host, 0)
        port = server.sockets[0].getsockname()[1]
        redirected = redirect_variables(self._variables, settings.proxy_host, settings.proxy_port, port)
        with closing(server):
            status = await self._run_watched(_run_command(command, redirected))
        if stop := self._stop:
            pause = [] if settings.is_paused else [_PAUSE]
            is_interrupted = stop.cause.startswith((ABANDONED, UNREPEATABLE))
            advice = [stop.remedy] if is_interrupted else [_ROLLED_BACK, stop.remedy, *pause]
            os.write(1, format_stop(stop.cause, *advice).encode())
            return 1
        if self._has_had_login:
            return status
        if status != 0 and self._has_refused_tls:
            return await self._run_unguarded(command, "the migration insists on TLS")
        if status == 0:
            text = "the migration has not taken the database's port from a variable"
            self._hold.tell(EventKind.CAUTION, f"{text}, {_UNGUARDED}")
        return status

    async def _run_unguarded(self, command: Sequence[str], reason: str) -> int:
        """Run the command, unless this is a repeat.  asyncpg would ignore the PGOPTIONS that make one read-only."""
        if self._settings.is_repeat:
            os.write(1, format_stop(f"{UNREPEATABLE} a part of its work, and {reason}", CHECK_FIRST).encode())
            return 1
        self._hold.tell(EventKind.CAUTION, f"{reason}, {_UNGUARDED}")
        return await _run_command(command, self._variables)

    async def _run_watched(self, command: Awaitable[int]) -> int:
        async with asyncio.TaskGroup() as group:
            watching = group.create_task(self._watch.keep_watching(self._has_active_session))
            judging = group.create_task(self._keep_judging())
            status = await command
            if status != 0 and await self._watch.fence.is_lost():
                self._stop = MigrationStopped(ABANDONED, CHECK_FIRST)
            watching.cancel()
            judging.cancel()
        return status

    # Connections

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client = Peer(reader, writer)
        # If either side closes the connection, the migration's command reports the error.
        with closing(writer), suppress(EOFError, OSError):
            first = await client.read(has_kind=False)
            while first.body in (messages.TLS_CODE, messages.GSS_CODE):
                self._has_refused_tls |= first.body == messages.TLS_CODE
                writer.write(b"N")
                first = await client.read(has_kind=False)
            if first.body.startswith(messages.CANCEL_CODE):
                return await self._send_cancel(first)
            self._has_had_login = True
            try:
                await self._relay(client, first)
            except MigrationStopped as stop:
                self._stop = self._stop or stop
                client.send(messages.build_fatal_error(f"Flightmode has stopped the migration: {stop.cause}"))
                await writer.drain()

    async def _relay(self, client: Peer, startup: Message) -> None:
        # A tool that ignores errors must not go on with its next statements.
        if self._stop is not None:
            raise self._stop
        await self._wait_for_watch()
        name = f"{self._name}{next(self._numbers)}"
        parameters = messages.parse_startup(startup) | ON_PRIMARY | {b"application_name": name.encode()}
        # Without its guard, a statement would keep its place in the lock queue, and the customers behind it.
        parameters[b"client_connection_check_interval"] = b"1s"
        fallback = re.escape(self._settings.fallback_option.encode()) + rb"(?!\S)"
        if options := re.sub(fallback, b"", parameters.pop(b"options", b"")).strip():
            parameters[b"options"] = options
        database = parameters.get(b"database") or parameters.get(b"user", b"")
        server = await self._connect()
        restriction = RepeatRestriction(all(earlier.is_active for earlier in self._restrictions))
        self._restrictions.append(restriction)
        context = SessionContext(self._hold, restriction, self._wait_for_fence, self._send_cancel, self._wait_for_retry)
        session = MigrationSession(name, client, server, context)
        self._sessions[name] = _Watched(session)
        try:
            ready = await session.log_in(messages.build_startup(startup, parameters))
            if database not in self._baselines:
                self._baselines[database] = await session.read_catalog()
            await session.relay(ready, self._baselines[database])
        finally:
            server.writer.close()
            del self._sessions[name]
            self._hold.release(name)

    async def _wait_for_watch(self) -> None:
        try:
            async with asyncio.timeout(_WATCH_WITHIN_S):
                await self._watch.is_connected.wait()
        except TimeoutError:
            cause = f"its guard can't reach the database: {self._watch.problem}"
            raise MigrationStopped(cause, DEPLOY_AGAIN) from None

    async def _wait_for_fence(self) -> str:
        """Wait until no other run can write, and return the query that admits a session.  Raises MigrationStopped."""
        fence = self._watch.fence
        has_told = False
        while not fence.is_open:
            await self._wait_for_watch()
            if fence.is_waiting and not has_told:
                has_told = True
                self._hold.tell(EventKind.NEWS, "waiting for the migration of an earlier deploy, which still runs")
            await asyncio.sleep(POLL_S)
        return fence.admit_session()

    async def _connect(self) -> Peer:
        return Peer(*await asyncio.open_connection(self._settings.proxy_host, self._settings.proxy_port))

    async def _send_cancel(self, cancel: Message) -> None:
        """Return when the proxy has forwarded the cancel request, which it shows by closing the connection."""
        proxy = await self._connect()
        with closing(proxy.writer):
            proxy.send(cancel)
            await proxy.reader.read()

    # Locks

    def _has_active_session(self) -> bool:
        return any(watched.session.is_active for watched in self._sessions.values())

    async def _keep_judging(self) -> None:
        while not self._settings.is_paused:
            await asyncio.sleep(POLL_S / 2)
            for watched in self._sessions.values():
                self._apply_lock_rules(watched, time.monotonic())

    def _apply_lock_rules(self, watched: _Watched, now_s: float) -> None:
        session = watched.session
        waits = self._watch.waits
        if not session.is_active or not locks.blocks_customers(waits, session.name, self._name):
            watched.blocking_since_s = None
        elif watched.blocking_since_s is None:
            watched.blocking_since_s = now_s
        if not session.is_active:
            return
        held_since_s = None if self._hold.is_incompatible else self._hold.granted_s
        since_s = min(filter(None, (watched.blocking_since_s, held_since_s)), default=None)
        own_waits = [wait for wait in waits if wait.waiter == session.name]
        state = TransactionState(
            None if since_s is None else now_s - since_s,
            Obstacle.HOLD if session.waits_for_hold and held_since_s is None else locks.find_obstacle(own_waits),
            # After an incompatible commit, the migration must finish.  A replay would get other IDs, and stop it.
            session.transcript.is_repeatable
            and not (self._hold.is_incompatible and session.transcript.has_changed_rows),
            self._hold.is_incompatible,
            is_held=held_since_s is not None,
        )
        if (verdict := locks.judge_transaction(state, self._settings.budget_s)) is not Verdict.CONTINUE:
            watched.in_the_way = own_waits or watched.in_the_way
            session.interrupt(verdict)

    async def _wait_for_retry(self, session: MigrationSession) -> None:
        """Wait until the transactions that were in the session's way have ended.  Raises MigrationStopped."""
        watched = self._sessions[session.name]
        in_the_way = watched.in_the_way
        watched.in_the_way = []
        watched.blocking_since_s = None
        if session.tries == 1:
            watched.first_try_s = time.monotonic()
        if not in_the_way:
            return
        self._hold.release(session.name)
        pids = ", ".join(sorted({str(wait.blocker_pid) for wait in in_the_way}))
        self._hold.tell(
            EventKind.NEWS, f"the migration gives way to customers, until PostgreSQL's process {pids} is done"
        )
        transactions = {wait.blocker_transaction for wait in in_the_way}
        # Don't wait for autovacuum to finish.  PostgreSQL cancels it only for a session that waits for its lock.
        if locks.find_obstacle(in_the_way) is Obstacle.LOCK:
            self._watch.awaited |= {wait.blocker_transaction for wait in in_the_way if not wait.is_vacuum}
        await asyncio.sleep(locks.compute_backoff_s(session.tries))
        while session.tries < locks.MOST_TRIES and time.monotonic() - watched.first_try_s < locks.TRYING_S:
            if transactions.isdisjoint(self._watch.awaited):
                return
            await asyncio.sleep(POLL_S)
        cause = f"it could not get its lock without making customers wait, because of PostgreSQL's process {pids}"
        raise MigrationStopped(cause, "Find that long transaction with `flightmode queries`, and deploy when it ends.")


async def _run_command(command: Sequence[str], variables: Mapping[str, str]) -> int:
    process = await asyncio.create_subprocess_exec(*command, env=variables)
    try:
        return await process.wait()
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
