"""Databases with a fixed server user, and the limits of single users."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg import errors

from tests.integration.proxy.own_user_setup import ASLEEP, SCRAM, private, scram_secret
from tests.integration.proxy.stage import PATIENT, Stage, reloaded, staged
from tests.wait import NEVER_S, WAIT_S, until_blocking

pytestmark = pytest.mark.integration
SERVERS = "SELECT count(*) FROM pg_stat_activity WHERE client_port <> -1 AND usename = '{}'"
SLOW_LOGINS = PATIENT | {"server_connect_s": WAIT_S}
"""A server login that times out fails a replication client, and leaves a backend for a moment."""


def users(base: Path) -> dict[str, Any]:
    lines = '"ada" "of-ada"\n"bob" "of-bob"\n"shared" "of-the-list"\n'
    return {"rules": [SCRAM], "users_file": private(base / "users.list", lines)}


def by_password(stage: Stage) -> None:
    """Create the roles, and make the server require passwords over TCP."""
    stage.server.sql("CREATE ROLE shared LOGIN PASSWORD 'of-the-file'", "CREATE ROLE ada LOGIN")
    hba = stage.server.data / "pg_hba.conf"
    hba.write_text(hba.read_text().replace("127.0.0.1/32 trust", "127.0.0.1/32 scram-sha-256"))
    stage.server.sql("SELECT pg_reload_conf()")


def test_all_clients_of_a_database_share_the_pool_of_its_own_user():
    def databases(base: Path) -> dict[str, Any]:
        of_file = {"user": "shared", "secret_file": private(base / "secret", "of-the-file\n")}
        of_list = {"user": "shared", "dbname": "postgres"}
        return {"postgres": of_file | {"pool_size": 1}, "listed": of_list}

    with staged(auth=users, databases=databases) as stage, ExitStack() as stack:
        by_password(stage)
        ada = stack.enter_context(stage.connect(user="ada", password="of-ada"))
        bob = stack.enter_context(stage.connect(user="bob", password="of-bob"))
        told = [each.execute("SELECT current_user, pg_backend_pid()").fetchone() for each in (ada, bob)]
        assert told[0] == told[1]
        assert told[0] is not None
        assert told[0][0] == "shared"
        with stage.console() as console:
            names = {row["user"] for row in console("SHOW CLIENTS") if row["database"] == "postgres"}
            assert names == {"ada", "bob"}
            assert console.one("SHOW POOLS", database="postgres")["user"] == "shared"
            assert console.one("SHOW USERS", name="ada")["current_client_connections"] == 1
            bob.close()
            left = {"name": "bob", "current_client_connections": 0}
            until_blocking(
                lambda: any(left.items() <= r.items() for r in console("SHOW USERS")),
                "bob has left",
            )
        # Each client still logs in as itself, and the user list has another password.
        with pytest.raises(psycopg.OperationalError, match=r"authentication failed for user .bob."):
            stage.connect(user="bob", password="of-the-file")
        with pytest.raises(psycopg.OperationalError, match=r"authentication failed for user .shared."):
            stage.connect(user="bob", password="of-bob", dbname="listed")
        by_file = {"host": str(stage.base), "port": stage.server.port, "user": "postgres"}
        with psycopg.connect(**by_file, autocommit=True) as direct:
            direct.execute("ALTER ROLE shared PASSWORD 'of-the-list'")
        with stage.connect(user="bob", password="of-bob", dbname="listed") as client:
            assert client.execute("SELECT current_user").fetchone() == ("shared",)


def test_a_new_secret_of_a_database_is_used_after_a_reload():
    secret: list[Path] = []

    def databases(base: Path) -> dict[str, Any]:
        secret.append(base / "secret")
        path = private(secret[0], "old\n")
        return {"postgres": {"user": "shared", "secret_file": path}}

    with staged(databases=databases) as stage:
        by_password(stage)
        with pytest.raises(psycopg.OperationalError, match="authentication failed"):
            stage.connect()
        private(secret[0], "of-the-file\n")
        stage.tell({"config": stage.proxy.config()})

        def comes_in() -> bool:
            try:
                stage.connect().close()
            except psycopg.OperationalError:
                return False
            return True

        until_blocking(comes_in, "the new one is used")
        secret[0].chmod(0o644)
        stage.tell({"config": stage.proxy.config()})
        until_blocking(lambda: "can be read by others" in stage.proxy.log_tail(), "it is refused")
        stage.connect().close()


@pytest.mark.slow
def test_who_replicates_does_so_as_the_databases_own_user():
    databases = {"postgres": {"user": "shared"}}
    with staged(settings="wal_level = logical\n", databases=databases, times=SLOW_LOGINS) as stage:
        stage.server.sql("CREATE ROLE shared LOGIN REPLICATION", "CREATE ROLE ada LOGIN")
        with stage.connect(user="ada", replication="database") as replica:
            assert replica.execute("SELECT current_user").fetchone() == ("shared",)


@pytest.mark.slow
def test_servers_of_a_databases_own_user_are_there_before_any_client():
    database = {"user": "postgres", "min_pool_size": 3}
    with staged(databases={"postgres": database, "*": {}}) as stage:
        until_blocking(lambda: stage.sql(SERVERS.format("postgres")), "three are open", equals=4)


@pytest.mark.slow
def test_a_user_has_no_more_servers_than_it_may_in_all_databases():
    with (
        staged(users={"app": {"max_servers": 2}}, times=SLOW_LOGINS) as stage,
        ExitStack() as stack,
    ):
        stage.server.sql("CREATE ROLE app LOGIN")
        first, second = (stack.enter_context(stage.connect(user="app")) for _ in range(2))
        first.execute("BEGIN")
        second.execute("BEGIN")
        come: list[object] = []

        def ask() -> None:
            with stage.connect(user="app", dbname="template1") as client:
                come.append(client.execute("SELECT current_database()").fetchone())

        third = threading.Thread(target=ask)
        third.start()
        with stage.console() as console:
            until_blocking(lambda: sum(r["cl_waiting"] for r in console("SHOW POOLS")), "it waits", equals=1)
        assert stage.sql(SERVERS.format("app")) == 2
        second.execute("COMMIT")
        third.join(timeout=WAIT_S)
        assert come == [("template1",)]
        # An evicted server may not have ended yet.
        until_blocking(lambda: stage.sql(SERVERS.format("app")), "two are left", equals=2)


@pytest.mark.slow
def test_a_user_has_a_pool_of_its_own_size():
    with staged(users={"app": {"pool_size": 1}}, times=SLOW_LOGINS) as stage, ExitStack() as stack:
        stage.server.sql("CREATE ROLE app LOGIN")
        clients = [stack.enter_context(stage.connect(user="app")) for _ in range(2)]
        clients[0].execute("BEGIN")
        asks = threading.Thread(target=lambda: clients[1].execute("SELECT 1"))
        asks.start()
        with stage.console() as console:
            until_blocking(lambda: console.one("SHOW POOLS", user="app")["cl_waiting"], "it waits", equals=1)
            assert console.one("SHOW USERS", name="app")["pool_size"] == "1"
        clients[0].execute("COMMIT")
        asks.join(timeout=WAIT_S)
        assert stage.sql(SERVERS.format("app")) == 1


def test_where_it_says_md5_a_secret_of_scram_is_asked_for_by_scram():
    def auth(base: Path) -> dict[str, Any]:
        lines = f'"ada" "{scram_secret("of-ada")}"\n"bob" "of-bob"\n'
        path = private(base / "users.list", lines)
        return {"rules": [SCRAM | {"method": "md5"}], "users_file": path}

    with staged(auth=auth) as stage:
        stage.server.sql("CREATE ROLE ada LOGIN", "CREATE ROLE bob LOGIN")
        for user in ("ada", "bob"):
            with stage.connect(user=user, password=f"of-{user}") as client:
                assert client.execute("SELECT current_user").fetchone() == (user,)
            with pytest.raises(psycopg.OperationalError, match="authentication failed"):
                stage.connect(user=user, password="wrong")


@pytest.mark.slow
def test_the_console_lists_who_is_at_it():
    with staged() as stage, stage.console(application_name="me") as console:
        row = console.one("SHOW CLIENTS", application_name="me")
        assert (row["user"], row["database"], row["state"]) == ("anybody", "flightmode", "active")
        with stage.console(application_name="you") as other:
            assert other.one("SHOW CLIENTS", application_name="you")["id"] != row["id"]
        until_blocking(lambda: len(console("SHOW CLIENTS")), "the other has left", equals=1)


@pytest.mark.slow
def test_a_user_has_limits_of_time_of_its_own_and_the_log_tells_whom_they_end():
    own = {"app": {"idle_in_transaction_s": 0.3}}
    with ThreadPoolExecutor(1) as beside, staged(users=own, times={"query_s": NEVER_S}) as stage:
        stage.server.sql("CREATE ROLE app LOGIN")
        with stage.connect() as other, stage.connect(user="app") as client:
            other.execute("BEGIN")
            sleeping = beside.submit(client.execute, "SELECT pg_sleep(600)")
            # PostgreSQL ignores a cancel request for a statement that it has not read yet.
            until_blocking(lambda: stage.sql(ASLEEP), "it runs", equals=1)
            with (
                reloaded(stage.proxy, users={"app": {"query_s": 0.2}}),
                pytest.raises(errors.QueryCanceled),
            ):
                sleeping.result(WAIT_S)
            until_blocking(lambda: "longer than query_s" in stage.proxy.log_tail(), "it is told")
            client.execute("BEGIN")
            ended = "idle in a transaction for idle_in_transaction_s"
            until_blocking(lambda: ended in stage.proxy.log_tail(), "it is ended")
            with pytest.raises(errors.IdleInTransactionSessionTimeout):
                client.execute("SELECT 1")
            assert other.execute("SELECT 1").fetchone() == (1,)


@pytest.mark.slow
def test_a_user_waits_for_a_server_no_longer_than_its_own_limit():
    with staged(users={"app": {"pool_size": 1}}) as stage:
        stage.server.sql("CREATE ROLE app LOGIN")
        with stage.connect(user="app") as has, stage.connect(user="app") as waits:
            has.execute("BEGIN")
            hasty = {"app": {"query_wait_s": 0.3, "pool_size": 1}}
            with (
                reloaded(stage.proxy, users=hasty),
                pytest.raises(errors.CannotConnectNow, match="have been in use"),
            ):
                waits.execute("SELECT 1")
            assert has.execute("SELECT 1").fetchone() == (1,)
