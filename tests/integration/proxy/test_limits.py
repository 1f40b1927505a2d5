"""The proxy's limits and their errors, `auth_query`, and the PROXY protocol."""

import socket
import struct
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Any

import psycopg
import pytest
from psycopg import errors

from bench.harness.postgres_servers import HOST
from tests.integration.proxy.frames import Wire, client, extended, fields, query, startup
from tests.integration.proxy.limits_setup import asking_stage
from tests.integration.proxy.stage import PATIENT_LOGINS, Stage, certificate, reloaded, staged
from tests.wait import WAIT_S, also_timed, until_blocking

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def test_statement_mode_refuses_a_transaction_block_and_says_what_to_do():
    with staged(databases={"*": {"pool_mode": "statement"}}) as stage:
        for text in ("BEGIN", "START TRANSACTION READ ONLY", "SELECT 1; BEGIN; SELECT 2"):
            with stage.connect() as client:
                assert client.execute("SELECT %s::int", (7,), prepare=True).fetchone() == (7,)
                with pytest.raises(errors.FeatureNotSupported) as caught:
                    client.execute(text.encode(), prepare=text == "BEGIN")
                assert "pool_mode" in str(caught.value.diag.message_hint)
        begun = "SELECT count(*) FROM pg_stat_activity WHERE state ~ 'transaction'"
        until_blocking(lambda: stage.sql(begun), "no transaction is left open", equals=0)


@pytest.mark.parametrize("mode", ["statement", "transaction"])
def test_what_follows_a_begin_that_was_refused_at_once_is_not_carried_out(mode: str):
    pool = {"pool_mode": mode, "pool_size": 1}
    with staged(databases={"*": pool}) as stage, ExitStack() as stack:
        with stage.server.connect() as direct:
            direct.execute("CREATE TABLE t (a int)")
        one, other = (stack.enter_context(client(stage.proxy.port)) for _ in range(2))
        if mode == "transaction":
            other.ask(query("BEGIN"))
        with reloaded(stage.proxy, times={"query_wait_s": 0.1}):
            until_blocking(lambda: begin_is_fatal(one), "a BEGIN is refused at once")
        if mode == "transaction":
            other.ask(query("ROLLBACK"))
        with suppress(OSError):
            one.send(query("INSERT INTO t VALUES (1)"))
            one.send(query("COMMIT"))
        assert one.is_closed()
        assert stage.sql("SELECT count(*) FROM t") == 0


def begin_is_fatal(wire: Wire) -> bool:
    """Send a BEGIN that is refused, and return whether that ends the connection.

    A stalled proxy refuses it late. After half a second, the client counts as waiting, and stays.
    """
    began_s = time.monotonic()
    wire.send(query("BEGIN"))
    tag, body = wire.next()
    assert tag == "E"
    if fields(body)["S"] == "FATAL":
        return True
    assert time.monotonic() - began_s >= 0.5
    assert wire.next() == ("Z", b"I")
    return False


def test_who_has_waited_for_the_answer_to_its_begin_stays():
    pool = {"pool_size": 1}
    with staged(databases={"*": pool}) as stage, ExitStack() as stack:
        one, other = (stack.enter_context(client(stage.proxy.port)) for _ in range(2))
        other.ask(query("BEGIN"))
        with reloaded(stage.proxy, times={"query_wait_s": 0.8}):
            for begin in (query("BEGIN"), extended("BEGIN")):
                assert one.ask(begin) == ["57P03", "I"]


def test_a_refused_block_leaves_a_server_with_state_to_its_client():
    own = "SELECT set_config('app.tenant', 'of' || '_a', false), pg_advisory_lock(7)"
    seen = "SELECT coalesce(current_setting('app.tenant', true), 'of nobody')"
    with staged(databases={"*": {"pool_mode": "statement"}}) as stage, ExitStack() as stack:
        one, other = (stack.enter_context(client(stage.proxy.port)) for _ in range(2))
        assert one.ask(query(own))[-1] == "I"
        one.send(query("BEGIN"), query("SELECT 1"))
        assert one.next()[0] == "E"
        assert other.ask(query(seen))[1] == "of nobody"


