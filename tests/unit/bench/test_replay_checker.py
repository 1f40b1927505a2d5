"""The checker of the crash bench finds each kind of lie, and accepts the truth."""

import pytest

from bench.replays.replay_checker import Addition, Row, Told, View, check

ORDER = Row("orders", 7, "a")
LINE = Row("lines", 3, "a", "7")


def kinds(views: list[View], rows: list[Row], **balances: int) -> list[str]:
    return [fault.kind for fault in check(views, rows, balances)]


@pytest.mark.parametrize(
    ("told", "rows", "expected"),
    [
        (Told.COMMITTED, [ORDER, LINE], []),
        (Told.ROLLED_BACK, [], []),
        (Told.UNKNOWN, [], []),
        (Told.UNKNOWN, [ORDER, LINE], []),
        (Told.COMMITTED, [], ["lost commit"]),
        (Told.COMMITTED, [ORDER, LINE, Row("orders", 40, "a"), LINE], ["doubled commit"]),
        (Told.UNKNOWN, [ORDER, LINE, ORDER, LINE], ["doubled commit"]),
        (Told.ROLLED_BACK, [ORDER, LINE], ["committed, but reported as rolled back"]),
        (Told.COMMITTED, [Row("orders", 40, "a"), LINE], ["wrong key"]),
        (Told.UNKNOWN, [ORDER], ["other rows than were written"]),
        (Told.COMMITTED, [ORDER, Row("lines", 3, "a", "40")], ["other rows than were written"]),
        (Told.COMMITTED, [ORDER, LINE, Row("orders", 8, "b")], ["row of nobody"]),
    ],
)
def test_the_rows_must_fit_what_the_client_was_told(told, rows, expected):
    assert kinds([View("a", told, [ORDER, LINE])], rows) == expected


def test_a_key_that_the_client_never_saw_may_be_any():
    assert kinds([View("a", Told.COMMITTED, [Row("orders", None, "a")])], [ORDER]) == []


def test_a_row_that_was_read_must_last():
    views = [View("a", Told.UNKNOWN, [ORDER]), View("b", Told.COMMITTED, read=[ORDER])]
    assert kinds(views, [ORDER]) == []
    assert kinds(views, []) == ["wrong read"]


def test_a_committed_row_must_be_found():
    views = [View("a", Told.COMMITTED, [ORDER]), View("b", Told.COMMITTED, missed=[ORDER])]
    assert kinds(views, [ORDER]) == ["wrong read"]


@pytest.mark.parametrize(("told", "right"), [(Told.COMMITTED, {5}), (Told.ROLLED_BACK, {0}), (Told.UNKNOWN, {0, 5})])
def test_a_lone_update_counts_at_most_once(told, right):
    views = [View("a", told, added=[Addition("cash", 5)])]
    for cash in (0, 5, 10):
        assert kinds(views, [], cash=cash) == ([] if cash in right else ["wrong balance"])


def test_its_rows_decide_whether_an_unknown_transaction_counts():
    views = [View("a", Told.UNKNOWN, [ORDER], [Addition("cash", 5)])]
    assert kinds(views, [ORDER], cash=5) == kinds(views, [], cash=0) == []
    assert kinds(views, [ORDER], cash=0) == kinds(views, [], cash=5) == ["wrong balance"]


@pytest.mark.parametrize(("first", "second", "expected"), [(5, 8, []), (8, 3, []), (5, 3, ["wrong read"])])
def test_the_balances_that_clients_read_must_follow_from_each_other(first, second, expected):
    views = [
        View("a", Told.COMMITTED, added=[Addition("cash", 5, first)]),
        View("b", Told.COMMITTED, added=[Addition("cash", 3, second)]),
    ]
    assert kinds(views, [], cash=8) == expected
