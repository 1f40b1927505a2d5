"""An application behind the proxy, which records what its clients see during a failover.

Each transaction of a writer inserts one row into the ledger, and moves money between two accounts.
The proxy promises to keep their connections open.
Other clients are always between transactions: some idle on an open connection, some just
connecting.  Those must notice nothing.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from types import TracebackType
from typing import Self, cast

import psycopg

from flightmode.agent.clock import Clock, SystemClock
from flightmode.demo.load.connection import DeadlineConnection, close_if_open
from flightmode.demo.load.lost_commit_check import CommitAttempt, CommitOutcome, LedgerRow

DEADLINE_S = 45.0
"""Longer than any hold, because the proxy promises to end a hold in time."""
_IDLE_S = 0.4
_NEW_EVERY_S = 0.15
ROLLED_BACK = "40001"
NOT_KNOWN = "08007"
ACCOUNTS = 10
"""Accounts a client: its own, so that no client waits for the row locks of another."""
SCHEMA = """
CREATE TABLE IF NOT EXISTS ledger (client integer NOT NULL, sequence bigint NOT NULL);
CREATE TABLE IF NOT EXISTS account (
    client integer, number integer, balance bigint NOT NULL, PRIMARY KEY (client, number)
);
"""
FILL = """
INSERT INTO account SELECT client, number, 1000
FROM generate_series(0, %s - 1) AS client, generate_series(0, %s - 1) AS number
ON CONFLICT DO NOTHING;
"""
# One round trip up to the COMMIT.  No primary key on the ledger: a row that is written twice
# must be found, not prevented.
WRITE = """
BEGIN;
INSERT INTO ledger (client, sequence) VALUES (%s, %s);
UPDATE account SET balance = balance - %s WHERE client = %s AND number = %s;
UPDATE account SET balance = balance + %s WHERE client = %s AND number = %s;
"""


@dataclass(frozen=True, slots=True)
class ObservedClientError:
    """An error that a client saw.  `sqlstate` is empty when its connection broke."""

    at_s: float
    who: str
    """`writer`, `idle` or `new`."""
    sqlstate: str
    message: str


@dataclass(frozen=True, slots=True)
class ClientErrorSummary:
    """The errors of a period, grouped by what the proxy promises about them."""

    between: int
    """Seen by clients between transactions: idle, new, or waiting.  Promised: none."""
    rolled_back: int
    """Errors of writers in mid-transaction: 40001, safe to retry."""
    not_known: int
    """Errors of writers whose COMMIT was under way: 08007."""
    others: tuple[str, ...]
    """Any other errors of writers.  Promised: none."""

    @property
    def has_only_allowed_errors(self) -> bool:
        return self.between == 0 and not self.others

    @property
    def is_every_outcome_known(self) -> bool:
        """Whether each client has learned its outcome.

        After a crash, 40001 is a right answer: the proxy can't always prove that a replay is safe.
        """
        return self.has_only_allowed_errors and self.not_known == 0

    @property
    def is_failure_hidden(self) -> bool:
        """Whether replay has hidden the failure from every client."""
        return self.is_every_outcome_known and self.rolled_back == 0


def summarize_errors(faults: Iterable[ObservedClientError]) -> ClientErrorSummary:
    """Group the errors.  A writer's error other than 40001 or 08007 is a broken promise."""
    by_state = Counter(fault.sqlstate for fault in faults if fault.who == "writer")
    known = {ROLLED_BACK, NOT_KNOWN}
    return ClientErrorSummary(
        sum(fault.who != "writer" for fault in faults),
        by_state[ROLLED_BACK],
        by_state[NOT_KNOWN],
        tuple(
            f"{fault.sqlstate or 'connection lost'}: {fault.message}"
            for fault in faults
            if fault.who == "writer" and fault.sqlstate not in known
        ),
    )


