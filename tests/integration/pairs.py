"""Gives the conformance tests one interface to two servers, ams and fra, real or simulated."""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from itertools import count
from typing import Any, Protocol

import psycopg

from flightmode.fence.port import FenceStartRequest
from flightmode.model.postgres.postgres_state import FenceView, PostgresRole, PostgresView
from flightmode.postgres.port import Postgres
from simulator.conditions import Weather
from simulator.history import History
from simulator.loop import VirtualLoop
from simulator.postgres import SimServer
from simulator.postgres_port import SimPostgres
from simulator.processes import STANDBY
from simulator.world import World
from tests.integration.postgres_server import Machine, Node
from tests.wait import WAIT_S, until

WAITS_S = 1.0
"""After this time without an answer, check whether a commit waits for a standby."""
NODES = ("ams", "fra")

Trace = list[str]
Script = Callable[["Pair"], Awaitable[Trace]]


class Pair(Protocol):
    """Two servers. `hand` returns the `Postgres` that manages one of them."""

    def hand(self, name: str) -> Postgres: ...

    async def launch(self, name: str, role: PostgresRole, following: str | None) -> None:
        """Configure and start a server. Don't wait until it answers."""

    async def end(self, name: str, *, orderly: bool) -> None:
        """Stop a server, fast if `orderly` and else immediately. Wait until it is gone."""

    async def observe(self, name: str) -> PostgresView: ...

    async def commit(self, name: str, row: int) -> str:
        """Insert a row, and return "acknowledged" or "broken". It may never return."""

    async def is_alone(self, name: str) -> bool:
        """Whether a commit waits for a standby, and nothing is about to end that wait."""

    async def rows(self, name: str) -> list[int]:
        """Return the rows that a new snapshot shows."""

    async def empty(self, name: str) -> None:
        """Create an empty server, start it as a primary, and prepare it."""


class Stage:
    """The steps of the scripts. They work on real and on simulated servers."""

    def __init__(self, pair: Pair) -> None:
        self.pair = pair
        self._commits: dict[int, tuple[str, asyncio.Task[str]]] = {}

    async def begin(self) -> None:
        """Start ams as the primary, and fra as its standby."""
        await self.pair.empty("ams")
        await self.pair.hand("fra").clone("ams")
        await self.start("fra", PostgresRole.STANDBY, "ams")
        await self.streams("fra", "ams")

    async def start(self, name: str, role: PostgresRole, following: str | None = None) -> None:
        await self.pair.launch(name, role, following)
        await self.until(name, lambda seen: seen.run == role.value)

    async def streams(self, name: str, of: str) -> None:
        await self.until(name, lambda seen: bool(seen.receiver and seen.receiver.streaming))

        def told(seen: PostgresView) -> bool:
            row = seen.find_replica(name)
            return row is not None and row.streaming and row.flushed >= seen.position

        await self.until(of, told)

    async def until(self, name: str, holds: Callable[[PostgresView], bool]) -> PostgresView:
        return await until(lambda: self.pair.observe(name), f"{name} is as expected", holds=holds)

    async def wait_for_fra(self) -> None:
        await self.pair.hand("ams").set_sync_names(("fra",))
        await self.until("ams", lambda seen: seen.sync_since is not None)

    async def add(self, row: int, to: str = "ams") -> str:
        """Begin a commit, and return its state as `told` does."""
        self._commits[row] = to, asyncio.create_task(self.pair.commit(to, row))
        return await self.told(row)

    async def told(self, row: int) -> str:
        """Return the state of a row's commit: "1 acknowledged", "1 broken" or "1 waits"."""
        at, task = self._commits[row]
        async with asyncio.timeout(WAIT_S):
            while not (await asyncio.wait({task}, timeout=WAITS_S))[0]:
                if await self.pair.is_alone(at):
                    return f"{row} waits"
        return f"{row} {task.result()}"

    async def shows(self, name: str, rows: Iterable[int]) -> str:
        """Wait until a snapshot there shows these rows; a standby replays a moment later."""
        found = await until(lambda: self.pair.rows(name), f"{name} has replayed", equals=list(rows))
        return f"{name} shows {found}"


# ------------------------------------------------------------------ real


