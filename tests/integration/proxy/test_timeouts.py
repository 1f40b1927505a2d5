"""The proxy ends clients that idle for too long, and cancels statements that run for too long."""

import time
from collections.abc import Iterator

import pytest
from psycopg import errors

from tests.integration.postgres_server import FLAVOURS, need
from tests.integration.proxy.frames import client, fields, query, words
from tests.integration.proxy.stage import Stage, reloaded, staged
from tests.wait import until_blocking

pytestmark = pytest.mark.integration

TIMES = {"client_idle_s": 1.0, "idle_in_transaction_s": 0.3, "query_s": 1.0}


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    with staged() as made:
        yield made


def ended_with(stage: Stage, *statements: str) -> str:
    """Run the statements and stay idle. Return the code of the error that disconnects us."""
    with client(stage.proxy.port) as wire:
        for statement in statements:
            wire.ask(query(statement))
        with reloaded(stage.proxy, times=TIMES):
            tag, body = wire.next()
        assert tag == "E"
        assert wire.is_closed()
    return fields(body)["C"]


@pytest.mark.slow
def test_an_idle_client_is_ended_with_a_code_of_its_own(stage: Stage):
    assert ended_with(stage, "SELECT 1") == "57P05"


def test_a_client_idle_in_its_transaction_is_ended_and_its_server_too(stage: Stage):
    assert ended_with(stage, "BEGIN", "SELECT 1") == "25P03"
    count = "SELECT count(*) FROM pg_stat_activity WHERE state = 'idle in transaction'"
    until_blocking(lambda: stage.sql(count), "nothing is left open", equals=0)


@pytest.mark.timing
def test_a_statement_that_takes_too_long_is_cancelled_and_the_client_stays():
    with staged(times=TIMES) as hasty, hasty.connect() as connection:
        began = time.monotonic()
        with pytest.raises(errors.QueryCanceled):
            connection.execute("SELECT pg_sleep(600)")
        assert time.monotonic() - began < 5
        assert connection.execute("SELECT 1").fetchone() == (1,)
        connection.execute("SELECT pg_sleep(0.2)")


@pytest.mark.slow
def test_limits_of_time_come_with_a_reload(stage: Stage):
    asleep = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
    with client(stage.proxy.port) as wire, stage.console() as console:
        wire.send(query("SELECT pg_sleep(600)"))
        # PostgreSQL ignores a cancel request for a statement that it has not read yet.
        until_blocking(lambda: stage.sql(asleep), "it runs", equals=1)
        with reloaded(stage.proxy, times={"query_s": 0.2}):
            assert words(wire.until_ready())[-2:] == ["57014", "I"]
            assert console.one("SHOW CONFIG", key="times.query_s")["value"] == "0.2"


@pytest.mark.slow
@pytest.mark.parametrize("flavour", ["17", "18", "19"])
def test_pitfall_05_an_expired_transaction_timeout_has_postgres_own_code(flavour: str):
    need(flavour)
    with staged(bin_dir=FLAVOURS[flavour].bin_dir) as new, new.console() as console:
        begins = query("BEGIN; SET LOCAL transaction_timeout = '500ms'")
        with client(new.proxy.port) as idle:
            idle.ask(begins)
            until_blocking(
                lambda: [row["state"] for row in console("SHOW SERVERS")],
                "the proxy has lost that server",
                holds=lambda states: "active" not in states,
            )
            assert idle.ask(query("SELECT 1")) == ["25P04", "E"]
            assert idle.ask(query("ROLLBACK")) == ["ROLLBACK", "I"]
            assert idle.ask(query("SELECT 1")) == ["T", "1", "SELECT 1", "I"]
        for sql in ("SELECT pg_sleep(600)", "CREATE TEMP TABLE pins ()"):
            with client(new.proxy.port) as wire:
                wire.send(query(f"BEGIN; SET LOCAL transaction_timeout = '500ms'; {sql}"))
                while (told := wire.next())[0] != "E":
                    continue
                assert fields(told[1])["C"] == "25P04"
                assert wire.is_closed()
