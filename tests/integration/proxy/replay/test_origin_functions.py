"""Each role may call the functions of the origins. None can harm a subscriber with them."""

import psycopg
import pytest

from flightmode.postgres.replication_origins import FUNCTIONS
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import COMMITTED, ORDER, RETRY, Rig, say

pytestmark = pytest.mark.integration


def test_a_role_cannot_take_the_origin_of_a_subscription(rig: Rig) -> None:
    """The subscription would skip rows. Here its origin is the only one that exists."""
    with rig.server.connect() as direct, direct.transaction(force_rollback=True):
        direct.execute("DELETE FROM pg_replication_origin")
        direct.execute("INSERT INTO pg_replication_origin VALUES (1000, 'pg_16400')")
        direct.execute("SET LOCAL ROLE app")
        assert direct.execute("SELECT flightmode_take_origin()").fetchall() == [(None,)]


def test_a_role_cannot_touch_an_origin_that_has_a_position(rig: Rig) -> None:
    with rig.server.connect() as direct:
        direct.execute("SELECT pg_replication_origin_create('applier')")
        direct.execute("SELECT pg_replication_origin_advance('applier', '1/0')")
        direct.execute("SELECT pg_replication_origin_session_setup('applier'); SET ROLE app")
        for call in ("flightmode_set_token('FF/0', now())", "flightmode_leave_origin()"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege, match="of a subscriber"):
                direct.execute(f"SELECT {call}".encode())


@pytest.mark.slow
def test_the_functions_of_an_older_release_still_find_an_outcome(rig: Rig) -> None:
    """They set no marks, so no block is replayed."""
    rig.server.sql(
        "DROP FUNCTION flightmode_mark_table_lock, flightmode_find_table_lock",
        "CREATE OR REPLACE FUNCTION pg_catalog.flightmode_set_token(pg_lsn, timestamptz)"
        " RETURNS void LANGUAGE internal STRICT AS 'pg_replication_origin_xact_setup'",
    )
    try:
        with rig.wire() as wire:
            say(wire, "BEGIN", "LOCK orders", ORDER)
            rig.link.lose(Loss(b"COMMIT", "answered"))
            assert (say(wire, "COMMIT"), rig.orders()) == (COMMITTED, 1)
            say(wire, "BEGIN", ORDER)
            rig.link.cut()
            assert say(wire, "SELECT 1") == RETRY
    finally:
        rig.server.sql(FUNCTIONS)
