"""Puts the shipped guard between a modelled migration tool and the modelled server."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass

from flightmode.parts.app.migration.events import EventKind, GuardSettings, MigrationEvent
from flightmode.parts.app.migration.guard import MigrationGuard
from flightmode.parts.app.migration.hold import GuardHold
from flightmode.parts.app.migration.lease import GuardLease
from flightmode.parts.app.migration.lock_watch import POLL_S, LockWatch
from flightmode.parts.app.migration.rules import messages
from flightmode.parts.app.migration.rules.messages import Message
from flightmode.parts.app.migration.session import Peer
from simulator.migrations.database import MigrationDatabase, connect_peers

Transactions = Sequence[Sequence[str]]


@dataclass(slots=True)
class GuardFiles:
    """The two files through which a guard and its deploy talk."""

    events: str = ""
    grant: str = ""


class _Hold(GuardHold):
    def __init__(self, settings: GuardSettings, lease: GuardLease, files: GuardFiles) -> None:
        super().__init__(settings, lease)
        self._files = files

    def tell(self, kind: EventKind, text: str = "") -> None:
        self._files.events += f"{MigrationEvent(kind, text, self._number).encode()}\n"

    def _read_grant(self) -> str:
        return self._files.grant


class _Watch(LockWatch):
    def __init__(self, database: MigrationDatabase) -> None:
        super().__init__("", 0, "")
        self._database = database

    async def read_clock_s(self) -> float:
        """The lease is not modelled, so it never expires."""
        return 0.0

    async def keep_watching(self, is_needed: Callable[[], bool]) -> None:
        self.is_connected.set()
        while True:
            await self._database.is_up.wait()
            self.waits = self._database.list_waits() if is_needed() else []
            if self.awaited:
                self.awaited &= {str(pid) for pid in self._database.readers}
            await asyncio.sleep(POLL_S)


class SimulatedGuard(MigrationGuard):
    """The guard with its sessions.  Only its sockets, its files and its query of the locks are replaced."""

    def __init__(self, database: MigrationDatabase, files: GuardFiles, budget_s: float) -> None:
        settings = GuardSettings("", 0, budget_s, "", True, "", "")
        super().__init__(settings, {"DATABASE_URL": ""})
        self._database = database
        self._hold = _Hold(settings, self._lease, files)
        self._watch = _Watch(database)

    async def migrate(self, transactions: Transactions) -> bool:
        """Return whether all have committed."""
        client, relay = connect_peers()
        async with asyncio.TaskGroup() as group:
            watching = group.create_task(self._watch.keep_watching(self._has_active_session))
            judging = group.create_task(self._keep_judging())
            serving = group.create_task(self._serve(relay.reader, relay.writer))
            has_succeeded = await run_tool(client, transactions)
            await serving
            watching.cancel()
            judging.cancel()
        return has_succeeded and self._stop is None

    async def _connect(self) -> Peer:
        return self._database.connect()


async def run_tool(server: Peer, transactions: Transactions) -> bool:
    """Send each transaction as a migration tool does.  Returns False at the first error."""
    startup = messages.build_startup(Message(b"", bytes(4)), {b"user": b"app", b"application_name": b"tool"})
    statements = [text for transaction in transactions for text in ("BEGIN", *transaction, "COMMIT")]
    with closing(server.writer):
        for request in (startup, *map(messages.build_query, statements)):
            server.send(request)
            try:
                while (kind := (await server.read()).kind) != messages.READY:
                    if kind == messages.ERROR:
                        return False
            except EOFError:
                return False
    return True
