"""The connection is lost during a commit. The client is told what has really happened."""

from collections.abc import Callable

import pytest

from tests.integration.proxy.frames import client, extended, query, words
from tests.integration.proxy.replay.link import Loss, all_but_ready
from tests.integration.proxy.replay.rig import (
    COMMITTED,
    INSERTED,
    ON_SEVERAL_MAJORS,
    ORDER,
    REFUSED,
    TEA,
    UNKNOWN,
    Rig,
    say,
)
from tests.integration.proxy.replay.standby_wait import (
    WAITING,
    has_answer,
    standby_away,
)
from tests.wait import until_blocking

pytestmark = [pytest.mark.integration, ON_SEVERAL_MAJORS]
slow = pytest.mark.slow
PROTOCOLS = pytest.mark.parametrize("ask", [query, pytest.param(extended, marks=slow)])
Ask = Callable[[str], bytes]

FENCING = "usename = 'app' AND query LIKE '%pg_terminate_backend%'"
GATE_AT_COMMIT = (
    "CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM gate(); RETURN NULL; END'",
    "CREATE CONSTRAINT TRIGGER wait AFTER INSERT ON orders INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait()",
)
FAILS_AT_COMMIT = (
    "CREATE TABLE seats (seat int UNIQUE INITIALLY DEFERRED)",
    "INSERT INTO seats VALUES (1)",
)


@PROTOCOLS
def test_a_commit_that_has_happened_is_found(rig: Rig, ask: Ask) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", "answered"))
        assert wire.ask(ask("COMMIT"))[-2:] == COMMITTED
        assert (rig.orders(), rig.runs()) == (1, 1)
        assert say(wire, "SELECT count(*) FROM orders") == ["T", "1", "SELECT 1", "I"]


@PROTOCOLS
def test_a_commit_that_never_arrived_is_not_taken_for_the_one_before(rig: Rig, ask: Ask) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, "COMMIT", "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", "unsent"))
        assert wire.ask(ask("COMMIT"))[-2:] == REFUSED
        assert (rig.orders(), rig.runs()) == (1, 2)


@slow
def test_a_commit_that_has_failed_is_not_acknowledged(rig: Rig) -> None:
    rig.create(*FAILS_AT_COMMIT)
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, "INSERT INTO seats VALUES (1)")
        rig.link.lose(Loss(b"COMMIT", "answered"))
        assert (say(wire, "COMMIT"), rig.orders()) == (REFUSED, 0)


@slow
def test_a_lone_write_whose_commit_has_failed_is_not_acknowledged(rig: Rig) -> None:
    rig.create(*FAILS_AT_COMMIT)
    with rig.wire() as wire:
        rig.link.lose(Loss(b"INTO seats", "answered", passes=lambda all_: all_.partition(b"E\0\0\0")[0]))
        assert say(wire, "INSERT INTO seats VALUES (1)") == ["23505", "I"]


