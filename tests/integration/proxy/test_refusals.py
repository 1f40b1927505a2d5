"""A permanent refusal or a terminated session reaches the client at once, and is not retried."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest
from psycopg import errors

from tests.integration.proxy.stage import PATIENT, Stage, reloaded, staged
from tests.wait import WAIT_S, until_blocking

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    # The proxy tells a terminated session from a shutdown by a login, which must not time out.
    times = PATIENT | {"server_connect_s": WAIT_S}
    with staged(databases={"*": {"pool_size": 2}}, times=times) as made:
        yield made


def told(happens: Callable[[], object]) -> type[BaseException]:
    """Return the type of the error that the call raises. A held client would time the test out."""
    with pytest.raises(psycopg.Error) as raised:
        happens()
    return raised.type


def test_a_role_without_login_is_told_so_and_served_again_when_it_has_one(stage: Stage):
    stage.server.sql("CREATE ROLE app LOGIN")
    with stage.connect(user="app") as client, stage.console() as console:
        client.execute("SELECT 1")
        stage.server.sql("ALTER ROLE app NOLOGIN")
        console("RECONNECT")
        error = errors.InvalidAuthorizationSpecification
        assert told(lambda: client.execute("SELECT 1")) is error
        assert told(lambda: stage.connect(user="app")) is psycopg.OperationalError
        stage.server.sql("ALTER ROLE app LOGIN")
        assert client.execute("SELECT 1").fetchone() == (1,)


def test_a_server_that_lets_nobody_in_yet_is_waited_for(stage: Stage):
    """A primary that has just started refuses all clients until it may lead (S8)."""
    stage.server.sql("CREATE ROLE early LOGIN")
    hba = stage.server.data / "pg_hba.conf"
    opened = hba.read_text()
    hba.write_text(opened.replace("host all all", "host all postgres"))
    stage.server.sql("SELECT pg_reload_conf()")
    with stage.console() as console, ThreadPoolExecutor(1) as beside:
        console("RECONNECT")
        entering = beside.submit(stage.connect, user="early")
        until_blocking(
            lambda: "no pg_hba.conf entry" in stage.server.log.read_text(),
            "the server has refused it",
        )
        assert not entering.done()
        hba.write_text(opened)
        stage.server.sql("SELECT pg_reload_conf()")
        with entering.result(WAIT_S) as client:
            assert client.execute("SELECT 1").fetchone() == (1,)


def test_a_database_that_was_dropped_is_not_waited_for(stage: Stage):
    stage.server.sql("CREATE DATABASE gone")
    with stage.connect(dbname="gone") as client:
        client.execute("SELECT 1")
        stage.server.sql("DROP DATABASE gone WITH (FORCE)")
        assert told(lambda: client.execute("SELECT 1")) is errors.InvalidCatalogName


def running(stage: Stage, mark: str) -> Any:
    """Count the statements with this mark that have run for 0.1 s.

    If a statement has only just arrived, the proxy takes its terminated session for an idle one.
    """
    found = f"SELECT count(*) FROM pg_stat_activity WHERE state <> 'idle' AND query LIKE '%{mark}'"
    since = "clock_timestamp() - query_start > '0.1 s'"
    return stage.sql(f"{found} AND {since} AND pid <> pg_backend_pid()")


@pytest.mark.parametrize("begins", [False, True], ids=["alone", "in a transaction"])
def test_a_query_that_somebody_has_ended_is_ended_once(stage: Stage, begins: bool):
    mark = f"runaway {begins:d}"
    raised: list[BaseException] = []
    with stage.connect() as client:
        if begins:
            client.execute("BEGIN")

        def runs() -> None:
            try:
                client.execute(f"SELECT count(*) FROM generate_series(1, 1e12) -- {mark}".encode())
            except psycopg.Error as error:
                raised.append(error)

        thread = threading.Thread(target=runs)
        thread.start()
        until_blocking(lambda: running(stage, mark), "it runs", equals=1)
        ends = f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE '%{mark}'"
        stage.server.sql(f"{ends} AND pid <> pg_backend_pid()")
        thread.join(WAIT_S)
        assert [type(error) for error in raised] == [errors.AdminShutdown]
        assert client.closed
    # A backend sends its error before it exits.  A second run of the query would never end.
    until_blocking(lambda: running(stage, mark), "it runs no more", equals=0)


def test_who_idles_in_a_transaction_for_too_long_is_not_told_of_a_failover(stage: Stage):
    with stage.connect() as client, stage.console() as console:
        client.execute("SET idle_in_transaction_session_timeout = '100ms'")
        client.execute("BEGIN")
        until_blocking(
            lambda: [row["state"] for row in console("SHOW SERVERS")],
            "the proxy has lost that server",
            holds=lambda states: "active" not in states,
        )
        with pytest.raises(errors.SerializationFailure, match="was idle in a transaction"):
            client.execute("SELECT 1")
        client.execute("ROLLBACK")
        client.execute("RESET idle_in_transaction_session_timeout")


@pytest.mark.slow
def test_a_server_that_is_restarted_is_a_lost_server_as_before(stage: Stage):
    """A shutdown sends the same error as `pg_terminate_backend`."""
    stage.server.sql("CREATE TABLE gate AS SELECT 1 AS one")
    with stage.connect() as reader, stage.connect() as writer, stage.console() as console:
        writer.execute("BEGIN")
        # The read can't end before the restart has taken this lock away.
        writer.execute("LOCK TABLE gate")
        slow = "SELECT count(*) FROM gate, generate_series(1, 5000000) -- restarted"
        rows: list[Any] = []
        thread = threading.Thread(target=lambda: rows.extend(reader.execute(slow.encode())))
        thread.start()
        until_blocking(lambda: running(stage, "restarted"), "it runs", equals=1)
        stage.server.stop()
        # A proxy that finds the server running again concludes that only the session was ended.
        until_blocking(
            lambda: any(row["cl_waiting"] for row in console("SHOW POOLS")) or rows,
            "the proxy holds the reader",
        )
        stage.server.start()
        thread.join(WAIT_S)
        assert rows == [(5_000_000,)]
        with pytest.raises(errors.SerializationFailure):
            writer.execute("SELECT 1")


@pytest.mark.slow
def test_a_client_that_waits_in_vain_at_a_limit_does_not_blame_the_primary():
    times = {"hold_for_s": 2.0, "query_wait_s": 2.0}
    with staged(databases={"*": {"max_db_connections": 1}}) as stage:
        stage.server.sql("CREATE ROLE app LOGIN")
        with stage.connect(user="app") as waiting, stage.connect() as busy:
            busy.execute("BEGIN")
            with (
                reloaded(stage.proxy, times=times),
                pytest.raises(errors.CannotConnectNow) as raised,
            ):
                waiting.execute("SELECT 1")
    message = str(raised.value)
    assert message.startswith("no server connection was available for ")
    assert "max_db_connections is 1" in message
