"""What the proxy counts as its clients' successes, errors and waits, with a real server."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import psycopg
import pytest

from bench.harness.postgres_servers import Server
from flightmode.model.traffic.proxy_traffic import GAVE_UP, STALLED_S
from tests.integration.proxy.frames import FLUSH, HOST, TERMINATE, Wire, client, extended, frame, parse, query, startup
from tests.integration.proxy.in_process import InProcess, in_process
from tests.integration.server_dirs import room
from tests.wait import WAIT_S, until_blocking

pytestmark = [pytest.mark.integration, pytest.mark.slow]


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with room("fm-proxy-") as base, ExitStack() as stack:
        made = Server(base, "ams", method="trust")
        made.create()
        stack.callback(made.kill)
        made.start()
        yield made


def connect(here: InProcess, **options: Any) -> psycopg.Connection[tuple[Any, ...]]:
    address: dict[str, Any] = {"host": HOST, "port": here.port, "user": "postgres"}
    return psycopg.connect(**address, autocommit=True, **options)


@pytest.mark.parametrize("mode", ["transaction", "session"])
def test_each_error_counts_once_and_spoils_its_transaction(server: Server, mode: str):
    databases = {"*": {"pool_mode": mode}}
    with in_process(server.port, databases=databases) as here, client(here.port) as app:
        app.ask(query(f"CREATE TABLE {mode}s (id int PRIMARY KEY)"))
        for sql in ("BEGIN", "SELECT 1", "COMMIT"):
            app.ask(query(sql))
        assert (here.pool().succeeded, here.errors()) == (2, {})
        for sql in ("BEGIN", "SELECT 1 / 0", "SELECT 1", "ROLLBACK"):
            app.ask(query(sql))
        app.ask(extended("SELECT 1 / 0"))
        app.ask(query("SELECT ('a' || repeat('x', 200000))::int"))
        app.ask(query(f"INSERT INTO {mode}s VALUES (4711), (4711)"))
        app.send(query(f"COPY {mode}s FROM STDIN"), frame(b"d", b"1\t2\n"), frame(b"c"))
        app.until_ready()
        kinds = {"22012": 2, "25P02": 1, "22P02": 1, "23505": 1, "22P04": 1}
        assert (here.pool().succeeded, here.errors()) == (2, kinds)
        said = {each.sqlstate: each.message for each in here.pool().errors}
        assert said["22P02"] == "invalid input syntax for type integer: …"
        assert said["23505"] == f'duplicate key value violates unique constraint "{mode}s_pkey"'
        app.ask(extended("SELECT 1"))
        assert here.pool().succeeded == 3
        app.send(query("SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(9)"))
        assert app.is_closed()
        assert (here.pool().succeeded, here.errors()) == (3, kinds | {"57P01": 1})


def test_an_error_that_the_proxy_hides_is_not_counted(server: Server):
    """The statement's plan is stale on its server, and the proxy runs it again on another."""
    with in_process(server.port) as here, connect(here) as app, server.connect() as admin:
        app.execute("CREATE TABLE stale (a int)")
        app.execute("SELECT * FROM stale", prepare=True)
        admin.execute("ALTER TABLE stale ADD b int")
        assert len(app.execute("SELECT * FROM stale", prepare=True).description or ()) == 2
        assert here.errors() == {}


def test_a_login_that_the_server_denies_is_a_failed_login_and_nothing_else(server: Server):
    with in_process(server.port) as here:
        with pytest.raises(psycopg.OperationalError):
            connect(here, dbname="missing")
        (failed,) = here.sample().refused
        assert (failed.sqlstate, failed.count) == ("3D000", 1)
        assert failed.message == 'database "missing" does not exist'
        assert here.errors("missing") == {}


def test_a_tool_that_names_itself_after_its_login_is_used_by_hand(server: Server):
    with in_process(server.port) as here, client(here.port) as tool:
        tool.ask(query("SET application_name = 'DBeaver 24.1 - Main'"))
        tool.ask(query("SELECT * FROM typo"))
        assert [(each.sqlstate, each.by_hand) for each in here.pool().errors] == [("42P01", True)]


def test_only_a_client_that_the_server_keeps_waiting_is_stalled_or_gives_up(server: Server):
    with in_process(server.port) as here, server.connect() as admin, ExitStack() as stack:
        admin.execute("CREATE TABLE locked (a int); CREATE TABLE loaded (a int)")
        admin.execute("BEGIN; LOCK locked")
        apps = [stack.enter_context(client(here.port)) for _ in range(9)]
        listens, idles, copies, trickles, reads_slowly, flushes, *blocked = apps
        listens.ask(query("LISTEN news"))
        idles.ask(query("BEGIN"))
        copies.send(query("COPY loaded FROM STDIN"), frame(b"d", b"1\n"))
        rows = "SELECT repeat('x', 20000), pg_sleep({}) FROM generate_series(1, {})"
        trickles.send(query(rows.format(2, 100)))
        reads_slowly.send(query(rows.format(0, 5000)))
        flushes.send(parse("SELECT 1"), FLUSH)
        for each in blocked:
            each.send(query("SELECT * FROM locked"))
        until_blocking(lambda: here.pool().queue.stalled >= 3, "a stall", STALLED_S + WAIT_S)
        queue = here.pool().queue
        assert (queue.stalled, queue.waiting) == (3, 0)
        assert queue.oldest_statement_s >= STALLED_S
        blocked[0].send(TERMINATE)
        stack.close()
        until_blocking(lambda: '"clients":0' in here.proxy.stats(), "the clients have left")
        assert here.errors() == {GAVE_UP: 3}


def test_a_client_waits_inside_its_login_and_another_gives_up_waiting(server: Server):
    with in_process(server.port) as here, client(here.port) as known:
        here.elect(None)
        known.send(query("SELECT 1"))
        with socket.create_connection((HOST, here.port)) as new:
            new.sendall(startup(database="template1"))
            until_blocking(lambda: here.pool("template1").queue.oldest_wait_s > 5.5, "a long wait")
            assert here.pool("template1").queue.waiting == 1
            known.socket.close()
            until_blocking(here.errors, "it has given up", equals={GAVE_UP: 1})
            here.elect("ams")
            Wire(new).until_ready()
            assert here.pool("template1").queue.oldest_wait_s == 0