@pytest.mark.timing
def test_a_login_that_waited_takes_nothing_from_the_patience_of_what_follows():
    pool = {"pool_size": 1}
    with staged(times={"hold_for_s": 1.0}, databases={"*": pool}) as stage, ExitStack() as stack:
        first, other = (stack.enter_context(stage.connect()) for _ in range(2))
        other.execute("BEGIN")
        other.execute("SELECT pg_sleep(1.2)")
        told: list[Any] = []
        asks = threading.Thread(target=lambda: told.extend(first.execute("SELECT 7").fetchall()))
        asks.start()
        with stage.console() as console:
            until_blocking(lambda: console("SHOW POOLS")[0]["cl_waiting"], "it waits", equals=1)
        other.execute("COMMIT")
        asks.join(timeout=WAIT_S)
        assert told == [(7,)]


def test_who_waits_too_long_for_a_full_pool_is_told_so_and_stays():
    pool = {"pool_size": 1}
    with staged(databases={"*": pool}) as stage, ExitStack() as stack:
        first, other = (stack.enter_context(stage.connect()) for _ in range(2))
        other.execute("BEGIN")
        with (
            reloaded(stage.proxy, times={"query_wait_s": 0.5}),
            pytest.raises(errors.CannotConnectNow, match="all servers of this pool"),
        ):
            first.execute("SELECT 1")
        other.execute("COMMIT")
        assert first.execute("SELECT 1").fetchone() == (1,)


def test_a_full_pool_is_waited_for_longer_than_a_primary_that_is_not_there():
    with staged(databases={"*": {"pool_size": 1}}) as stage, ExitStack() as stack:
        first, other = (stack.enter_context(stage.connect()) for _ in range(2))
        other.execute("BEGIN")
        told: list[Any] = []
        asks = threading.Thread(target=lambda: told.extend(first.execute("SELECT 7").fetchall()))
        with reloaded(stage.proxy, times={"hold_for_s": 0.5}), stage.console() as console:
            asks.start()
            until_blocking(lambda: console("SHOW POOLS")[0]["cl_waiting"], "it waits", equals=1)
            other.execute("SELECT pg_sleep(1.5)")
            assert console("SHOW POOLS")[0]["cl_waiting"] == 1
        other.execute("COMMIT")
        asks.join(timeout=WAIT_S)
        assert told == [(7,)]


def test_a_pool_for_a_database_that_is_not_there_goes_with_its_last_client():
    with staged() as stage, stage.console() as console:
        with pytest.raises(psycopg.OperationalError, match="does not exist"):
            stage.connect(dbname="nowhere")

        def known() -> set[str]:
            return {row["database"] for row in console("SHOW POOLS")}

        until_blocking(lambda: "nowhere" not in known(), "it is forgotten")
        refused = 'database "nowhere" does not exist'
        log = stage.server.log.read_text()
        assert log.count(refused) < 5
        with stage.connect() as client:
            assert client.execute("SELECT 1").fetchone() == (1,)


def test_a_message_that_memory_has_no_room_for_ends_its_client_alone():
    with staged(limits={"memory_mb": 1}) as stage, stage.connect() as other:
        ended = pytest.raises(psycopg.OperationalError, match=r"memory_mb|closed|broken|reset")
        # `ended` comes first. Otherwise psycopg would try to commit on the broken connection.
        with ended, stage.connect() as client:
            client.execute(f"SELECT length('{'x' * 4_000_000}')".encode())
        assert other.execute("SELECT length(%s)", ("x" * 100_000,)).fetchone() == (100_000,)
        with stage.console() as console:
            until_blocking(lambda: kept(console) < 100_000, "nothing is kept")


def refusal(stage: Stage, **options: str) -> str:
    """Log in, and return the error message, or "" if the login succeeds."""
    try:
        stage.connect(**options).close()
    except psycopg.OperationalError as error:
        return str(error)
    return ""