@slow
def test_a_commit_with_subtransactions_is_found(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", "SAVEPOINT a", ORDER, "ROLLBACK TO a", ORDER, "SAVEPOINT b", ORDER)
        rig.link.lose(Loss(b"COMMIT", "answered"))
        assert (say(wire, "COMMIT"), rig.orders(), rig.runs()) == (COMMITTED, 2, 3)


@slow
def test_a_commit_is_found_while_an_older_transaction_is_open(rig: Rig) -> None:
    with rig.wire() as wire, rig.server.connect() as older:
        older.execute("BEGIN; SELECT pg_current_xact_id()")
        say(wire, "BEGIN", ORDER)
        with rig.wire() as younger:
            say(younger, "DELETE FROM closed", "INSERT INTO orders (item) VALUES ('jam')")
        rig.link.lose(Loss(b"COMMIT", "answered"))
        assert (say(wire, "COMMIT"), rig.orders(), rig.runs()) == (COMMITTED, 2, 1)


@pytest.mark.parametrize("is_lone", [False, pytest.param(True, marks=slow)])
def test_a_commit_that_arrives_late_can_no_longer_succeed(rig: Rig, is_lone: bool) -> None:
    with rig.wire() as wire:
        loss = rig.link.lose(Loss(TEA if is_lone else b"COMMIT", "unsent", lingers=True))
        answer = say(wire, ORDER) if is_lone else say(wire, "BEGIN", ORDER, "COMMIT")
        loss.deliver_late()
        assert (answer, rig.orders()) == ((INSERTED, 1) if is_lone else (REFUSED, 0))


@slow
def test_a_commit_that_is_still_running_is_ended_before_it_is_denied(rig: Rig) -> None:
    rig.create(*GATE_AT_COMMIT)
    rig.close_gate()
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", "running", rig.until_at_gate, lingers=True))
        wire.send(query("COMMIT"))
        assert words(wire.until_ready()) == REFUSED
        assert rig.backends("wait_event = 'PgSleep'") == 0
        rig.open_gate()
        assert rig.orders() == 0


def test_a_commit_that_waits_for_its_standby_is_not_acknowledged_early(rig: Rig) -> None:
    rig.server.sql("ALTER ROLE app SET synchronous_commit = on")
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        with standby_away(rig):
            rig.link.lose(Loss(b"COMMIT", "running", lambda: rig.until_backends(WAITING)))
            wire.send(query("COMMIT"))
            until_blocking(lambda: rig.backends(FENCING) or rig.runs() > 1, "the proxy has acted")
            assert (rig.backends(WAITING), rig.orders(), rig.runs()) == (1, 0, 1)
            assert not has_answer(wire)
        assert (words(wire.until_ready()), rig.orders(), rig.runs()) == (COMMITTED, 1, 1)


def test_a_crash_between_the_receipt_and_the_commit_is_no_success(rig: Rig) -> None:
    """Commits that notify take turns, after their receipts. A crash records no abort for the one that waits."""
    with rig.wire() as wire, client(rig.server.port, user="app", synchronous_commit="on") as ahead:
        say(wire, "BEGIN", ORDER, "NOTIFY news")
        with standby_away(rig):
            ahead.send(query("CREATE TABLE seats (); NOTIFY news"))
            rig.until_backends(WAITING)
            wire.send(query("COMMIT"))
            rig.until_backends("wait_event = 'object'")
            rig.server.sql("CHECKPOINT")  # It flushes the receipt.
            rig.proxy.no_primary()
            rig.server.kill()
            rig.server.start()
        rig.proxy.primary(rig.server.name)
        assert (words(wire.until_ready()), rig.orders()) == (REFUSED, 0)


def test_a_found_commit_is_acknowledged_only_once_the_standby_has_it(rig: Rig) -> None:
    """The client's own commit does not wait here, so the one that waits is the proxy's."""
    rig.server.sql("ALTER ROLE app SET synchronous_commit = local")
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        with standby_away(rig):
            rig.link.lose(Loss(b"COMMIT", "answered"))
            wire.send(query("COMMIT"))
            until_blocking(lambda: rig.backends(WAITING) or has_answer(wire), "the proxy has acted")
            assert not has_answer(wire)
        assert (words(wire.until_ready()), rig.orders(), rig.runs()) == (COMMITTED, 1, 1)


@slow
@pytest.mark.parametrize("when", ["unsent", "answered"])
@pytest.mark.parametrize("ask", [query, extended])
def test_a_write_that_is_pipelined_behind_a_lone_write(rig: Rig, when: str, ask: Ask) -> None:
    with rig.wire() as wire:
        rig.link.lose(Loss(TEA, when, passes=all_but_ready))
        wire.send(ask(ORDER), ask(ORDER.replace("tea", "jam")))
        for item in ("tea", "jam"):
            answer = words(wire.until_ready())[-2:]
            stored = rig.value(f"SELECT count(*) FROM orders WHERE item = '{item}'")
            assert (answer, stored) in [(INSERTED, 1), (UNKNOWN, 0), (UNKNOWN, 1)]
        assert say(wire, "SELECT 7") == ["T", "7", "SELECT 1", "I"]


@slow
@pytest.mark.parametrize(
    "text",
    [
        f"BEGIN; {ORDER}; COMMIT",
        f"{ORDER}; COMMIT; SELECT 1",
        f"{ORDER}; SELECT 1",
        f"DO $$BEGIN {ORDER}; COMMIT; END$$",
        "CALL place()",
        "SELECT placed()",
        f"WITH new AS ({ORDER} RETURNING 1) SELECT * FROM new",
        f"EXPLAIN ANALYZE {ORDER}",
    ],
)
def test_a_hidden_commit_is_neither_repeated_nor_denied(rig: Rig, text: str) -> None:
    rig.create(
        f"CREATE PROCEDURE place() LANGUAGE plpgsql AS $$BEGIN {ORDER}; COMMIT; END$$",
        f"CREATE FUNCTION placed() RETURNS int LANGUAGE sql AS $${ORDER} RETURNING 1$$",
    )
    with rig.wire() as wire:
        rig.link.lose(Loss(text.encode(), "answered"))
        assert (say(wire, text)[-2:], rig.orders(), rig.runs()) == (UNKNOWN, 1, 1)


@slow
@pytest.mark.parametrize("end", ["COMMIT AND CHAIN", "PREPARE TRANSACTION 'gid'"])
def test_another_end_of_a_transaction_is_neither_repeated_nor_denied(rig: Rig, end: str) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(end.encode(), "answered"))
        answer = say(wire, end)
        if rig.value("SELECT count(*) FROM pg_prepared_xacts"):
            rig.server.sql("COMMIT PREPARED 'gid'")
        assert (answer[0], rig.orders(), rig.runs()) == ("08007", 1, 1)


