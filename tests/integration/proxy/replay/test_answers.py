"""A block that has only read goes on if every answer that the client has seen comes again."""

from collections.abc import Callable

import pytest

from tests.integration.proxy.frames import extended, query, words
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import (
    COMMITTED,
    ORDER,
    READ_ORDERS,
    RETRY,
    TEA,
    Rig,
    say,
)

pytestmark = pytest.mark.integration
slow = pytest.mark.slow

CHANGE = "UPDATE stock SET amount = 0 WHERE id = 1"


@pytest.fixture
def rig(rig: Rig) -> Rig:
    rig.create("CREATE TABLE stock AS SELECT id, 5 AS amount FROM generate_series(1, 4) AS id")
    return rig


@pytest.mark.slow_but_first
@pytest.mark.parametrize("ask", [query, extended])
@pytest.mark.parametrize("other", [CHANGE, "BEGIN; LOCK stock; COMMIT", "ALTER TABLE stock ADD note text"])
def test_a_reader_goes_on_although_others_have_written(rig: Rig, other: str, ask: Callable[[str], bytes]) -> None:
    with rig.wire() as wire:
        wire.ask(ask("BEGIN"))
        assert wire.ask(ask("SELECT amount FROM stock WHERE id = 2"))[-3:] == ["5", "SELECT 1", "T"]
        rig.link.lose(Loss(b"count(*)", "unsent", lambda: rig.lose_backends(other, ORDER)))
        assert wire.ask(ask(READ_ORDERS))[-3:] == ["1", "SELECT 1", "T"]
        assert (say(wire, ORDER, "COMMIT"), rig.orders()) == (COMMITTED, 2)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("when", ["answered", "unsent"])
def test_the_statement_without_an_answer_may_be_a_write(rig: Rig, when: str) -> None:
    with rig.wire() as wire:
        rig.link.lose(Loss(TEA, when))
        assert (say(wire, "BEGIN", "TABLE stock", ORDER, "COMMIT"), rig.orders()) == (COMMITTED, 1)


@slow
@pytest.mark.parametrize("when", ["answered", "unsent"])
def test_the_commit_of_a_reader_succeeds(rig: Rig, when: str) -> None:
    with rig.wire() as wire:
        rig.link.lose(Loss(b"COMMIT", when))
        assert say(wire, "BEGIN", "TABLE stock", "COMMIT") == COMMITTED


@pytest.mark.slow_but_first
@pytest.mark.parametrize("write", [ORDER, "SELECT place()", "TABLE placed", f"WITH new AS ({ORDER}) SELECT 1"])
def test_a_block_that_has_written_gets_40001(rig: Rig, write: str) -> None:
    with rig.wire() as wire:
        say(wire, "SELECT gate()")
        rig.create(f"CREATE FUNCTION place() RETURNS int LANGUAGE sql AS $${ORDER} RETURNING 1$$")
        rig.create("CREATE VIEW placed AS SELECT place()")
        say(wire, "BEGIN", write)
        rig.link.cut()
        assert (say(wire, "SELECT 1"), rig.runs()) == (RETRY, 1)
        assert (say(wire, "COMMIT"), rig.orders()) == (["ROLLBACK", "I"], 0)


@pytest.mark.parametrize(
    ("statement", "change"),
    [
        ("SELECT amount FROM stock WHERE id = 1", CHANGE),
        pytest.param("SELECT 1 FROM stock WHERE amount = 0", CHANGE, marks=slow),
        pytest.param("SELECT id FROM stock", CHANGE, marks=slow),
        pytest.param("SELECT sum(5 / amount) > 0 FROM stock", CHANGE, marks=slow),
        pytest.param("SELECT random()", "", marks=slow),
        pytest.param("SELECT now()", "", marks=slow),
        pytest.param("SELECT nextval('runs')", "", marks=slow),
    ],
    ids=["value", "new_row", "order", "error", "random", "now", "nextval"],
)
def test_another_answer_stops_the_block(rig: Rig, statement: str, change: str) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", statement)
        rig.link.lose(Loss(TEA, "unsent", lambda: rig.create(change)))
        assert (say(wire, ORDER), rig.orders()) == (RETRY, 0)


