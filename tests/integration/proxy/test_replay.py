"""A transaction outlives its server, and its client is never told a wrong outcome.

A relay between the proxy and the primary loses requests or answers at a chosen moment.
"""

import select
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Any

import psycopg
import pytest
from postgres_servers import HOST, Server
from proxy_peers import Flightmode, Front

from tests.integration.server_dirs import room
from tests.wait import WAIT_S, until_blocking

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SETTINGS = "track_commit_timestamp = on\nmax_replication_slots = 20\n"
SCHEMA = (
    "SELECT pg_replication_origin_create('flightmode_' || n) FROM generate_series(1, 10) AS n",
    "CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, item text,"
    " made timestamptz DEFAULT now())",
    "CREATE SEQUENCE counter",
    "CREATE FUNCTION bump() RETURNS bigint LANGUAGE sql AS 'SELECT setval(''counter'', 7)'",
    "CREATE FUNCTION take(k int) RETURNS bool LANGUAGE sql AS 'SELECT pg_try_advisory_lock(k)'",
    "CREATE FUNCTION choose(t text) RETURNS text LANGUAGE sql"
    " AS 'SELECT set_config(''app.tenant'', t, false)'",
)
ORDER = "INSERT INTO orders (item) VALUES ('tea') RETURNING id, made"


class Link:
    """Forwards to a server, until it is told to lose what goes in one direction."""

    def __init__(self, port: int) -> None:
        self.listener = socket.create_server((HOST, 0))
        self.port: int = self.listener.getsockname()[1]
        self.loses: Callable[[bytes, bool], bool] = lambda _bytes, _is_answer: False
        self.has_lost = threading.Event()
        threading.Thread(target=self._accept, args=(port,), daemon=True).start()

    def _accept(self, port: int) -> None:
        with suppress(OSError), self.listener:
            while True:
                near, _ = self.listener.accept()
                threading.Thread(target=self._pump, args=(near, port), daemon=True).start()

    def _pump(self, near: socket.socket, port: int) -> None:
        with suppress(OSError), near, socket.create_connection((HOST, port)) as far:
            while True:
                source = select.select([near, far], [], [])[0][0]
                if not (data := source.recv(65536)):
                    return
                if self.loses(data, source is far):
                    self.has_lost.set()
                else:
                    (near if source is far else far).sendall(data)


@dataclass
class Pair:
    old: Server
    new: Server
    link: Link
    proxy: Flightmode

    def connect(self) -> psycopg.Connection[tuple[Any, ...]]:
        return psycopg.connect(host=HOST, port=self.proxy.port, user="postgres", autocommit=True)

    def replicate(self) -> None:
        position = first(self.old, "SELECT pg_current_wal_flush_lsn()")
        has_it = f"SELECT pg_last_wal_replay_lsn() >= '{position}'"
        until_blocking(lambda: first(self.new, has_it), "the standby has the WAL")

    def fail_over(self) -> None:
        self.replicate()
        self.old.kill()
        self.new.promote()
        self.proxy.primary("fra")

    def across_failover(self, request: Callable[[], object], rows_before: int) -> Any:
        """Run a request of which the link loses a part. Fail over once the primary has the rows."""
        with ThreadPoolExecutor(1) as thread:
            answer = thread.submit(request)
            assert self.link.has_lost.wait(WAIT_S)
            count = "SELECT count(*) FROM orders"
            until_blocking(lambda: first(self.old, count) == rows_before, "the request has run")
            self.fail_over()
            return answer.result(WAIT_S)

    def orders(self) -> list[tuple[object, ...]]:
        with self.new.connect() as direct:
            return direct.execute("SELECT id, made FROM orders").fetchall()


def first(server: Server, sql: str) -> object:
    with server.connect() as direct:
        return direct.execute(sql.encode()).fetchall()[0][0]


@pytest.fixture
def pair() -> Iterator[Pair]:
    with room("fm-replay-") as base, ExitStack() as stack:
        old, new = Server(base, "ams", settings=SETTINGS), Server(base, "fra")
        stack.callback(old.kill)
        stack.callback(new.kill)
        old.create()
        old.start()
        old.sql(*SCHEMA)
        new.copy(old)
        new.start()
        link = Link(old.port)
        stack.callback(link.listener.shutdown, socket.SHUT_RDWR)
        front = Front(base, {"ams": link.port, "fra": new.port}, "ams", secrets={"postgres": "any"})
        proxy = Flightmode(front, replay="full")
        stack.callback(proxy.stop)
        proxy.start()
        yield Pair(old, new, link, proxy)


@pytest.mark.parametrize("how", [{}, {"prepare": True, "binary": True}], ids=["query", "prepared"])
def test_an_open_transaction_goes_on_with_its_keys(pair: Pair, how: dict[str, Any]) -> None:
    with pair.connect() as client:
        with client.transaction():
            seen = client.execute(ORDER, **how).fetchall()
            pair.fail_over()
            seen += client.execute(ORDER, **how).fetchall()
        assert pair.orders() == seen


@pytest.mark.parametrize("has_committed", [True, False])
def test_a_commit_in_flight_happens_once(pair: Pair, has_committed: bool) -> None:
    with pair.connect() as client:
        client.execute("BEGIN")
        seen = client.execute(ORDER).fetchall()
        pair.link.loses = lambda _bytes, is_answer: is_answer == has_committed
        tag = pair.across_failover(lambda: client.execute("COMMIT").statusmessage, has_committed)
        assert (tag, pair.orders()) == ("COMMIT", seen)


def test_a_lone_write_that_never_ran_runs_once(pair: Pair) -> None:
    with pair.connect() as client:
        pair.link.loses = lambda data, _is_answer: b"tea" in data
        assert pair.across_failover(lambda: client.execute(ORDER).fetchall(), 0) == pair.orders()
        assert len(pair.orders()) == 1


def test_a_lone_write_whose_answer_is_lost_is_reported_as_committed(pair: Pair) -> None:
    with pair.connect() as client:
        client.execute(ORDER)
        pair.link.loses = lambda _bytes, is_answer: is_answer
        with pytest.raises(psycopg.errors.TransactionResolutionUnknown, match="has committed"):
            pair.across_failover(lambda: client.execute(ORDER), 2)
        assert len(pair.orders()) == 2


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT random()",
        "SELECT bump()",
        "CREATE TABLE other ()",
        "SET LOCAL flightmode.replay = off",
    ],
)
def test_what_differs_or_is_excluded_gets_40001(pair: Pair, statement: str) -> None:
    with pair.connect() as client:
        client.execute("BEGIN")
        client.execute(ORDER)
        client.execute(statement.encode())
        pair.fail_over()
        with pytest.raises(psycopg.errors.SerializationFailure):
            client.execute("COMMIT")
        assert pair.orders() == []


def test_a_function_that_leaves_state_pins_its_client(pair: Pair) -> None:
    with pair.connect() as one, pair.connect() as other:
        assert one.execute("SELECT take(1)").fetchone() == (True,)
        assert other.execute("SELECT take(1)").fetchone() == (False,)
        other.execute("SELECT choose('acme')")
        tenant = "SELECT current_setting('app.tenant', true)"
        assert other.execute(tenant).fetchone() == ("acme",)
        with pair.connect() as third:
            assert third.execute(tenant).fetchone() == (None,)
