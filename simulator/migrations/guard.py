"""Puts the shipped guard between a modelled migration tool and the modelled server."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any, cast

from flightmode.parts.app.migration.events import STOPPED, EventKind, GuardSettings, MigrationEvent
from flightmode.parts.app.migration.guard import MigrationGuard
from flightmode.parts.app.migration.hold import GuardHold
from flightmode.parts.app.migration.lock_watch import POLL_S, LockWatch
from flightmode.parts.app.migration.rules import messages
from flightmode.parts.app.migration.rules.messages import Message
from flightmode.parts.app.migration.session import Peer
from simulator.migrations.database import COUNT_COMMITS, MigrationDatabase, Network, WatchConnection, connect_peers

Migrations = Sequence[Sequence[str]]


@dataclass(slots=True)
class GuardFiles:
    """The two files through which a guard and its deploy talk."""

    events: str = ""
    grant: str = ""


class _Hold(GuardHold):
    def __init__(self, settings: GuardSettings, files: GuardFiles) -> None:
        super().__init__(settings)
        self._files = files

    def tell(self, kind: EventKind, text: str = "") -> None:
        self._files.events += f"{MigrationEvent(kind, text, self._number).encode()}\n"

    def _read_grant(self) -> str:
        return self._files.grant


class _Watch(LockWatch):
    def __init__(self, database: MigrationDatabase, network: Network) -> None:
        super().__init__("", 0, "")
        self._database = database
        self._network = network

    async def _watch(self, is_needed: Callable[[], bool]) -> None:
        with closing(WatchConnection(self._database, self._network)) as connection:
            self.is_connected.set()
            while True:
                await self.fence.maintain(cast(Any, connection))
                await self._database.is_up.wait()
                self.waits = self._database.list_waits() if is_needed() else []
                if self.awaited:
                    self.awaited &= {str(pid) for pid in self._database.readers}
                await asyncio.sleep(POLL_S)


class SimulatedGuard(MigrationGuard):
    """The guard with its sessions and fence.  Only its sockets, its files and its query of the waits are replaced."""

    def __init__(
        self, database: MigrationDatabase, network: Network, files: GuardFiles, settings: GuardSettings
    ) -> None:
        super().__init__(settings, {"DATABASE_URL": ""})
        self._database = database
        self._network = network
        self._hold = _Hold(settings, files)
        self._watch = _Watch(database, network)

    async def migrate(self, migrations: Migrations) -> str:
        """Return the output of a failed run, or an empty text if all have committed."""
        client, relay = connect_peers()

        async def run_relayed_tool() -> int:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._serve(relay.reader, relay.writer))
                return int(not await _run_tool(client, migrations))

        status = await self._run_watched(run_relayed_tool())
        if self._stop is not None:
            return f"{STOPPED}{self._stop.cause}"
        return "it has failed" if status else ""

    async def _connect(self) -> Peer:
        return self._database.connect(self._network)


async def _run_tool(server: Peer, migrations: Migrations) -> bool:
    """Send each migration that is still due, as a migration tool does.  Returns False at the first error."""
    startup = messages.build_startup(Message(b"", bytes(4)), {b"user": b"app", b"application_name": b"tool"})
    with closing(server.writer), suppress(EOFError):
        await _ask(server, startup)
        for migration in migrations[int(await _ask(server, messages.build_query(COUNT_COMMITS))) :]:
            for statement in migration:
                await _ask(server, messages.build_query(statement))
        return True
    return False


async def _ask(server: Peer, request: Message) -> str:
    """Return the response's value.  Raises EOFError, also for an error."""
    server.send(request)
    value = ""
    while (message := await server.read()).kind != messages.READY:
        if message.kind == messages.ERROR:
            raise EOFError
        if message.kind == messages.ROW:
            value = message.read_only_value()
    return value
