"""What happens to waiting and busy clients when the proxy is stopped."""

import json
import socket
import threading
from contextlib import closing
from typing import Any

import psycopg
import pytest

from bench.harness.postgres_servers import HOST
from flightmode import _native
from tests.integration.live_cluster import needs_servers
from tests.integration.proxy.takeover_setup import Hall, count, hall
from tests.wait import NEVER_S, WAIT_S, until_blocking

pytestmark = [pytest.mark.integration, needs_servers, pytest.mark.slow]

ASLEEP = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"


def is_shut(here: Hall) -> bool:
    """Whether the port refuses connections."""
    try:
        with closing(socket.create_connection((HOST, here.port), WAIT_S)):
            return False
    except ConnectionResetError:
        # Linux resets the connections that wait in the queue of a socket while it is closed.
        return False
    except ConnectionRefusedError:
        return True


def waiting(proxy: _native.Proxy) -> int:
    return sum(int(pool["clients_waiting"]) for pool in json.loads(proxy.stats())["pools"])


def in_thread(client: psycopg.Connection[Any], sql: str) -> tuple[threading.Thread, list[object]]:
    """Run a query in a thread. The returned list gets its first row or its error."""
    told: list[object] = []

    def ask() -> None:
        try:
            told.append(client.execute(sql.encode()).fetchone())
        except psycopg.Error as wrong:
            told.append(wrong)

    thread = threading.Thread(target=ask)
    thread.start()
    return thread, told


def test_who_waits_for_a_primary_gets_one_that_comes_before_the_end():
    """An operator restarts the proxy because the application hangs during a failover."""
    with hall() as here:
        proxy, client = here.proxy(), here.connect()
        proxy.topology(json.dumps({"term": 1, "revision": 2, "primary": None}))
        asking, told = in_thread(client, "SELECT 1")
        until_blocking(lambda: waiting(proxy), "it waits", equals=1)
        stopping = threading.Thread(target=proxy.stop, args=(NEVER_S,))
        stopping.start()
        until_blocking(lambda: is_shut(here), "nobody is let in")
        proxy.topology(json.dumps({"term": 2, "revision": 3, "primary": "ams"}))
        asking.join(WAIT_S)
        assert told == [(1,)]
        stopping.join(WAIT_S)
        assert not stopping.is_alive()


def test_who_is_in_the_middle_at_the_end_hears_why_and_its_server_stops():
    with hall() as here:
        proxy, client = here.proxy(), here.connect()
        asking, told = in_thread(client, "SELECT pg_sleep(600)")
        until_blocking(lambda: count(here, ASLEEP), "it sleeps", equals=1)
        proxy.stop(0.3)
        asking.join(WAIT_S)
        assert [type(each) for each in told] == [psycopg.errors.AdminShutdown]
        until_blocking(lambda: count(here, ASLEEP), "nothing goes on at the server", equals=0)