def kept(console: Any) -> int:
    return int(console.one("SHOW MEM", name="kept for clients")["memtotal"])


def test_nobody_comes_in_while_there_is_no_memory_and_those_who_are_in_go_on():
    slow = b"SELECT repeat('x', 1000) FROM generate_series(1, 100000)"
    pool = {"pool_size": 40}
    with staged(limits={"memory_mb": 1}, databases={"*": pool}) as stage, ExitStack() as stack:
        other = stack.enter_context(stage.connect())
        clients = [stage.connect() for _ in range(25)]
        for connection in clients:
            stack.callback(connection.close)
        with stage.console() as console:
            for connection in clients:
                connection.pgconn.send_query(slow)
            until_blocking(lambda: kept(console) > 1 << 20, "it is full")
            # It can fall below the cap again, until the kernel's buffers are full too.
            until_blocking(lambda: "memory_mb is 1" in refusal(stage), "a login is refused")
            assert other.execute("SELECT 1").fetchone() == (1,)
            for connection in clients:
                connection.close()
            until_blocking(lambda: kept(console) < 1 << 19, "there is room again")
            with stage.connect() as again:
                assert again.execute("SELECT 1").fetchone() == (1,)


def test_a_database_has_settings_and_servers_that_are_kept_open():
    database = {"settings": {"statement_timeout": "12345"}, "min_pool_size": 3}
    with staged(databases={"*": database}) as stage, stage.connect() as client:
        assert client.execute("SHOW statement_timeout").fetchone() == ("12345ms",)
        ours = "SELECT count(*) FROM pg_stat_activity WHERE client_port <> -1"
        until_blocking(lambda: stage.sql(ours), "three are open", equals=4)


def test_a_database_has_no_more_servers_than_it_may_whoever_its_users_are():
    database = {"max_db_connections": 2, "pool_size": 5}
    with staged(databases={"*": database}) as stage, ExitStack() as stack:
        stage.server.sql("CREATE ROLE app LOGIN")
        first, second = (stack.enter_context(stage.connect()) for _ in range(2))
        first.execute("BEGIN")
        second.execute("BEGIN")
        come: list[object] = []
        third = threading.Thread(target=lambda: come.append(ask_as(stage, "app")))
        third.start()
        with stage.console() as console:
            until_blocking(lambda: sum(r["cl_waiting"] for r in console("SHOW POOLS")), "it waits", equals=1)
        second.execute("COMMIT")
        third.join(timeout=WAIT_S)
        assert come == [("app",)]
        ours = "SELECT count(*) FROM pg_stat_activity WHERE client_port <> -1"
        until_blocking(lambda: stage.sql(ours), "two are open", equals=3)


def test_who_has_a_server_keeps_it_when_nobody_waits_for_another():
    """Each pool wants to keep one server open, and there are more pools than servers."""
    users = ("postgres", "app", "other", "last")
    with staged(databases={"*": {"max_db_connections": 2}}) as stage:
        for user in users[1:]:
            stage.server.sql(f"CREATE ROLE {user} LOGIN")
        for user in users:
            assert ask_as(stage, user) == (user,)
        ours = "SELECT string_agg(pid::text, ' ') FROM pg_stat_activity WHERE backend_type = "
        ours += "'client backend' AND pid <> pg_backend_pid() AND application_name <> 'psql'"

        def the_same_two_stay() -> bool:
            seen = set()
            until_s = time.monotonic() + 2.5
            # With a connection for each look, the previous look's backend could be counted.
            with stage.server.connect() as direct:
                while time.monotonic() < until_s:
                    seen.add(str(direct.execute(ours.encode()).fetchall()[0][0]))
                    time.sleep(0.05)
            return len(seen) == 1 and len(seen.pop().split()) == 2

        # An evicted server or an abandoned login may not have ended yet.
        until_blocking(the_same_two_stay, "the same two stay")


def ask_as(stage: Stage, user: str) -> object:
    with stage.connect(user=user) as client:
        return client.execute("SELECT current_user").fetchone()