@slow
def test_a_rollback_in_flight_is_answered(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(b"ROLLBACK", "unsent"))
        assert (say(wire, "ROLLBACK"), rig.orders(), rig.runs()) == (["ROLLBACK", "I"], 0, 1)


@slow
def test_the_second_step_of_a_two_phase_commit_is_not_denied(rig: Rig) -> None:
    """It leaves no receipt."""
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, "PREPARE TRANSACTION 'gid'")
        rig.link.lose(Loss(b"COMMIT PREPARED", "answered"))
        assert (say(wire, "COMMIT PREPARED 'gid'"), rig.orders()) == (UNKNOWN, 1)


@slow
@pytest.mark.parametrize(
    "requests",
    [["NOTIFY news, 'a'"], ["SELECT pg_notify('news', 'a')"], ["BEGIN", "NOTIFY news, 'a'", "COMMIT"]],
    ids=["lone", "function", "block"],
)
def test_a_notification_is_neither_repeated_nor_denied(rig: Rig, requests: list[str]) -> None:
    """Its transaction gets an ID only during the commit."""
    with rig.wire() as wire, rig.server.connect() as listener:
        listener.execute("LISTEN news")
        rig.link.lose(Loss(requests[-1].encode(), "answered"))
        assert say(wire, *requests)[-2:] != REFUSED
        rig.server.sql("NOTIFY news, 'end'")
        assert [one.payload for one in listener.notifies(stop_after=2)] == ["a", "end"]


@slow
@pytest.mark.parametrize("before", ["DISCARD ALL", "RESET ALL", "SET flightmode.receipts = off"])
def test_no_statement_turns_the_receipts_off(rig: Rig, before: str) -> None:
    with rig.wire() as wire:
        say(wire, before)
        rig.link.lose(Loss(b"COMMIT", "answered"))
        assert (say(wire, "BEGIN", ORDER, "COMMIT"), rig.orders()) == (COMMITTED, 1)


@slow
@pytest.mark.parametrize("earlier", [f"{ORDER}; COMMIT; BEGIN", f"{ORDER}; COMMIT AND CHAIN"])
def test_a_lost_commit_is_not_taken_for_the_one_that_began_its_block(rig: Rig, earlier: str) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", earlier, ORDER)
        rig.link.lose(Loss(b"COMMIT", "unsent"))
        assert (say(wire, "COMMIT"), rig.orders()) in [(REFUSED, 1), (UNKNOWN, 1)]


@slow
def test_the_commit_of_another_session_is_not_taken_for_the_lost_one(rig: Rig) -> None:
    with rig.wire() as wire, rig.wire() as other:
        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", "unsent", lambda: say(other, ORDER)))
        assert (say(wire, "COMMIT"), rig.orders()) == (REFUSED, 1)
