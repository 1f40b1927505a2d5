"""A password is changed while clients are in: it reaches the servers that are opened for them."""

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, cast

import psycopg
import pytest
from postgres_servers import HOST

from tests.integration.proxy.frames import startup
from tests.integration.proxy.stage import Console, Stage, staged
from tests.integration.proxy.test_limits import asked, asking_stage
from tests.integration.proxy.test_own_user import SCRAM, private, scram_secret
from tests.wait import WAIT_S, until_blocking

pytestmark = pytest.mark.integration

REFUSED = 'authentication failed for user "ada"'


@contextmanager
def listing(secret: str) -> Iterator[tuple[Stage, Console]]:
    """A server and a proxy, both of which let ada in by `secret` only."""

    def auth(base: Path) -> dict[str, Any]:
        return {"rules": [SCRAM], "users_file": write(base, secret)}

    with staged(auth=auth, databases={"*": {"pool_size": 2}}) as stage, stage.console() as console:
        stage.server.sql(f"CREATE ROLE ada LOGIN PASSWORD '{secret}'")
        hba = stage.server.data / "pg_hba.conf"
        ours = "host all ada 127.0.0.1/32 scram-sha-256\n"
        hba.write_text(ours + hba.read_text())
        stage.server.sql("SELECT pg_reload_conf()")
        yield stage, console


def write(base: Path, secret: str) -> str:
    return private(base / "users.list", f'"ada" "{secret}"\n')


def change(stage: Stage, secret: str, *, in_list: bool = True) -> None:
    """At the server, and in the list of the proxy."""
    stage.server.sql(f"ALTER ROLE ada PASSWORD '{secret}'")
    if in_list:
        write(stage.base, secret)
        stage.tell({"config": stage.proxy.config()})
        until_blocking(lambda: "reloaded, for" in stage.proxy.log_tail(), "it is read")


def refusals(stage: Stage) -> int:
    return stage.server.log.read_text().count(REFUSED)


def test_a_password_that_was_changed_in_the_list_serves_who_is_in_already():
    with listing("old") as (stage, console), stage.connect(user="ada", password="old") as client:
        client.execute("SELECT 1")
        change(stage, "new")
        console("RECONNECT")
        assert client.execute("SELECT 1").fetchone() == (1,)
        assert refusals(stage) == 0
        with stage.connect(user="ada", password="new") as other:
            assert other.execute("SELECT 1").fetchone() == (1,)


def test_whose_password_only_its_client_knows_is_sent_to_log_in_anew_when_it_was_changed():
    with (
        listing(scram_secret("old")) as (stage, console),
        stage.connect(user="ada", password="old") as client,
    ):
        client.execute("SELECT 1")
        change(stage, scram_secret("new"))
        console("RECONNECT")
        with pytest.raises(psycopg.errors.AdminShutdown, match="log in again"):
            client.execute("SELECT 1")
        with stage.connect(user="ada", password="new") as again:
            assert again.execute("SELECT 1").fetchone() == (1,)


def test_nobody_is_sent_away_for_an_old_password_while_a_server_is_left():
    with (
        listing(scram_secret("old")) as (stage, _),
        stage.connect(user="ada", password="old") as busy,
        stage.connect(user="ada", password="old") as waits,
    ):
        busy.execute("BEGIN")
        change(stage, scram_secret("new"), in_list=False)
        told: list[Any] = []
        asks = threading.Thread(target=lambda: told.extend(waits.execute("SELECT 7").fetchall()))
        asks.start()
        # There are ten in a second.
        until_blocking(lambda: refusals(stage) >= 25, "it was refused for long")
        busy.execute("COMMIT")
        asks.join(timeout=WAIT_S)
        assert told == [(7,)]


def test_a_crowd_of_made_up_names_lets_nobody_in_by_an_old_password():
    """While it waited for its turn, the last answer was believed, however old."""

    def slowly(base: Path) -> dict[str, object]:
        told = asked(base)
        query = cast("dict[str, object]", told["query"])
        query["sql"] = f"{query['sql']} AND pg_sleep(0.05) IS NOT NULL"
        return told

    with asking_stage(auth=slowly) as stage, ExitStack() as crowd:
        stage.connect(user="bob", password="first").close()
        here: dict[str, Any] = {"host": str(stage.base), "port": stage.server.port}
        with psycopg.connect(**here, user="postgres", autocommit=True) as direct:
            direct.execute("ALTER ROLE bob PASSWORD 'second'")
        with pytest.raises(psycopg.OperationalError):
            # From now on the answer is doubted, and asked for again soon.
            stage.connect(user="bob", password="wrong")
        time.sleep(1.1)
        for number in range(60):
            address = (HOST, stage.proxy.port)
            raw = crowd.enter_context(socket.create_connection(address, timeout=WAIT_S))
            raw.sendall(startup(user=f"nobody{number}"))
        with pytest.raises(psycopg.OperationalError):
            stage.connect(user="bob", password="first")
        stage.connect(user="bob", password="second").close()