@also_timed(15)
def test_a_pool_has_a_reserve_for_those_who_wait_for_long(limit_s: float):
    database = {"pool_size": 1, "reserve": 1}
    with staged(databases={"*": database}) as stage, ExitStack() as stack:
        first, second = (stack.enter_context(stage.connect()) for _ in range(2))
        first.execute("BEGIN")
        began = time.monotonic()
        assert second.execute("SELECT 1").fetchone() == (1,)
        assert 4 < time.monotonic() - began < limit_s
        ours = "SELECT count(*) FROM pg_stat_activity WHERE client_port <> -1"
        until_blocking(lambda: stage.sql(ours), "the reserve is given back", equals=2)


def test_servers_are_replaced_when_they_are_old():
    with staged(times={"server_lifetime_s": 0.5}) as stage, stage.connect() as client:
        first = client.execute("SELECT pg_backend_pid()").fetchone()
        ask = "SELECT pg_backend_pid()"
        until_blocking(lambda: client.execute(ask).fetchone() != first, "it is another one")


# ---------------------------------------------------------------------- authentication


@pytest.fixture(scope="module")
def asking() -> Iterator[Stage]:
    with asking_stage() as stage:
        yield stage


def test_pitfall_36_a_user_is_let_in_by_the_databases_own_secret_whatever_the_search_path(
    asking: Stage,
):
    with asking.connect(user="bob", password="first") as client:
        assert client.execute("SELECT current_user").fetchone() == ("bob",)


@pytest.mark.parametrize("user", ["bob", "nobody", "asker' OR 'x' = 'x"])
def test_a_wrong_word_or_name_is_refused_alike(asking: Stage, user: str):
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        asking.connect(user=user, password="wrong")


@also_timed(5)
def test_a_changed_password_is_known_soon(asking: Stage, limit_s: float):
    user = f"carl{limit_s}"

    def comes_in(word: str) -> bool:
        return not refusal(asking, user=user, password=word)

    with psycopg.connect(host=str(asking.base), port=asking.server.port, user="postgres", autocommit=True) as direct:
        direct.execute(f"CREATE ROLE {user} LOGIN PASSWORD 'old'".encode())
        until_blocking(lambda: comes_in("old"), "the new user comes in", limit_s)
        direct.execute(f"ALTER ROLE {user} PASSWORD 'new'".encode())
        until_blocking(lambda: comes_in("new"), "the new word is known", limit_s)
        assert not comes_in("old")


@pytest.mark.timing
def test_who_is_known_comes_in_while_the_database_can_not_be_asked():
    with asking_stage(limits={"preauth_s": 3.0}) as stage:
        with stage.connect(user="bob", password="first") as client:
            client.execute("SELECT 1")
        with pytest.raises(psycopg.OperationalError):
            stage.connect(user="bob", password="wrong")
        doubted_s = time.monotonic()
        until_blocking(lambda: time.monotonic() > doubted_s + 1.1, "the answer is too old")
        stage.server.kill()
        stage.proxy.no_primary()
        stage.connect(user="bob", password="first").close()
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            stage.connect(user="bob", password="wrong")
        with pytest.raises(psycopg.OperationalError, match="could not look up"):
            stage.connect(user="nobody", password="any")


def test_a_secret_that_the_server_refuses_is_asked_for_again_at_once():
    with asking_stage() as stage:
        stage.connect(user="bob", password="first").close()
        with psycopg.connect(host=str(stage.base), port=stage.server.port, user="postgres", autocommit=True) as direct:
            direct.execute("ALTER ROLE bob PASSWORD 'second'")
            direct.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'bob'")
        until_blocking(lambda: "server_refused" in stage.proxy.log_tail(), "a server refused")
        with stage.connect(user="bob", password="second") as client:
            assert client.execute("SELECT 1").fetchone() == (1,)


