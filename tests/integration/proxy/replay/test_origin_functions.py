"""Each role may call the functions of the origins. None can harm a subscriber or another role with them."""

import psycopg
import pytest
from postgres_servers import Server

from flightmode.postgres.replication_origins import FUNCTIONS
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import COMMITTED, ORDER, RETRY, Rig, cluster, first, say
from tests.wait import until_blocking

pytestmark = pytest.mark.integration

TAKE = "SELECT flightmode_take_origin()"
ONLY_ONE = "SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin WHERE roname <> 'flightmode_0'"


def can_take(server: Server, role: str) -> bool:
    with server.connect(user=role) as direct:
        if direct.execute(TAKE).fetchall() == [(None,)]:
            return False
        direct.execute("SELECT flightmode_leave_origin()")
        return True


@pytest.mark.slow
@pytest.mark.parametrize("major", ["15", "18"])
def test_another_role_cannot_forge_the_token_of_a_lost_commit(major: str) -> None:
    """Every role sees the token on the old primary. The client would be told COMMIT, without its row."""
    with cluster(major, "fra") as rig, rig.wire() as wire:
        old, new = rig.servers

        def fail_over_and_forge() -> None:
            with old.connect(user="other") as direct:
                ((token, origin),) = direct.execute("SELECT timestamp, roident FROM pg_last_committed_xact()")
            rig.proxy.no_primary()
            old.kill()
            new.start()
            rig.promote(new)
            new.sql(f"SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin WHERE roident <> {origin}")
            with new.connect(user="other") as direct:
                has_origin = direct.execute(TAKE).fetchall() == [(origin,)]
                for _ in range(5 if has_origin else 0):
                    direct.execute("SELECT flightmode_set_token('0/1', %s), pg_current_xact_id()", (token,))
            rig.proxy.primary(new.name)

        say(wire, ORDER, "DELETE FROM orders")
        rig.replicate(new)
        new.stop()
        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", "answered", fail_over_and_forge))
        rig.assert_true(say(wire, "COMMIT"))


@pytest.mark.slow
def test_an_origin_goes_to_another_role_only_after_a_rest() -> None:
    age = (
        "SELECT pg_replication_origin_advance('flightmode_0',"
        " pg_replication_origin_progress('flightmode_0', false) - {} * 4294967296)"
    )
    with cluster("15") as rig:
        server = rig.server
        server.sql(ONLY_ONE)
        assert [can_take(server, role) for role in ("app", "other")] == [True, False]
        server.sql(age.format(70))
        assert [can_take(server, role) for role in ("app", "other")] == [True, False], "its owner ends the rest"
        server.sql(age.format(60))
        assert not can_take(server, "other")
        server.sql(age.format(10))
        assert [can_take(server, role) for role in ("other", "app")] == [True, False]


@pytest.mark.slow
def test_only_the_first_use_of_an_origin_waits_for_the_standby() -> None:
    """A new primary must know the owner. Without a standby, a reader gets no origin and does not wait."""
    with cluster("15", "fra") as rig:
        server, standby = rig.servers
        server.sql("ALTER SYSTEM SET synchronous_standby_names = '*'", "SELECT pg_reload_conf()")
        in_sync = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'"
        until_blocking(lambda: first(server, in_sync), "commits wait", equals=1)
        waits = "SELECT pg_current_xact_id_if_assigned() IS NOT NULL, current_setting('synchronous_commit')"
        for expected in ((True, "on"), (False, "off")):
            with server.connect(user="app") as direct:
                direct.execute("SET synchronous_commit = off")
                with direct.transaction():
                    direct.execute(TAKE)
                    assert direct.execute(waits).fetchall() == [expected]
                direct.execute("SELECT flightmode_leave_origin()")
        standby.stop()
        until_blocking(lambda: first(server, in_sync), "the standby is gone", equals=0)
        assert [can_take(server, role) for role in ("app", "other")] == [True, False]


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
