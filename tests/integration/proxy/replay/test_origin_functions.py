"""Each role may call the functions of the origins. None can harm a subscriber or another role with them."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
import pytest
from postgres_servers import Server

from flightmode.postgres.replication_origins import FUNCTIONS
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import COMMITTED, INSERTED, ORDER, RETRY, UNKNOWN, Rig, cluster, say
from tests.wait import until_blocking

pytestmark = pytest.mark.integration

TAKE = "SELECT flightmode_take_origin()"
DROP_ORIGINS = "SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin"
ONLY_ONE = f"{DROP_ORIGINS} WHERE roname <> 'flightmode_proxy_0'"


@contextmanager
def pause_proxy(rig: Rig) -> Iterator[None]:
    process = rig.proxy.process
    assert process is not None
    process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


def can_take(server: Server, role: str) -> bool:
    with server.connect(user=role) as direct:
        if direct.execute(TAKE).fetchall() == [(None,)]:
            return False
        direct.execute("SELECT flightmode_leave_origin()")
        return True


@pytest.mark.slow
@pytest.mark.parametrize("major", ["15", "18"])
@pytest.mark.parametrize("is_claim_lost", [False, True])
def test_another_role_cannot_forge_the_token_of_a_lost_commit(major: str, is_claim_lost: bool) -> None:
    """Every role sees the token on the old primary. The client would be told COMMIT, without its row."""
    with cluster(major, "fra") as rig:
        old, new = rig.servers
        forged: list[object] = []

        def fail_over_and_forge() -> None:
            with old.connect(user="other") as direct:
                ((token, origin),) = direct.execute("SELECT timestamp, roident FROM pg_last_committed_xact()")
            rig.proxy.no_primary()
            # The proxy also logs in to a standby. It would race for the origin.
            with pause_proxy(rig):
                old.kill()
                new.start()
                rig.promote(new)
                new.sql(f"{DROP_ORIGINS} WHERE roident <> {origin}")
                with new.connect(user="other") as direct:
                    has_origin = direct.execute(TAKE).fetchall() == [(origin,)]
                    for _ in range(20 if has_origin else 0):
                        direct.execute("SELECT flightmode_set_token('0/1', %s), pg_current_xact_id()", (token,))
                        forged.append(token)
            rig.proxy.primary(new.name)

        if is_claim_lost:
            new.stop()
        with rig.wire() as wire:
            say(wire, ORDER, "DELETE FROM orders")
            if not is_claim_lost:
                rig.replicate(new)
                new.stop()
            say(wire, "BEGIN", ORDER)
            rig.link.lose(Loss(b"fm_token", "answered", fail_over_and_forge))
            answer = say(wire, "COMMIT")
            rig.assert_true(answer)
            assert (bool(forged), answer == UNKNOWN) == (is_claim_lost, is_claim_lost)


@pytest.mark.slow
def test_an_origin_goes_to_another_role_only_after_a_rest() -> None:
    age = (
        "SELECT pg_replication_origin_advance('flightmode_proxy_0',"
        " pg_replication_origin_progress('flightmode_proxy_0', false) - {} * 4294967296)"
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
def test_a_role_trusts_each_origin_that_no_other_role_owns() -> None:
    """A session from before an upgrade holds an origin without an owner. Origin 0 stands for none."""
    distrusted = "SELECT array_agg(n) FROM generate_series(0, 128) AS n WHERE NOT flightmode_trusts_origin(n)"
    with cluster("15") as rig:
        for role, expected in (("app", None), ("other", [1]), ("app", [2])):
            assert can_take(rig.server, role)
            with rig.server.connect(user=role) as direct:
                assert direct.execute(distrusted).fetchall() == [(expected,)]


@pytest.mark.slow
def test_a_reader_gets_an_origin_without_a_standby_and_takes_no_id() -> None:
    """It must not wait in the first second after a failover. An ID would cost others their replay."""
    next_id = "SELECT pg_snapshot_xmax(pg_current_snapshot())"
    with cluster("15") as rig:
        rig.server.sql("ALTER SYSTEM SET synchronous_standby_names = 'gone'", "SELECT pg_reload_conf()")
        until_blocking(lambda: rig.value("SHOW synchronous_standby_names"), "commits wait", equals="gone")
        before = rig.value(next_id)
        assert can_take(rig.server, "app")
        assert rig.value(next_id) == before


@pytest.mark.slow
def test_a_short_statement_timeout_fails_no_login_that_waits_for_the_origins(rig: Rig) -> None:
    rig.server.sql("ALTER ROLE app SET statement_timeout = '500ms'")
    with rig.server.connect() as direct, direct.transaction():
        direct.execute("LOCK pg_replication_origin IN SHARE UPDATE EXCLUSIVE MODE")
        with rig.wire() as wire:
            assert say(wire, ORDER) == INSERTED
        assert not can_take(rig.server, "other"), "two roles must not claim at once"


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
        "DROP FUNCTION flightmode_mark_table_lock, flightmode_find_table_lock, flightmode_trusts_origin",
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
