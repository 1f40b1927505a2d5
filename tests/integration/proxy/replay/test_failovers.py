"""A standby takes the primary's place. Transactions go on, and no outcome is wrong."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.integration.proxy.replay.link import Loss, all_but_ready
from tests.integration.proxy.replay.rig import (
    COMMITTED,
    INSERTED,
    ON_SEVERAL_MAJORS,
    ORDER,
    READ_ORDERS,
    REFUSED,
    TEA,
    UNKNOWN,
    Rig,
    cluster,
    first,
    say,
)
from tests.wait import until_blocking

pytestmark = [pytest.mark.integration, ON_SEVERAL_MAJORS]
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
        say(wire, "BEGIN", ORDER)
        pair.link.lose(Loss(b"COMMIT", "answered", fail_over_without_the_commit))
        assert say(wire, "COMMIT") == REFUSED
        assert say(wire, ORDER) == INSERTED


@slow
@pytest.mark.parametrize("how", [{}, {"prepare": True, "binary": True}], ids=["query", "prepared"])
def test_a_block_that_has_read_goes_on(pair: Rig, how: dict[str, Any]) -> None:
    with pair.connect() as client:
        with client.transaction():
            client.execute(READ_ORDERS, **how)
            pair.fail_over(pair.servers[1])
            seen = client.execute(RETURNING, **how).fetchall()
        assert pair.rows("SELECT key FROM orders ORDER BY id") == seen


@slow
@pytest.mark.parametrize(("when", "answer", "orders"), [("unsent", REFUSED, 0), ("answered", COMMITTED, 1)])
def test_the_new_primary_knows_the_outcome(pair: Rig, when: str, answer: list[str], orders: int) -> None:
    with pair.wire() as wire:
        pair.link.lose(Loss(b"COMMIT", when, lambda: pair.fail_over(pair.servers[1])))
        assert (say(wire, "BEGIN", ORDER, "COMMIT"), pair.orders()) == (answer, orders)


@slow
@pytest.mark.parametrize("when", ["unsent", "answered"])
def test_a_lone_write_in_flight_happens_once(pair: Rig, when: str) -> None:
    with pair.connect() as client:
        loss = Loss(TEA, when, lambda: pair.fail_over(pair.servers[1]), all_but_ready)
        pair.link.lose(loss)
        seen = client.execute(RETURNING).fetchall()
        assert pair.rows("SELECT key FROM orders") == seen


@slow
@pytest.mark.parametrize(("when", "answer", "orders"), [("unsent", REFUSED, 0), ("answered", INSERTED, 1)])
def test_two_failovers_in_a_row(major: str, when: str, answer: list[str], orders: int) -> None:
    """The second primary is lost during the commit of the replay. No statement gets a third server."""
    with cluster(major, "fra", "lon") as rig, rig.wire() as wire:
        _, second, third = rig.servers
        follow = f"ALTER SYSTEM SET primary_conninfo = 'host=127.0.0.1 port={second.port}'"
        third.sql(follow, "SELECT pg_reload_conf()")
        rig.links["ams"].lose(Loss(TEA, "unsent", lambda: rig.fail_over(second)))
        rig.links["fra"].lose(Loss(TEA, when, lambda: rig.fail_over(third), all_but_ready))
        assert (say(wire, ORDER), rig.orders()) == (answer, orders)
        assert rig.server is third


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
        assert (say(wire, "COMMIT"), pair.orders()) == (REFUSED, 0)
        assert (say(wire, ORDER), pair.orders()) == (INSERTED, 1)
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
@pytest.mark.parametrize(("when", "answer", "orders"), [("unsent", REFUSED, 0), ("answered", COMMITTED, 1)])
def test_a_primary_that_crashes_and_restarts_knows_the_outcome(
    major: str, when: str, answer: list[str], orders: int
) -> None:
    with cluster(major) as rig, rig.wire() as wire:

        def crash() -> None:
            rig.server.kill()
            rig.server.start()
            rig.server.sql(*["SELECT pg_current_xact_id()"] * 5)

        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", when, crash))
        assert (say(wire, "COMMIT"), rig.orders()) == (answer, orders)


def remove_wal(rig: Rig) -> None:
    segment = rig.server.data / "pg_wal" / rig.value("SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
    rig.server.sql("ALTER SYSTEM SET wal_keep_size = 0", "SELECT pg_reload_conf()")

    def is_gone() -> bool:
        rig.server.sql("SELECT pg_switch_wal()", "CHECKPOINT")
        return not segment.exists()

    until_blocking(is_gone, "the segment is removed")


@slow
@pytest.mark.parametrize("requests", [[ORDER], ["BEGIN", ORDER, "COMMIT"]], ids=["lone", "block"])
def test_a_primary_whose_wal_is_gone_does_not_guess(major: str, requests: list[str]) -> None:
    with cluster(major) as rig, rig.wire() as wire:
        rig.link.lose(Loss(requests[-1].encode(), "answered", lambda: remove_wal(rig), all_but_ready))
        assert (say(wire, *requests)[-2:], rig.orders(), rig.runs()) == (UNKNOWN, 1, 1)


@slow
def test_a_session_that_was_long_idle_needs_no_old_wal(major: str) -> None:
    with cluster(major) as rig, rig.wire() as idle, rig.wire() as busy:
        say(idle, "BEGIN", "SELECT 1")
        remove_wal(rig)
        say(busy, ORDER)
        rig.link.lose(Loss(b"COMMIT", "unsent"))
        assert (say(idle, ORDER, "COMMIT"), rig.orders()) == (REFUSED, 1)


def test_a_position_of_the_old_primary_hides_no_commit_of_the_new_one(pair: Rig) -> None:
    """The old primary's WAL went further than the new one's does."""
    old, new = pair.servers
    new.stop()
    with pair.wire() as wire:
        old.sql("SELECT pg_logical_emit_message(true, '', repeat('x', 20000000))")
        say(wire, ORDER)
        pair.proxy.no_primary()
        old.kill()
        new.start()
        pair.promote(new)
        pair.proxy.primary(new.name)
        pair.link.lose(Loss(TEA, "answered", passes=all_but_ready))
        assert (say(wire, ORDER), pair.orders()) == (INSERTED, 1)
