"""Many clients that write without a pause and note truthfully what they were told.

Each transaction inserts one row of its own, (client, sequence), and moves money between two
accounts.  What a client knows of it afterwards, it knows from this, and from nothing else:

    failed before COMMIT left        -> rejected
    COMMIT answered "COMMIT"         -> acknowledged
    COMMIT answered "ROLLBACK"       -> rejected
    COMMIT answered with a warning   -> unknown: "canceling wait for synchronous replication"
                                        says that the commit is on this node only (manual, 27.2.8)
    no answer, or an error           -> unknown
"""

import asyncio
import random
from collections.abc import Mapping
from types import TracebackType
from typing import Self, cast

import psycopg

from chaos.find_primary import PrimaryFinder
from flightmode.agent.clock import Clock, SystemClock
from flightmode.demo.load.connection import DeadlineConnection, close_if_open
from flightmode.demo.load.lost_commit_check import CommitAttempt, CommitOutcome, LedgerRow
from flightmode.demo.load.proxied_workload import ACCOUNTS, FILL, SCHEMA, WRITE
from flightmode.errors import RehearsalFailed

CONNECT_DEADLINE_S = 1.0
STATEMENT_DEADLINE_S = 5.0
STALL_S = 0.25
"""After this time without an acknowledgement, the clients check whether the primary has moved."""
RETRY_S = 0.05
"""A client connects at most this often: twenty times a second."""
LOGINS_AT_A_TIME = 3
"""Concurrent logins per node, like psycopg_pool's three workers.  A login costs this process
milliseconds (TLS, SCRAM).  Sixteen interleaved ones would all finish last, and no client could
write before that."""


