"""A server returns to the pool only when it owes no answer."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.proxy.replay.rig import Rig

pytestmark = pytest.mark.slow


def test_executemany_in_autocommit_disturbs_nobody(rig: Rig) -> None:
    """psycopg ends such a pipeline with a Flush behind its Sync."""
    rig.start(pool_size=2, replay="strict")

    def insert(client: int) -> None:
        with rig.connect() as connection, connection.cursor() as cursor:
            for _ in range(50):
                cursor.executemany("INSERT INTO orders (run) VALUES (%s)", [[1], [2]])
                assert cursor.execute("SELECT %s::int", [client]).fetchall() == [(client,)]

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(insert, range(4)))
    assert rig.orders() == 400
