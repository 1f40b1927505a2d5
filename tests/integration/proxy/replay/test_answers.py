"""A replay goes on only if every answer that the client has seen comes again."""

import pytest

from tests.integration.proxy.frames import extended, query, words
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import COMMITTED, ORDER, RETRY, TEA, Rig, say

pytestmark = pytest.mark.integration
slow = pytest.mark.slow

CHANGE = "UPDATE stock SET amount = 0 WHERE id = 1"


@pytest.fixture
def rig(rig: Rig) -> Rig:
    rig.create("CREATE TABLE stock AS SELECT id, 5 AS amount FROM generate_series(1, 4) AS id")
    return rig


def test_a_transaction_with_the_same_answers_goes_on(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", "TABLE stock", ORDER, "UPDATE stock SET amount = amount - 1")
        rig.link.cut()
        assert say(wire, "SELECT sum(amount) FROM stock") == ["T", "16", "SELECT 1", "T"]
        assert (say(wire, "COMMIT"), rig.orders(), rig.runs()) == (COMMITTED, 1, 2)


@pytest.mark.parametrize(
    ("statement", "change"),
    [
        ("SELECT amount FROM stock WHERE id = 1", CHANGE),
        ("DELETE FROM stock WHERE id = 9", "INSERT INTO stock VALUES (9)"),
        pytest.param("SELECT 1 FROM stock WHERE amount = 0", CHANGE, marks=slow),
        pytest.param("SELECT id FROM stock", CHANGE, marks=slow),
        pytest.param("SELECT sum(5 / amount) > 0 FROM stock", CHANGE, marks=slow),
        pytest.param("SELECT random()", "", marks=slow),
        pytest.param("SELECT now()", "", marks=slow),
        pytest.param("SELECT nextval('runs')", "", marks=slow),
    ],
    ids=["value", "count", "new_row", "order", "error", "random", "now", "nextval"],
)
def test_another_answer_stops_the_commit(rig: Rig, statement: str, change: str) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, statement)
        rig.link.lose(Loss(b"COMMIT", "unsent", lambda: rig.create(change)))
        assert (say(wire, "COMMIT"), rig.orders()) == (["40001", "I"], 0)


@slow
def test_a_replay_that_differs_leaves_no_lock(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", CHANGE, "SELECT random()")
        rig.link.cut()
        assert say(wire, "SELECT 1") == RETRY
        rig.create("SET lock_timeout = '50s'", CHANGE)


@slow
def test_savepoints_and_their_errors_are_replayed(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, "SAVEPOINT a", ORDER)
        assert say(wire, "SELECT 1 / 0") == ["22012", "E"]
        say(wire, "ROLLBACK TO a", "SAVEPOINT b", ORDER)
        rig.link.cut()
        assert (say(wire, "ROLLBACK TO b", "COMMIT"), rig.orders()) == (COMMITTED, 1)


@slow
def test_an_error_that_does_not_come_again_is_another_answer(rig: Rig) -> None:
    rig.create(CHANGE)
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, "SAVEPOINT a")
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
        assert say(wire, "BEGIN", ORDER, "SAVEPOINT a", "SELECT 1 / 0") == ["22012", "E"]
        rig.link.cut()
        assert (say(wire, "ROLLBACK TO a", "COMMIT"), rig.orders()) == (COMMITTED, 1)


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
        rig.link.lose(Loss(b"(1, 3000)", "answered", passes=lambda answer: answer[:1000]))
        answer = say(wire, "SELECT 7 FROM generate_series(1, 3000)")
        assert (len(set(answer[1:-2])), answer[-2:]) == (1, RETRY)


@slow
def test_a_pipeline_inside_a_transaction_gets_each_answer_once(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN")
        rig.link.lose(Loss(TEA, "answered", passes=lambda answer: answer[:30]))
        wire.send(extended(ORDER), extended("SELECT 7"), query("SELECT 8"))
        assert [words(wire.until_ready())[-3:] for _ in range(3)] == [
            ["2", "INSERT 0 1", "T"],
            ["7", "SELECT 1", "T"],
            ["8", "SELECT 1", "T"],
        ]
        assert (say(wire, "COMMIT"), rig.orders()) == (COMMITTED, 1)