class RealPair:
    """PostgreSQL, started and ended by the test."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._nodes: dict[str, Node] = {}

    def _node(self, name: str) -> Node:
        if name not in self._nodes:
            self._nodes[name] = self._machine.node(name)
        return self._nodes[name]

    def hand(self, name: str) -> Postgres:
        return self._node(name).server

    async def empty(self, name: str) -> None:
        self._nodes[name] = await self._machine.primary(name)
        await self._nodes[name].sql("CREATE TABLE rows (i int PRIMARY KEY)")

    async def launch(self, name: str, role: PostgresRole, following: str | None) -> None:
        await self._node(name).launch(role, None if following is None else self._node(following))

    async def end(self, name: str, *, orderly: bool) -> None:
        await self._node(name).stop(signal.SIGINT if orderly else signal.SIGQUIT)

    async def observe(self, name: str) -> PostgresView:
        return await self._node(name).observe()

    async def commit(self, name: str, row: int) -> str:
        try:
            await self._node(name).sql("INSERT INTO rows VALUES (%s)", row)
        except psycopg.Error:
            return "broken"
        return "acknowledged"

    async def is_alone(self, name: str) -> bool:
        # After the setting is cleared, commits still wait until the checkpointer has reloaded.
        query = """
            SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')
                AND NOT EXISTS (SELECT FROM pg_stat_replication)
                AND current_setting('synchronous_standby_names') <> ''
        """
        return await self._node(name).sql(query) == [(True,)]

    async def rows(self, name: str) -> list[int]:
        return [row[0] for row in await self._node(name).sql("SELECT i FROM rows ORDER BY i")]


# ------------------------------------------------------------------ simulated


class _Quiet(World):
    """A simulated world without clients and without agents."""

    def _clients(self, rows: count[int]) -> None:
        return


async def _at_once() -> None:
    return


class SimPair:
    """The simulator's model."""

    def __init__(self, seed: int, weather: Weather) -> None:
        self._world = _Quiet(seed, weather, History())
        self._adapters = {name: SimPostgres(self._server(name), _at_once) for name in NODES}

    def _server(self, name: str) -> SimServer:
        return self._world.servers[name]

    def hand(self, name: str) -> Postgres:
        return self._adapters[name]

    async def empty(self, name: str) -> None:
        await self._adapters[name].initdb()
        await Stage(self).start(name, PostgresRole.PRIMARY)
        await self._adapters[name].prepare_primary(tuple(each for each in NODES if each != name))

    async def launch(self, name: str, role: PostgresRole, following: str | None) -> None:
        command = await self._adapters[name].write_start_config(role, following=following, admit=True)
        self._server(name).start(FenceStartRequest(command, role, 1, None))

    async def end(self, name: str, *, orderly: bool) -> None:
        self._server(name).signal("fast" if orderly else "immediate")
        await until(self._server(name).empty, f"{name} has ended")

    async def observe(self, name: str) -> PostgresView:
        server = self._server(name)
        running = server.postmaster() is not None
        return await self._adapters[name].observe(FenceView(True, running=running, tree_empty=server.empty()))

    async def commit(self, name: str, row: int) -> str:
        told: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._server(name).sessions.commit(row, lambda outcome, _: told.set_result(outcome))
        return await told

    async def is_alone(self, name: str) -> bool:
        """Always true: these servers are never slow, so an unanswered commit is waiting."""
        return True

    async def rows(self, name: str) -> list[int]:
        server = self._server(name)
        assert server.data is not None
        records = server.data.wal.records[: server.data.wal.flushed]
        if server.state == STANDBY:
            shown = [each.row for each in records if each.end <= server.replayed]
        else:
            newest = server.sessions.newest
            ends = [each.end for each in records if each.row == newest]
            shown = [each.row for each in records if ends and each.end <= ends[0]]
        return sorted(row for row in shown if row is not None)


def simulated(script: Script, seed: int, weather: Weather) -> Trace:
    """Run the script on the simulator's model, in virtual time, and return its trace."""

    async def play() -> Trace:
        return await script(SimPair(seed, weather))

    return _run(play())


def _run(work: Coroutine[Any, Any, Trace]) -> Trace:
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(work)