def test_who_replicates_is_counted_listed_cancelled_and_sent_away():
    with staged(
        settings="wal_level = logical\n",
        limits={"per_user": 1},
        databases={"postgres": {}},
        times=PATIENT_LOGINS,
    ) as stage:
        with pytest.raises(psycopg.OperationalError, match="is not served here"):
            stage.connect(dbname="template1", replication="database")
        with stage.connect(replication="database") as replica, stage.console() as console:
            row = console.one("SHOW CLIENTS", database="postgres")
            assert row["user"] == "postgres"
            with pytest.raises(psycopg.OperationalError, match="limit of 1 connections"):
                stage.connect()
            sleeps = "SELECT count(*) FROM pg_stat_activity WHERE query ~ '^SELECT pg_sleep'"
            stops = threading.Thread(target=lambda: stop(replica, stage, sleeps))
            stops.start()
            with pytest.raises(errors.QueryCanceled):
                replica.execute("SELECT pg_sleep(600)")
            stops.join()
            console(f"KILL_CLIENT {row['id']}")
            with pytest.raises(psycopg.OperationalError):
                replica.execute("SELECT 1")
            until_blocking(lambda: len(console("SHOW CLIENTS")), "it is forgotten", equals=1)
        stage.connect().close()


def stop(client: psycopg.Connection[Any], stage: Stage, runs: str) -> None:
    until_blocking(lambda: stage.sql(runs), "it runs", equals=1)
    client.cancel()


def test_the_sessions_that_ask_are_few_and_outlive_their_end(asking: Stage):
    with psycopg.connect(host=str(asking.base), port=asking.server.port, user="postgres", autocommit=True) as direct:
        mine = "FROM pg_stat_activity WHERE application_name = 'flightmode auth_query'"
        asking.connect(user="bob", password="first").close()
        # There is one session for known users, and one for all other names.
        assert direct.execute(f"SELECT count(*) <= 2 {mine}").fetchone() == (True,)
        direct.execute(f"SELECT pg_terminate_backend(pid) {mine}")
        direct.execute("CREATE ROLE dora LOGIN PASSWORD 'dora'")
        with asking.connect(user="dora", password="dora") as client:
            assert client.execute("SELECT 1").fetchone() == (1,)


def proxied(address: str, port: int) -> bytes:
    ips = socket.inet_aton(address) + socket.inet_aton("10.0.0.1")
    return b"\r\n\r\n\0\r\nQUIT\n\x21\x11" + struct.pack("!H", 12) + ips + struct.pack("!HH", port, 5432)


def test_the_header_of_a_balancer_says_whom_a_client_is():
    rule = {"type": "host", "address": "10.9.0.0/16", "method": "trust"}
    with staged(auth={"rules": [rule]}, proxy_protocol=True) as stage:
        address = (HOST, stage.proxy.port)
        with socket.create_connection(address, timeout=WAIT_S) as raw, stage.console() as console:
            raw.sendall(proxied("10.9.8.7", 777) + startup())
            assert raw.recv(9, socket.MSG_WAITALL) == b"R\0\0\0\x08\0\0\0\0"
            row = console.one("SHOW CLIENTS", database="postgres")
            assert (row["addr"], row["port"]) == ("10.9.8.7", 777)
        with socket.create_connection(address, timeout=WAIT_S) as raw:
            raw.sendall(proxied("10.8.8.7", 777) + startup())
            assert b"no rule" in raw.recv(4096)
        with socket.create_connection(address, timeout=WAIT_S) as raw:
            raw.sendall(startup()[:16])
            assert raw.recv(4096) == b"", "nobody without a header is spoken to"


def test_a_header_is_not_believed_where_none_is_expected():
    with staged() as stage, socket.create_connection((HOST, stage.proxy.port), WAIT_S) as raw:
        raw.sendall(proxied("10.9.8.7", 777) + startup())
        assert b"FATAL" in raw.recv(4096)


