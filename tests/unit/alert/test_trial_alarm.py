"""The test alert: each person gets one, and only an answer proves that alerts reach them."""

from flightmode.alert.book import KEPT, Book, Sent, acknowledged, noted, sent
from flightmode.alert.due import Plan, due
from flightmode.alert.requests import ReachTest
from flightmode.alert.signal import Level, Signal
from flightmode.alert.trial_alarm import LASTS_S, proof, with_tests

PEOPLE = ("jo", "anna")
TEST = ReachTest("t1", 1000.0)


def test_each_person_gets_one_test_and_nobody_another_s() -> None:
    book = with_tests(with_tests(Book(), TEST, PEOPLE, 1001.0), TEST, PEOPLE, 1002.0)
    asked = due(book, Plan(PEOPLE), 1002.0)
    assert [(each.person, each.alert.signal.person) for each in asked] == [
        ("jo", "jo"),
        ("anna", "anna"),
    ]


def test_a_look_at_a_healthy_cluster_does_not_end_a_test() -> None:
    book = noted(with_tests(Book(), TEST, PEOPLE, 1001.0), (), 1500.0)
    assert all(each.open for each in book.alerts)


def test_only_an_answer_is_a_proof() -> None:
    book = with_tests(Book(), TEST, PEOPLE, 1001.0)
    book = sent(book, "A1", Sent("jo", 1002.0))
    assert proof(book, "jo").answered_wall_s is None
    book = acknowledged(book, "A1", "Jo", 1010.0)
    assert (proof(book, "jo").answered_wall_s, proof(book, "anna").answered_wall_s) == (
        1010.0,
        None,
    )
    assert proof(book, "bo").asked_wall_s is None


def test_an_answer_is_a_proof_for_a_month_whatever_happens_meanwhile() -> None:
    book = acknowledged(with_tests(Book(), TEST, PEOPLE, 1001.0), "A1", "Jo", 1010.0)
    book = with_tests(book, TEST, PEOPLE, 1011.0 + LASTS_S)
    for day in range(30):
        found = [
            Signal("FM661", f"n{each}", Level.WARNING, "Nothing.", "x", "x") for each in range(20)
        ]
        wall_s = 2000.0 + day * 86400
        book = noted(noted(book, found, wall_s), (), wall_s + 3600)
    assert proof(book, "jo").answered_wall_s == 1010.0
    assert len(book.alerts) <= KEPT + 1


def test_a_test_ends_with_its_answer_or_in_time_and_does_not_come_back() -> None:
    book = acknowledged(with_tests(Book(), TEST, PEOPLE, 1001.0), "A1", "Jo", 1010.0)
    book = with_tests(book, TEST, PEOPLE, 1011.0)
    assert [each.open for each in book.alerts] == [False, True]
    book = with_tests(book, TEST, PEOPLE, 1002.0 + LASTS_S)
    assert [each.open for each in book.alerts] == [False, False]


def test_an_answer_from_an_old_address_proves_nothing_of_a_new_one() -> None:
    marks, later_s = {"jo": "a1b2", "anna": "c3d4"}, 5000.0 + LASTS_S
    book = with_tests(Book(), TEST, PEOPLE, 1001.0, marks)
    for each in ("A1", "A2"):
        book = acknowledged(book, each, "themselves", 1010.0)
    book = with_tests(book, TEST, PEOPLE, later_s, {**marks, "jo": "e5f6"})
    assert (proof(book, "jo").answered_wall_s, proof(book, "anna").answered_wall_s) == (
        None,
        1010.0,
    )


def test_an_answer_of_before_marks_were_noted_stays_a_proof() -> None:
    book = acknowledged(with_tests(Book(), TEST, PEOPLE, 1001.0), "A1", "Jo", 1010.0)
    book = with_tests(book, TEST, PEOPLE, 5000.0 + LASTS_S, {"jo": "a1b2"})
    assert proof(book, "jo").answered_wall_s == 1010.0
