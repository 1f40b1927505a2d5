"""The console has the columns and rows that monitoring tools for PgBouncer read."""

from collections.abc import Iterator

import psycopg
import pytest

from bench.harness.postgres_servers import HOST
from bench.pooling.proxy_peers import PGBOUNCER, Front, PgBouncer
from tests.integration.proxy.stage import Console, Stage, staged

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.skipif(not PGBOUNCER.exists(), reason="PgBouncer is not installed"),
]

READ = ("stats", "stats_totals", "stats_averages", "pools", "databases", "lists", "config")
"""The SHOW commands that the Prometheus exporters and Datadog's check run."""


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    with staged() as made:
        with made.connect() as client:
            client.execute("SELECT 1")
        yield made


@pytest.fixture(scope="module")
def theirs(stage: Stage) -> Iterator[Console]:
    secrets = {"postgres": "", "admin": ""}
    peer = PgBouncer(Front(stage.base, {"ams": stage.server.port}, "ams", secrets=secrets))
    peer.start()
    address = {"host": HOST, "port": peer.port, "sslmode": "disable"}
    try:
        with psycopg.connect(**address, user="postgres", dbname="postgres") as client:
            client.execute("SELECT 1")
        with psycopg.connect(
            **address, user="admin", dbname="pgbouncer", autocommit=True, prepare_threshold=None
        ) as connection:
            yield Console(connection)
    finally:
        peer.stop()


@pytest.mark.parametrize("what", READ)
def test_every_column_of_pgbouncer_is_there(stage: Stage, theirs: Console, what: str):
    with stage.console() as console:
        ours = console(f"SHOW {what}")[0]
    assert theirs(f"SHOW {what}")[0].keys() - ours.keys() == set()


def test_rows_that_are_read_by_their_names_are_there(stage: Stage, theirs: Console):
    with stage.console() as console:
        lists = {row["list"]: row["items"] for row in console("SHOW LISTS")}
        config = {row["key"]: row["value"] for row in console("SHOW CONFIG")}
    assert {row["list"] for row in theirs("SHOW LISTS")} - lists.keys() == set()
    assert {type(items) for items in lists.values()} == {int}
    assert config["max_client_conn"].isdecimal()
    assert config["max_user_connections"].isdecimal()