def test_a_cancel_finds_its_client_in_another_shard():
    with staged(shards=3) as stage, stage.connect() as client:
        for _ in range(6):
            client.pgconn.send_query(b"SELECT pg_sleep(600)")
            sleeps = "SELECT count(*) FROM pg_stat_activity WHERE query ~ '^SELECT pg_sleep'"
            active = f"{sleeps} AND state = 'active'"
            until_blocking(lambda ask=active: stage.sql(ask) == 1, "it runs")
            client.cancel_safe(timeout=WAIT_S)
            results = [client.pgconn.get_result(), client.pgconn.get_result()]
            code = psycopg.pq.DiagnosticField.SQLSTATE
            assert results[0] is not None
            assert results[0].error_field(code) == b"57014"


@pytest.mark.parametrize("shards", [1, 3])
def test_limits_are_those_of_the_whole_proxy_however_many_threads_it_has(shards: int):
    of_all = {"*": {"pool_mode": "transaction", "pool_size": 4}}
    limits = {"max_clients": 12, "per_user": 10}
    servers = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'postgres'"
    mine = f"{servers} AND backend_type = 'client backend' AND query !~ 'pg_stat_activity'"
    with (
        staged(shards=shards, databases=of_all, limits=limits, times=PATIENT_LOGINS) as stage,
        ExitStack() as stack,
    ):
        stage.server.sql("CREATE ROLE app LOGIN")
        until_blocking(lambda: stage.sql(mine), "the sessions of the setup have ended", equals=0)
        clients = [stack.enter_context(stage.connect()) for _ in range(10)]
        with pytest.raises(psycopg.OperationalError, match="limit of 10 connections"):
            stage.connect()
        others = [stack.enter_context(stage.connect(user="app")) for _ in range(2)]
        with pytest.raises(psycopg.OperationalError, match="max_clients is 12"):
            stage.connect(user="app")
        for connection in clients:
            connection.pgconn.send_query(b"SELECT pg_sleep(0.3)")
        most, all_are_over = 0, False
        while not all_are_over:
            all_are_over = all(is_over(connection) for connection in clients)
            most = max(most, int(str(stage.sql(mine))))
        for connection in clients:
            while connection.pgconn.get_result() is not None:
                continue
        # Each shard has a share of the pool, and a shard may have no client.
        assert 2 <= most <= 4
        others[0].close()
        until_blocking(lambda: refusal(stage, user="app"), "there is room again", equals="")


def is_over(client: psycopg.Connection[Any]) -> bool:
    client.pgconn.consume_input()
    return not client.pgconn.is_busy()


def test_a_reload_takes_a_renewed_certificate_and_old_sessions_stay():
    with (
        staged(client_tls=lambda base: certificate(base, "first")) as stage,
        stage.connect(sslmode="require") as old,
    ):
        assert presented(stage) == "first"
        certificate(stage.base, "second")
        stage.tell({"config": stage.proxy.config()})
        until_blocking(lambda: presented(stage), "the new one is shown", equals="second")
        assert old.execute("SELECT 1").fetchone() == (1,)
        with stage.console() as console:
            rows = console("SHOW CLIENTS")
            versions = {row["tls"] for row in rows if row["database"] != "flightmode"}
        assert versions == {"TLSv1_3"}


def presented(stage: Stage) -> str:
    """Return the common name of the certificate that the proxy presents."""
    done = subprocess.run(
        ["openssl", "s_client", "-starttls", "postgres", "-connect", f"{HOST}:{stage.proxy.port}"],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=WAIT_S,
    )
    subject = next(line for line in done.stdout.splitlines() if line.startswith("subject="))
    return subject.split("=")[-1].strip()


def test_a_login_that_the_server_refuses_for_good_hears_the_servers_own_words():
    with staged() as stage, stage.connect() as other:
        with pytest.raises(psycopg.OperationalError, match='database "nowhere" does not exist'):
            stage.connect(dbname="nowhere", connect_timeout=WAIT_S)
        with pytest.raises(psycopg.OperationalError, match='role "app" does not exist'):
            stage.connect(user="app", connect_timeout=WAIT_S)
        assert other.execute("SELECT 1").fetchone() == (1,)
        stage.server.sql("CREATE DATABASE nowhere")
        until_blocking(lambda: refusal(stage, dbname="nowhere"), "it is there", equals="")
