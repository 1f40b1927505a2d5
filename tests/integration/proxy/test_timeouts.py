"""The proxy ends clients that idle for too long, and cancels statements that run for too long."""

import socket
import struct
import time
from collections.abc import Iterator

import pytest
from postgres_servers import HOST
from psycopg import errors

from tests.integration.proxy.frames import startup
from tests.integration.proxy.stage import Stage, staged
from tests.wait import WAIT_S, until_blocking

pytestmark = pytest.mark.integration

TIMES = {"client_idle_s": 1.0, "idle_in_transaction_s": 0.3, "query_s": 1.0}


@pytest.fixture(scope="module")
def hasty() -> Iterator[Stage]:
    """Where nobody may take long."""
    with staged(times=TIMES) as stage:
        yield stage


def ended_with(stage: Stage, *statements: str) -> str:
    """What a client that then says nothing is told, read from its socket as it is."""
    with socket.create_connection((HOST, stage.proxy.port), timeout=WAIT_S) as raw:
        raw.sendall(startup())
        for statement in statements:
            raw.sendall(b"Q" + struct.pack("!i", len(statement) + 5) + statement.encode() + b"\0")
        told = b""
        while data := raw.recv(4096):
            told += data
    code = told.rindex(b"C", 0, told.rindex(b"M"))
    return told[code + 1 : code + 6].decode()


def test_an_idle_client_is_ended_with_a_code_of_its_own(hasty: Stage):
    assert ended_with(hasty, "SELECT 1") == "57P05"


def test_a_client_idle_in_its_transaction_is_ended_and_its_server_too(hasty: Stage):
    assert ended_with(hasty, "BEGIN", "SELECT 1") == "25P03"
    count = "SELECT count(*) FROM pg_stat_activity WHERE state = 'idle in transaction'"
    until_blocking(lambda: hasty.sql(count), "nothing is left open", equals=0)


@pytest.mark.timing
def test_a_statement_that_takes_too_long_is_cancelled_and_the_client_stays(hasty: Stage):
    with hasty.connect() as client:
        began = time.monotonic()
        with pytest.raises(errors.QueryCanceled):
            client.execute("SELECT pg_sleep(600)")
        assert time.monotonic() - began < 5
        assert client.execute("SELECT 1").fetchone() == (1,)
        client.execute("SELECT pg_sleep(0.2)")


def test_limits_of_time_come_with_a_reload():
    with staged() as stage, stage.connect() as client:
        client.execute("SELECT 1")
        stage.tell({"config": stage.proxy.config() | {"times": {"query_s": 0.2}}})
        with stage.console() as console:
            until_blocking(
                lambda: console.one("SHOW CONFIG", key="times.query_s")["value"],
                "it is told",
                equals="0.2",
            )
        with pytest.raises(errors.QueryCanceled):
            client.execute("SELECT pg_sleep(600)")
