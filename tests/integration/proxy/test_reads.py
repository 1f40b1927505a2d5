"""Checks the proxy's list of read-only functions against the catalog of a real server."""

from pathlib import Path

import pytest

from bench.harness.postgres_servers import Server
from tests.integration.server_dirs import room

pytestmark = pytest.mark.integration

LIST = Path(__file__).parents[3] / "rust/pooler/src/statement/functions.txt"
ONLY_TELL = {
    "clock_timestamp",
    "gen_random_uuid",
    "pg_current_wal_lsn",
    "pg_database_size",
    "pg_indexes_size",
    "pg_is_in_recovery",
    "pg_last_wal_receive_lsn",
    "pg_last_wal_replay_lsn",
    "pg_last_xact_replay_timestamp",
    "pg_relation_size",
    "pg_table_size",
    "pg_total_relation_size",
    "random",
}
"""These functions are volatile because their result varies, but they change nothing."""


def test_each_function_that_is_called_harmless_is_one_of_postgres_and_changes_nothing():
    names = LIST.read_text().splitlines()
    assert names == sorted(set(names)), "they are searched in this order"
    with room("fm-reads-") as base:
        server = Server(base, "ams")
        try:
            server.create()
            server.start()
            with server.connect() as client:
                found = client.execute(
                    "SELECT proname::text, bool_or(provolatile = 'v') FROM pg_proc"
                    " WHERE pronamespace = 'pg_catalog'::regnamespace AND proname = ANY (%s)"
                    " GROUP BY proname",
                    (names,),
                ).fetchall()
        finally:
            server.kill()
    assert {name for name, _ in found} == set(names)
    assert {name for name, is_volatile in found if is_volatile} == ONLY_TELL
