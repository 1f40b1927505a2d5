"""Alerts that a node sent without etcd are merged into the shared book once, and keep their IDs."""

from dataclasses import replace

from flightmode.alert.book import FLAP_S, Alert, Book, Sent, acknowledged, noted
from flightmode.alert.offline import OfflineBook, continued, joined
from flightmode.alert.signal import Level, Signal

OUTAGE = Signal("FM640", "", Level.ALARM, "They can't save.", "Nobody serves.", "flightmode status")
OTHER = replace(OUTAGE, code="FM641")


def alert(name: str, signal: Signal, raised_s: float, *messages: Sent) -> Alert:
    return Alert(name, signal, raised_s, raised_s + 20, sent=messages)


TOLD = OfflineBook("wit", 150.0, Book((alert("A7", OUTAGE, 100.0, Sent("jo", 110.0)),), next_id=8))


def test_an_alert_that_people_know_is_taken_over_once() -> None:
    book = joined(Book(next_id=3), TOLD)
    assert [each.id for each in book.alerts] == ["A7"]
    assert book.next_id == 8
    assert joined(book, TOLD) == book
    assert joined(replace(book, alerts=()), TOLD).alerts == ()


def test_the_same_outage_is_one_alert_with_the_answer_of_a_person() -> None:
    seen = Book((alert("A1", OUTAGE, 130.0, Sent("anna", 140.0)),), next_id=2)
    (both,) = joined(acknowledged(seen, "A1", "Anna", 145.0), TOLD).alerts
    assert (both.id, both.raised_wall_s, both.acknowledged_by) == ("A7", 100.0, "Anna")
    assert [each.person for each in both.sent] == ["jo", "anna"]


def test_a_name_that_is_taken_is_changed() -> None:
    book = joined(Book((alert("A7", OTHER, 120.0),), next_id=9), TOLD)
    assert {each.id: each.signal.code for each in book.alerts} == {"A7": "FM641", "A9": "FM640"}
    assert book.next_id == 10


def test_what_nobody_was_told_is_left_where_it_is() -> None:
    silent = replace(TOLD, book=Book((alert("A7", OUTAGE, 100.0),)))
    assert joined(Book(), silent).alerts == ()


def test_the_outage_of_last_week_is_another_one() -> None:
    """The person who acknowledged that one is not handling this one."""
    before = replace(TOLD.book.alerts[0], cleared_wall_s=200.0, acknowledged_by="Jo")
    spoken = replace(TOLD, book=Book((before,), next_id=8))
    book = joined(noted(Book(next_id=9), [OUTAGE], 9000.0), spoken)
    assert [(each.id, each.acknowledged_by) for each in book.alerts] == [("A7", "Jo"), ("A9", None)]


def test_the_node_that_speaks_next_goes_on_where_the_one_before_stopped() -> None:
    book = noted(Book(), [OUTAGE], 130.0)
    (both,) = continued(book, [TOLD]).alerts
    assert (both.id, [each.person for each in both.sent]) == ("A7", ["jo"])
    assert continued(noted(Book(), [OTHER], 130.0), [TOLD]).alerts[0].sent == ()
    late = noted(Book(), [OUTAGE], 120.0 + FLAP_S)
    assert continued(late, [TOLD]) == late, "it may have been over in between"


def test_an_answer_to_the_outage_before_is_none_to_the_one_that_came_back() -> None:
    """The offline book is merged late.  Meanwhile the outage has ended and begun again."""
    spoken = replace(TOLD, book=acknowledged(TOLD.book, "A7", "Jo", 115.0))
    came_back = noted(noted(noted(TOLD.book, [], 200.0), [OUTAGE], 400.0), [OUTAGE], 420.0)
    (both,) = joined(came_back, spoken).alerts
    assert (both.count, both.acknowledged_by) == (2, None)


def test_the_button_of_an_outage_that_has_come_back_is_good_for_the_next_node_too() -> None:
    told = replace(TOLD.book.alerts[0], again_wall_s=400.0, seen_wall_s=420.0)
    spoken = replace(TOLD, book=Book((told,), next_id=8))
    (both,) = continued(noted(Book(), [OUTAGE], 430.0), [spoken]).alerts
    assert both.question == told.question == "A7-400-alarm"
