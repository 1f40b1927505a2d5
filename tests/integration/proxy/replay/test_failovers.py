"""A standby takes the primary's place. Transactions go on, and no outcome is wrong."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.integration.proxy.replay.link import Loss, all_but_ready
from tests.integration.proxy.replay.rig import COMMITTED, INSERTED, ON_15_AND_18, ORDER, TEA, Rig, cluster, first, say
from tests.wait import until_blocking

pytestmark = [pytest.mark.integration, ON_15_AND_18]
slow = pytest.mark.slow

RETURNING = "INSERT INTO orders (item) VALUES ('tea') RETURNING key"


@pytest.fixture
def pair(major: str) -> Iterator[Rig]:
    with cluster(major, "fra") as made:
        yield made


def test_a_lost_commit_whose_id_is_reused_is_not_found(pair: Rig) -> None:
    old, new = pair.servers

    def fail_over_without_the_commit() -> None:
        lost = first(old, "SELECT xmin::text FROM orders")
        pair.proxy.no_primary()
        old.kill()
        new.start()
        pair.promote(new)
        new.sql(*["SELECT pg_current_xact_id()"] * 5)
        assert first(new, f"SELECT pg_xact_status('{lost}')") == "committed"
        assert pair.orders() == 0
        pair.proxy.primary(new.name)

    new.stop()
    with pair.wire() as wire:
        seen = say(wire, "BEGIN", f"{ORDER} RETURNING key")[1]
        pair.link.lose(Loss(b"COMMIT", "answered", fail_over_without_the_commit))
        assert say(wire, "COMMIT") == COMMITTED
        assert pair.rows("SELECT key::text FROM orders") == [(seen,)]
        assert say(wire, ORDER) == INSERTED


@slow
@pytest.mark.parametrize("how", [{}, {"prepare": True, "binary": True}], ids=["query", "prepared"])
def test_an_open_transaction_goes_on_with_its_keys(pair: Rig, how: dict[str, Any]) -> None:
    with pair.connect() as client:
        with client.transaction():
            seen = client.execute(RETURNING, **how).fetchall()
            pair.fail_over(pair.servers[1])
            seen += client.execute(RETURNING, **how).fetchall()
        assert pair.rows("SELECT key FROM orders ORDER BY id") == seen


@slow
@pytest.mark.parametrize("when", ["unsent", "answered"])
def test_a_commit_in_flight_happens_once(pair: Rig, when: str) -> None:
    with pair.connect() as client:
        client.execute("BEGIN")
        seen = client.execute(RETURNING).fetchall()
        pair.link.lose(Loss(b"COMMIT", when, lambda: pair.fail_over(pair.servers[1])))
        assert client.execute("COMMIT").statusmessage == "COMMIT"
        assert pair.rows("SELECT key FROM orders") == seen


@slow
@pytest.mark.parametrize("when", ["unsent", "answered"])
def test_a_lone_write_in_flight_happens_once(pair: Rig, when: str) -> None:
    with pair.connect() as client:
        loss = Loss(TEA, when, lambda: pair.fail_over(pair.servers[1]), all_but_ready)
        pair.link.lose(loss)
        seen = client.execute(RETURNING).fetchall()
        assert pair.rows("SELECT key FROM orders") == seen


@slow
@pytest.mark.parametrize("when", ["unsent", "answered"])
def test_two_failovers_in_a_row(major: str, when: str) -> None:
    """The second primary is lost during the commit of the replay."""
    with cluster(major, "fra", "lon") as rig, rig.connect() as client:
        _, second, third = rig.servers
        follow = f"ALTER SYSTEM SET primary_conninfo = 'host=127.0.0.1 port={second.port}'"
        third.sql(follow, "SELECT pg_reload_conf()")
        client.execute("BEGIN")
        seen = client.execute(RETURNING).fetchall()
        rig.links["ams"].lose(Loss(b"COMMIT", "unsent", lambda: rig.fail_over(second)))
        rig.links["fra"].lose(Loss(b"COMMIT", when, lambda: rig.fail_over(third)))
        assert client.execute("COMMIT").statusmessage == "COMMIT"
        assert rig.server is third
        assert rig.rows("SELECT key FROM orders") == seen


@slow
def test_the_old_primary_returns_with_a_commit_that_the_new_one_lacks(pair: Rig) -> None:
    old, new = pair.servers

    def fail_over_and_return() -> None:
        pair.proxy.no_primary()
        old.kill()
        new.start()
        pair.promote(new)
        old.start()
        assert first(old, "SELECT count(*) FROM orders") == 1
        pair.proxy.primary(new.name)

    new.stop()
    with pair.wire() as wire:
        say(wire, "BEGIN", ORDER)
        pair.link.lose(Loss(b"COMMIT", "answered", fail_over_and_return))
        assert (say(wire, "COMMIT"), pair.orders()) == (COMMITTED, 1)
        assert (say(wire, ORDER), pair.orders()) == (INSERTED, 2)
        assert first(old, "SELECT count(*) FROM orders") == 1


@slow
def test_a_standby_that_is_named_primary_is_not_asked_before_its_promotion(pair: Rig) -> None:
    """It has received the commit, and has not applied it yet."""
    old, new = pair.servers

    def fail_over_slowly() -> None:
        position = first(old, "SELECT pg_current_wal_flush_lsn()")
        received = f"SELECT pg_last_wal_receive_lsn() >= '{position}'"
        until_blocking(lambda: first(new, received), "the standby has the WAL")
        pair.proxy.primary(new.name)
        old.kill()
        logins = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'"
        until_blocking(lambda: first(new, logins), "the proxy has logged in")
        assert first(new, "SELECT count(*) FROM orders") == 0
        pair.promote(new)

    new.sql("SELECT pg_wal_replay_pause()")
    until_blocking(lambda: first(new, "SELECT pg_get_wal_replay_pause_state()"), equals="paused")
    with pair.wire() as wire:
        say(wire, "BEGIN", ORDER)
        pair.link.lose(Loss(b"COMMIT", "answered", fail_over_slowly))
        assert (say(wire, "COMMIT"), pair.orders()) == (COMMITTED, 1)


@slow
@pytest.mark.parametrize("when", ["unsent", "answered"])
def test_a_primary_that_crashes_and_restarts_knows_the_outcome(major: str, when: str) -> None:
    with cluster(major) as rig, rig.wire() as wire:

        def crash() -> None:
            rig.server.kill()
            rig.server.start()
            rig.server.sql(*["SELECT pg_current_xact_id()"] * 5)

        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", when, crash))
        assert (say(wire, "COMMIT"), rig.orders()) == (COMMITTED, 1)


@slow
def test_a_primary_without_commit_times_does_not_guess(pair: Rig) -> None:
    new = pair.servers[1]

    def fail_over_and_forget() -> None:
        pair.replicate(new)
        pair.proxy.no_primary()
        pair.server.kill()
        pair.promote(new)
        new.sql("ALTER SYSTEM SET track_commit_timestamp = off")
        new.stop()
        new.start()
        pair.proxy.primary(new.name)

    with pair.wire() as wire:
        say(wire, "BEGIN", ORDER)
        pair.link.lose(Loss(b"COMMIT", "answered", fail_over_and_forget))
        assert (say(wire, "COMMIT"), pair.orders()) == (["08007", "I"], 1)
