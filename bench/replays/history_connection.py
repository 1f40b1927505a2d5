"""Connections that send a request without waiting, so that one thread can direct many clients."""

import select
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Any

import psycopg
from psycopg import pq
from psycopg.pq.abc import PGresult

from bench.harness.postgres_servers import HOST
from bench.replays.history_grammar import Step, number_sql
from bench.replays.history_rules import LOST, Answer, Result

PATIENCE_S = 60.0
_WAITING = """SELECT count(*) FROM pg_stat_get_activity(NULL)
WHERE wait_event = 'SyncRep'
  OR CASE WHEN wait_event_type = 'Lock' THEN pg_blocking_pids(pid) <> '{}' END"""


class Connection:
    """One connection to a server or a proxy."""

    def __init__(self, owner: psycopg.Connection[Any]) -> None:
        self._owner = owner
        self._link = self._owner.pgconn
        self._link.notice_handler = lambda notice: self._notices.append(_read_error(notice)[1])
        self.is_busy = False
        self._results: list[Result] = []
        self._notices: list[str] = []
        self._error = ("", "")

    def fileno(self) -> int:
        return self._link.socket

    def send(self, sql: str, *, is_extended: bool = False) -> None:
        self._results, self._notices, self._error, self.is_busy = [], [], ("", ""), True
        if is_extended:
            self._link.send_query_params(sql.encode(), None)
        else:
            self._link.send_query(sql.encode())

    def receive(self) -> Answer | None:
        """Return the answer once all of it has arrived."""
        try:
            self._link.consume_input()
        except psycopg.OperationalError as error:
            self.is_busy = False
            return Answer(sqlstate=LOST, message=" ".join(str(error).split()))
        while not self._link.is_busy():
            result = self._link.get_result()
            if result is None:
                self.is_busy = False
                is_idle = self._link.transaction_status == pq.TransactionStatus.IDLE
                return Answer(tuple(self._results), *self._error, tuple(self._notices), is_idle)
            if result.status == pq.ExecStatus.FATAL_ERROR:
                self._error = _read_error(result)
            else:
                self._results.append(_read_result(result))
        return None

    def await_answer(self) -> Answer:
        while wait_readable([self], PATIENCE_S):
            if answer := self.receive():
                return answer
        raise TimeoutError(f"no answer within {PATIENCE_S:g} s")

    def run(self, sql: str) -> Answer:
        """Run a request that must succeed."""
        self.send(sql)
        answer = self.await_answer()
        if answer.sqlstate:
            raise RuntimeError(f"{sql}: {answer}")
        return answer

    def count(self, sql: str) -> int:
        return int(self.run(sql).results[0].rows[0][0] or 0)

    def close(self) -> None:
        self._owner.close()


def connect(port: int, user: str = "app") -> Connection:
    where = f"host={HOST} port={port} user={user} dbname=postgres"
    return Connection(psycopg.connect(f"{where} sslmode=disable gssencmode=disable"))


class Memory:
    """The values that the clients of one scenario have been told, for their later statements."""

    def __init__(self, number: int) -> None:
        self._number = number
        self._values: dict[str, dict[str, str]] = defaultdict(lambda: defaultdict(lambda: "0"))

    def note(self, step: Step, answer: Answer) -> None:
        for result in answer.results:
            for row in result.rows:
                for (name, _), cell in zip(result.columns, row, strict=True):
                    self._values[step.connection][name] = cell or "NULL"

    def send(self, step: Step, connection: Connection) -> None:
        sql = number_sql(step.sql, self._number).format_map(self._values[step.connection])
        connection.send(sql, is_extended=step.is_extended)


def wait_readable(connections: Sequence[Connection], within_s: float) -> list[Connection]:
    return select.select(connections, [], [], within_s)[0]


def settle(
    connections: Sequence[Connection],
    monitor: Connection,
    on_answer: Callable[[Connection, Answer], None],
    within_s: float,
) -> bool:
    """Take answers until each open request waits for a lock or for the standby.

    Returns false if `within_s` has passed before that.
    """
    until_s, pause_s = time.monotonic() + within_s, 0.002
    while busy := [each for each in connections if each.is_busy]:
        readable = wait_readable(busy, pause_s)
        for connection in readable:
            if answer := connection.receive():
                on_answer(connection, answer)
        if not readable:
            if monitor.count(_WAITING) >= len(busy):
                return True
            if time.monotonic() > until_s:
                return False
            pause_s = min(pause_s * 2, 0.03)
    return True


def _read_result(result: PGresult) -> Result:
    fields = range(result.nfields)
    columns = tuple(((result.fname(at) or b"").decode(), result.ftype(at)) for at in fields)
    cells = ((result.get_value(row, at) for at in fields) for row in range(result.ntuples))
    rows = tuple(tuple(None if cell is None else cell.decode() for cell in row) for row in cells)
    return Result((result.command_status or b"").decode(), columns, rows)


def _read_error(result: PGresult) -> tuple[str, str]:
    field = pq.DiagnosticField
    sqlstate, message = map(result.error_field, (field.SQLSTATE, field.MESSAGE_PRIMARY))
    return (sqlstate or LOST.encode()).decode(), (message or b"").decode()
