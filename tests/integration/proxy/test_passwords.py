"""A password changes while clients are connected. New server logins must use the new one."""

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, cast

import psycopg
import pytest

from bench.harness.postgres_servers import HOST
from tests.integration.proxy.frames import startup
from tests.integration.proxy.limits_setup import asked, asking_stage
from tests.integration.proxy.own_user_setup import ASLEEP, SCRAM, private, scram_secret
from tests.integration.proxy.stage import Console, Stage, staged
from tests.wait import NEVER_S, WAIT_S, until_blocking

pytestmark = pytest.mark.integration

REFUSED = 'authentication failed for user "ada"'
LOOKUP_WITHIN_S = 2
"""After this time the proxy uses a known user's cached secret (`auth_query.rs`)."""


@contextmanager
def listing(secret: str) -> Iterator[tuple[Stage, Console]]:
    """Start a server and a proxy that both have `secret` as the password of ada."""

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
    """Change the password at the server. With `in_list`, change the proxy's user list too."""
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


@pytest.mark.slow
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


@pytest.mark.slow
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
        # The proxy tries ten logins a second, and would send the client away after one second.
        until_blocking(lambda: refusals(stage) >= 25, "it was refused for long")
        busy.execute("COMMIT")
        asks.join(timeout=WAIT_S)
        assert told == [(7,)]


def test_a_crowd_of_made_up_names_lets_nobody_in_by_an_old_password():
    """The lookup of a known user must not queue behind the lookups of unknown names."""

    def slowly(base: Path) -> dict[str, object]:
        told = asked(base)
        cast("dict[str, object]", told["query"])["sql"] = (
            "SELECT (SELECT rolpassword FROM pg_authid WHERE rolname = $1)"
            " FROM pg_sleep(CASE WHEN $1 = 'bob' THEN 0 ELSE 1 END)"
        )
        return told

    with asking_stage(auth=slowly, limits={"preauth_s": NEVER_S}) as stage, ExitStack() as stack:
        stage.connect(user="bob", password="first").close()
        here: dict[str, Any] = {"host": str(stage.base), "port": stage.server.port}
        direct = stack.enter_context(psycopg.connect(**here, user="postgres", autocommit=True))
        direct.execute("ALTER ROLE bob PASSWORD 'second'")
        with pytest.raises(psycopg.OperationalError):
            # After a failed login, the cached secret expires when it is one second old.
            stage.connect(user="bob", password="wrong")
        time.sleep(1.1)
        # Each lookup takes a second, so the crowd outlasts the wait for bob's refusal.
        for number in range(2 * WAIT_S):
            address = (HOST, stage.proxy.port)
            raw = stack.enter_context(socket.create_connection(address, timeout=WAIT_S))
            raw.sendall(startup(user=f"nobody{number}"))
        until_blocking(lambda: direct.execute(ASLEEP).fetchone(), "a lookup runs", equals=(1,))

        def is_refused() -> bool:
            began_s = time.monotonic()
            try:
                stage.connect(user="bob", password="first").close()
            except psycopg.OperationalError:
                return True
            assert time.monotonic() - began_s >= LOOKUP_WITHIN_S, "it did not wait for the lookup"
            return False

        until_blocking(is_refused, "the old password is refused")
        stage.connect(user="bob", password="second").close()
