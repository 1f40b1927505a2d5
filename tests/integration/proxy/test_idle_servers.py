"""The proxy closes idle servers, so that they block no statement and no login."""

from contextlib import ExitStack

import psycopg
import pytest

from bench.harness.postgres_servers import Server
from tests.integration.proxy.stage import Stage, reloaded, staged
from tests.wait import WAIT_S, until_blocking

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def sessions(server: Server, database: str) -> int:
    found = f"SELECT count(*) FROM pg_stat_activity WHERE datname = '{database}'"
    with server.connect(dbname="template1") as direct:
        row = direct.execute(found.encode()).fetchone()
    assert row is not None
    return int(str(row[0]))


def test_servers_that_are_idle_end_on_the_primary_and_on_the_standby():
    settings = "max_wal_senders = 5\n"
    with staged(settings=settings) as stage, ExitStack() as stack:
        standby = Server(stage.base, "fra", settings=settings)
        standby.copy(stage.server)
        stack.callback(standby.kill)
        standby.start()
        stage.proxy.front.nodes["fra"] = standby.port
        stage.tell({"config": stage.proxy.config()})
        stage.proxy.news("ams")
        with stage.connect() as client:
            client.execute("SELECT 1")
            both = (stage.server, standby)
            until_blocking(lambda: all(sessions(s, "postgres") for s in both), "each has one")
            stack.enter_context(reloaded(stage.proxy, times={"server_idle_s": 1.0}))
            until_blocking(lambda: not any(sessions(s, "postgres") for s in both), "none is left")
            assert client.execute("SELECT 1").fetchone() == (1,)


def test_a_statement_that_wants_a_database_for_itself_gets_it():
    with staged() as stage, stage.connect() as client:
        for number, ends in enumerate(
            (
                "DROP DATABASE shop",
                "ALTER DATABASE shop RENAME TO shop_1",
                "CREATE DATABASE shop_2 TEMPLATE shop",
            )
        ):
            client.execute("CREATE DATABASE shop")
            with stage.connect(dbname="shop") as visitor:
                visitor.execute("SELECT 1")
            assert sessions(stage.server, "shop") > 0, "it is kept for the next client"
            client.execute(ends.encode())
            if number == 2:
                client.execute("DROP DATABASE shop")


def test_tenants_are_served_who_are_more_than_the_server_takes():
    """Each tenant has its own database, and the proxy keeps an idle server for each."""
    tenants = 20
    with staged(settings="max_connections = 16\n") as stage:
        stage.server.sql("CREATE ROLE tenant LOGIN", *(f"CREATE DATABASE t{each}" for each in range(tenants)))
        for _ in range(2):
            for each in range(tenants):
                visit(stage, f"t{each}")
                # The server's administrator can still log in.
                with stage.server.connect() as direct:
                    direct.execute("SELECT 1")


def visit(stage: Stage, database: str) -> None:
    with stage.connect(dbname=database, user="tenant", connect_timeout=WAIT_S) as client:
        client.execute("SET statement_timeout = '5s'")
        assert client.execute("SELECT current_database()").fetchone() == (database,)


def test_a_role_at_its_limit_gets_the_place_of_its_own_idle_server():
    with staged() as stage:
        stage.server.sql("CREATE ROLE two LOGIN CONNECTION LIMIT 2")
        for each in range(4):
            stage.server.sql(f"CREATE DATABASE d{each}")
            with stage.connect(dbname=f"d{each}", user="two", connect_timeout=WAIT_S) as client:
                assert client.execute("SELECT 1").fetchone() == (1,)
        with stage.console() as console:
            kept = {row["database"] for row in console("SHOW SERVERS")}
        assert "d0" not in kept, "the longest idle has not come back"
        until_blocking(lambda: sessions(stage.server, "d0"), "its backend has exited", equals=0)
        with pytest.raises(psycopg.OperationalError, match="does not exist"):
            stage.connect(dbname="none", user="two")