@slow
def test_a_replay_that_differs_leaves_no_lock(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", "TABLE stock", "SELECT random()")
        rig.link.cut()
        assert say(wire, "SELECT 1") == RETRY
        rig.create("SET lock_timeout = '50s'", "BEGIN; LOCK stock; COMMIT")


@slow
def test_savepoints_and_their_errors_are_replayed(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", READ_ORDERS, "SAVEPOINT a", READ_ORDERS)
        assert say(wire, "SELECT 1 / 0") == ["22012", "E"]
        say(wire, "ROLLBACK TO a", "SAVEPOINT b", READ_ORDERS)
        rig.link.cut()
        assert (say(wire, "ROLLBACK TO b", ORDER, "COMMIT"), rig.orders()) == (COMMITTED, 1)


@slow
def test_an_error_that_does_not_come_again_is_another_answer(rig: Rig) -> None:
    rig.create(CHANGE)
    with rig.wire() as wire:
        say(wire, "BEGIN", "SAVEPOINT a")
        assert say(wire, "SELECT sum(5 / amount) FROM stock")[-2:] == ["22012", "E"]
        say(wire, "ROLLBACK TO a")
        rig.create("UPDATE stock SET amount = 5")
        rig.link.cut()
        assert say(wire, "SELECT 1") == RETRY


@slow
@pytest.mark.parametrize("is_in_flight", [False, True])
def test_a_failed_transaction_never_commits(rig: Rig, is_in_flight: bool) -> None:
    with rig.wire() as wire:
        assert say(wire, "BEGIN", ORDER, "SELECT 1 / 0") == ["22012", "E"]
        rig.link.lose(Loss(b"COMMIT", "answered")) if is_in_flight else rig.link.cut()
        assert say(wire, "COMMIT") in (["ROLLBACK", "I"], ["40001", "I"])
        assert rig.orders() == 0


@slow
def test_a_failed_transaction_can_return_to_its_savepoint(rig: Rig) -> None:
    with rig.wire() as wire:
        assert say(wire, "BEGIN", READ_ORDERS, "SAVEPOINT a", "SELECT 1 / 0") == ["22012", "E"]
        rig.link.cut()
        assert (say(wire, "ROLLBACK TO a", ORDER, "COMMIT"), rig.orders()) == (COMMITTED, 1)


@slow
def test_a_savepoint_that_is_lost_gives_40001(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", "LOCK stock", "SAVEPOINT a", "SELECT 1 / 0")
        rig.link.cut()
        assert say(wire, "ROLLBACK TO a") == RETRY


@slow
@pytest.mark.parametrize("level", ["read committed", "repeatable read", "serializable"])
@pytest.mark.parametrize(
    "begin",
    [
        ["BEGIN ISOLATION LEVEL {} READ ONLY"],
        ["BEGIN", "SET TRANSACTION ISOLATION LEVEL {}, READ ONLY"],
        ["SET default_transaction_isolation = '{}'", "BEGIN READ ONLY"],
    ],
    ids=["begin", "set", "default"],
)
def test_the_isolation_level_and_the_access_mode_stay(rig: Rig, level: str, begin: list[str]) -> None:
    with rig.wire() as wire:
        say(wire, *(each.format(level) for each in begin))
        rig.link.cut()
        assert say(wire, "SHOW transaction_isolation") == ["T", level, "SHOW", "T"]
        assert say(wire, CHANGE) == ["25006", "E"]


@slow
def test_a_partial_result_is_not_completed_from_another_snapshot(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN")
        rig.link.lose(Loss(b"(1, 3000)", "answered", passes=lambda answer: answer[:20000]))
        answer = say(wire, "SELECT 7 FROM generate_series(1, 3000)")
        assert (len(set(answer[1:-2])), answer[-2:]) == (1, RETRY)


@slow
def test_a_pipeline_inside_a_transaction_gets_each_answer_once(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN")
        rig.link.lose(Loss(b"SELECT 6", "answered", passes=lambda answer: answer[:42]))
        wire.send(extended("SELECT 6"), extended("SELECT 7"), query("SELECT 8"))
        assert [words(wire.until_ready())[-3:] for _ in range(3)] == [
            ["6", "SELECT 1", "T"],
            ["7", "SELECT 1", "T"],
            ["8", "SELECT 1", "T"],
        ]
        assert (say(wire, ORDER, "COMMIT"), rig.orders()) == (COMMITTED, 1)


@slow
def test_a_replayed_block_has_one_time(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", "TABLE stock")
        rig.link.cut()
        assert say(wire, ORDER, "SELECT made = now(), id = lastval() FROM orders")[1] == "t,t"


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT nextval('runs') > 0",
        *(pytest.param(one, marks=slow) for one in ("TABLE numbered", "SELECT next_run() > 0", "TABLE keyed")),
    ],
)
def test_a_block_that_has_taken_a_number_has_written(rig: Rig, statement: str) -> None:
    """A second run may get the same number, but after others got lower ones. A read runs no default."""
    rig.create(
        "CREATE FUNCTION next_run() RETURNS bigint LANGUAGE sql AS $$SELECT nextval('runs')$$",
        "CREATE VIEW numbered AS SELECT nextval('runs') > 0",
        "CREATE TABLE keyed (id serial, run bigint DEFAULT next_run())",
    )
    with rig.wire() as wire:
        say(wire, "BEGIN", statement)
        rig.link.cut()
        assert say(wire, "SELECT 1") == (["T", "1", "SELECT 1", "T"] if "keyed" in statement else RETRY)