class DirectWorkload:
    """Clients, from `start` to `stop`; `history` has every transaction, in the order of ends."""

    def __init__(
        self, nodes: Mapping[str, str], *, clients: int = 16, pause_s: float = 0.04, clock: Clock | None = None
    ) -> None:
        """`nodes`: name to libpq conninfo of every node that may ever be primary."""
        self._nodes = dict(nodes)
        self._count = clients
        self._pause_s = pause_s
        self._clock = clock or SystemClock()
        self._finder = PrimaryFinder(nodes, self._abort_other_connections)
        # One limit per node, so that logins that hang on a dead node block no others.
        self._logins = {name: asyncio.Semaphore(LOGINS_AT_A_TIME) for name in nodes}
        self._links: dict[int, DeadlineConnection] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._stopping = asyncio.Event()
        self._last_answer_s = self._clock.now_s()
        self.history: list[CommitAttempt] = []

    @property
    def primary(self) -> str | None:
        """The node that the clients last found to take writes."""
        return self._finder.node

    def acknowledged_per_s(self, window_s: float = 1.0) -> float:
        """Commits a second, over all clients, in the last `window_s`."""
        since_s, count = self._clock.now_s() - window_s, 0
        for attempt in reversed(self.history):
            if attempt.ended_s < since_s:
                break
            count += attempt.outcome is CommitOutcome.ACKNOWLEDGED
        return count / window_s

    async def __aenter__(self) -> Self:
        self._finder.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is not None:
            # The block is left with an exception, so don't wait for any answers.
            for link in self._links.values():
                link.abort()
        try:
            await self.stop()
        finally:
            await self._finder.stop()

    async def create_tables(self, *, within_s: float = 30.0) -> None:
        """Make the tables on the primary, as soon as there is one.  May be repeated."""
        link = await self._wait_for_primary_link(within_s)
        try:
            await link.execute(SCHEMA, deadline_s=within_s)
            await link.execute(FILL, (self._count, ACCOUNTS), deadline_s=within_s)
        finally:
            await close_if_open(link)

    def start(self) -> None:
        """Let all clients begin."""
        self._stopping.clear()
        self._last_answer_s = self._clock.now_s()
        work = [self._run_client(client) for client in range(self._count)]
        self._tasks = [asyncio.create_task(one) for one in (*work, self._watch_for_stalls())]

    async def stop(self) -> None:
        """Let every client end the transaction it is in, and return when all have."""
        self._stopping.set()
        # A client that fails for a reason of its own is a bug, and must not pass in silence.
        results = await asyncio.gather(*self._tasks, return_exceptions=True)
        self._tasks.clear()
        for failure in results:
            if isinstance(failure, BaseException):
                raise failure

    async def read_ledger_rows(self, *, within_s: float = 30.0) -> list[LedgerRow]:
        """Every row of the ledger, read from the primary."""
        link = await self._wait_for_primary_link(within_s)
        try:
            query = "SELECT client, sequence FROM ledger"
            cursor = await link.execute(query, deadline_s=within_s)
            found = cast("list[tuple[int, int]]", await cursor.fetchall())
            return [LedgerRow(client, sequence) for client, sequence in found]
        finally:
            await close_if_open(link)

    async def read_imbalance(self, *, within_s: float = 30.0) -> int:
        """Return the surplus of money in all accounts.  It is 0 if every transfer was atomic."""
        link = await self._wait_for_primary_link(within_s)
        try:
            query = "SELECT coalesce(sum(balance - 1000), 0)::bigint FROM account"
            cursor = await link.execute(query, deadline_s=within_s)
            (total,) = cast("tuple[int]", await cursor.fetchone())
            return total
        finally:
            await close_if_open(link)

    async def _wait_for_primary_link(self, within_s: float) -> DeadlineConnection:
        """A connection of its own to the primary; raises RehearsalFailed when none appears."""
        try:
            async with asyncio.timeout(within_s):
                while True:
                    if (link := await self._connect()) is not None:
                        return link
                    await asyncio.sleep(RETRY_S)
        except TimeoutError as error:
            names = ", ".join(self._nodes)
            raise RehearsalFailed(f"none of {names} took writes within {within_s:g} s") from error

    async def _connect(self) -> DeadlineConnection | None:
        node = await self._finder.find()
        try:
            async with self._logins[node]:
                return await DeadlineConnection.open(node, self._nodes[node], deadline_s=CONNECT_DEADLINE_S)
        except psycopg.Error, TimeoutError:
            return None

    async def _run_client(self, client: int) -> None:
        dice = random.Random(client)
        sequence = 0
        link: DeadlineConnection | None = None
        while not self._stopping.is_set():
            if link is None and (link := await self._connect_unless_stopped()) is None:
                await asyncio.sleep(RETRY_S)
                continue
            self._links[client] = link
            attempt = await self._time_transfer(link, LedgerRow(client, sequence), dice)
            sequence += 1
            self.history.append(attempt)
            if attempt.outcome is not CommitOutcome.ACKNOWLEDGED:
                self._finder.restart_search()
                await close_if_open(self._links.pop(client))
                link = None
            await asyncio.sleep(self._pause_s if link else RETRY_S)
        self._links.pop(client, None)
        await close_if_open(link)

    async def _connect_unless_stopped(self) -> DeadlineConnection | None:
        """Connect to the primary, or give up when the workload ends before there is one."""
        connecting = asyncio.create_task(self._connect())
        stopping = asyncio.create_task(self._stopping.wait())
        await asyncio.wait((connecting, stopping), return_when=asyncio.FIRST_COMPLETED)
        stopping.cancel()
        if not connecting.done():
            connecting.cancel()
            await asyncio.wait((connecting,))
            return None
        return connecting.result()

    async def _time_transfer(self, link: DeadlineConnection, row: LedgerRow, dice: random.Random) -> CommitAttempt:
        began_s = self._clock.now_s()
        outcome, error = await self._run_transfer(link, row, dice)
        ended_s = self._clock.now_s()
        if outcome is CommitOutcome.ACKNOWLEDGED:
            self._last_answer_s = ended_s
        return CommitAttempt(row, outcome, began_s, ended_s, link.node, error)

    async def _run_transfer(
        self, link: DeadlineConnection, row: LedgerRow, dice: random.Random
    ) -> tuple[CommitOutcome, str]:
        amount, (payer, payee) = dice.randint(1, 9), dice.sample(range(ACCOUNTS), 2)
        client = row.client
        values = (client, row.sequence, amount, client, payer, amount, client, payee)
        try:
            await link.execute(WRITE, values, deadline_s=STATEMENT_DEADLINE_S)
        except psycopg.Error as error:
            return CommitOutcome.REJECTED, str(error)
        link.warned = False
        try:
            cursor = await link.execute("COMMIT", deadline_s=STATEMENT_DEADLINE_S)
        except psycopg.Error as error:
            return CommitOutcome.UNKNOWN, str(error)
        if cursor.statusmessage != "COMMIT":
            return CommitOutcome.REJECTED, f"COMMIT was answered {cursor.statusmessage}"
        if link.warned:
            return CommitOutcome.UNKNOWN, "COMMIT was answered with a warning"
        return CommitOutcome.ACKNOWLEDGED, ""

    async def _watch_for_stalls(self) -> None:
        """Have the finder look again while nobody gets an answer, though all are connected."""
        while not self._stopping.is_set():
            if self._clock.now_s() - self._last_answer_s > STALL_S:
                self._finder.restart_search()
            await asyncio.sleep(RETRY_S)

    def _abort_other_connections(self, node: str) -> None:
        """Abort the connections to all other nodes, because this one is the primary."""
        for link in self._links.values():
            if link.node != node:
                link.abort()