class ProxiedWorkload:
    """Clients behind a proxy, from `start` to `stop`."""

    def __init__(
        self,
        conninfo: str,
        *,
        writers: int = 16,
        idle: int = 8,
        newcomers: int = 2,
        pause_s: float = 0.04,
        clock: Clock | None = None,
    ) -> None:
        """`conninfo` is the proxy's connection string."""
        self._conninfo = conninfo
        self._writers, self._idle, self._newcomers = writers, idle, newcomers
        self._pause_s = pause_s
        self._clock = clock or SystemClock()
        self._links: set[DeadlineConnection] = set()
        self._tasks: list[asyncio.Task[None]] = []
        self._stopping = asyncio.Event()
        self.history: list[CommitAttempt] = []
        self.faults: list[ObservedClientError] = []

    def acknowledged_per_s(self, window_s: float = 1.0) -> float:
        """Commits a second, over all clients, in the last `window_s`."""
        since_s, count = self._clock.now_s() - window_s, 0
        for attempt in reversed(self.history):
            if attempt.ended_s < since_s:
                break
            count += attempt.outcome is CommitOutcome.ACKNOWLEDGED
        return count / window_s

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is not None:
            # The block is left with an exception, so don't wait for any answers.
            for link in self._links:
                link.abort()
        await self.stop()

    async def create_tables(self) -> None:
        """Make the tables.  May be repeated."""
        link = await self._open_connection()
        try:
            await link.execute(SCHEMA, deadline_s=DEADLINE_S)
            await link.execute(FILL, (self._writers, ACCOUNTS), deadline_s=DEADLINE_S)
        finally:
            await close_if_open(link)

    def start(self) -> None:
        """Let all clients begin."""
        self._stopping.clear()
        work = [self._run_writer(client) for client in range(self._writers)]
        work += [self._run_long_lived_client() for _ in range(self._idle)]
        work += [self._run_reconnecting_client() for _ in range(self._newcomers)]
        self._tasks = [asyncio.create_task(one) for one in work]

    async def stop(self) -> None:
        """Let every client end what it is in, and return when all have."""
        self._stopping.set()
        # A client that fails for a reason of its own is a bug, and must not pass in silence.
        results = await asyncio.gather(*self._tasks, return_exceptions=True)
        self._tasks.clear()
        for failure in results:
            if isinstance(failure, BaseException):
                raise failure

    async def read_ledger_rows(self) -> list[LedgerRow]:
        """Every row of the ledger."""
        found = cast("list[tuple[int, int]]", await self._fetch_rows("SELECT client, sequence FROM ledger"))
        return [LedgerRow(client, sequence) for client, sequence in found]

    async def read_imbalance(self) -> int:
        """Return the surplus of money in all accounts.  It is 0 if every transfer was atomic."""
        query = "SELECT coalesce(sum(balance - 1000), 0)::bigint FROM account"
        ((total,),) = cast("list[tuple[int]]", await self._fetch_rows(query))
        return total

    async def _fetch_rows(self, query: str) -> list[tuple[object, ...]]:
        link = await self._open_connection()
        try:
            cursor = await link.execute(query, deadline_s=DEADLINE_S)
            return await cursor.fetchall()
        finally:
            await close_if_open(link)

    async def _open_connection(self) -> DeadlineConnection:
        return await DeadlineConnection.open("proxy", self._conninfo, deadline_s=DEADLINE_S)

    async def _try_connect(self, who: str) -> DeadlineConnection | None:
        try:
            link = await self._open_connection()
        except (psycopg.Error, TimeoutError) as error:
            self._record_error(who, error)
            await asyncio.sleep(self._pause_s)
            return None
        self._links.add(link)
        return link

    async def _disconnect(self, link: DeadlineConnection) -> None:
        self._links.discard(link)
        await close_if_open(link)

    def _record_error(self, who: str, error: Exception) -> str:
        """Record an error, and return its SQLSTATE."""
        state = (error.sqlstate or "") if isinstance(error, psycopg.Error) else ""
        self.faults.append(ObservedClientError(self._clock.now_s(), who, state, str(error).strip()))
        return state

    async def _run_writer(self, client: int) -> None:
        dice, sequence = random.Random(client), 0
        link: DeadlineConnection | None = None
        while not self._stopping.is_set():
            link = link or await self._try_connect("new")
            if link is None:
                continue
            self.history.append(await self._time_transfer(link, LedgerRow(client, sequence), dice))
            sequence += 1
            if link.closed:
                await self._disconnect(link)
                link = None
            await asyncio.sleep(self._pause_s)
        if link is not None:
            await self._disconnect(link)

    async def _time_transfer(self, link: DeadlineConnection, row: LedgerRow, dice: random.Random) -> CommitAttempt:
        began_s = self._clock.now_s()
        outcome, error = await self._run_transfer(link, row, dice)
        return CommitAttempt(row, outcome, began_s, self._clock.now_s(), link.node, error)

    async def _run_transfer(
        self, link: DeadlineConnection, row: LedgerRow, dice: random.Random
    ) -> tuple[CommitOutcome, str]:
        amount, (payer, payee) = dice.randint(1, 9), dice.sample(range(ACCOUNTS), 2)
        client = row.client
        values = (client, row.sequence, amount, client, payer, amount, client, payee)
        try:
            await link.execute(WRITE, values, deadline_s=DEADLINE_S)
        except psycopg.Error as error:
            self._record_error("writer", error)
            await self._roll_back(link)
            return CommitOutcome.REJECTED, str(error)
        link.warned = False
        try:
            cursor = await link.execute("COMMIT", deadline_s=DEADLINE_S)
        except psycopg.Error as error:
            # 40001 says that it is certainly not done; the ledger holds the proxy to that.
            state = self._record_error("writer", error)
            await self._roll_back(link)
            return CommitOutcome.REJECTED if state == ROLLED_BACK else CommitOutcome.UNKNOWN, str(error)
        if cursor.statusmessage != "COMMIT":
            return CommitOutcome.REJECTED, f"COMMIT was answered {cursor.statusmessage}"
        if link.warned:
            return CommitOutcome.UNKNOWN, "COMMIT was answered with a warning"
        return CommitOutcome.ACKNOWLEDGED, ""

    async def _roll_back(self, link: DeadlineConnection) -> None:
        if link.closed or not link.in_transaction:
            return
        try:
            await link.execute("ROLLBACK", deadline_s=DEADLINE_S)
        except psycopg.Error as error:
            self._record_error("writer", error)

    async def _run_long_lived_client(self) -> None:
        """Run a client that stays connected, and sends a query now and then."""
        link: DeadlineConnection | None = None
        while not self._stopping.is_set():
            link = link or await self._try_connect("idle")
            if link is not None and not await self._run_read_query(link, "idle"):
                await self._disconnect(link)
                link = None
            await self._sleep_unless_stopped(_IDLE_S)
        if link is not None:
            await self._disconnect(link)

    async def _run_reconnecting_client(self) -> None:
        """Run a client that connects for each query, as programs without a pool do."""
        while not self._stopping.is_set():
            link = await self._try_connect("new")
            if link is not None:
                await self._run_read_query(link, "new")
                await self._disconnect(link)
            await self._sleep_unless_stopped(_NEW_EVERY_S)

    async def _run_read_query(self, link: DeadlineConnection, who: str) -> bool:
        try:
            await link.execute("SELECT count(*) FROM account", deadline_s=DEADLINE_S)
        except psycopg.Error as error:
            self._record_error(who, error)
        return not link.closed

    async def _sleep_unless_stopped(self, length_s: float) -> None:
        """Sleep for `length_s`, or until the application stops."""
        try:
            async with asyncio.timeout(length_s):
                await self._stopping.wait()
        except TimeoutError:
            return
