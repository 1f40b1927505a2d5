"""The alert book: each problem has one alert, however often it is seen."""

from dataclasses import replace

from flightmode.alert.book import (
    CALM_S,
    FLAP_S,
    KEPT,
    Book,
    Sent,
    acknowledged,
    as_of_now,
    noted,
    sent,
)
from flightmode.alert.signal import Level, Signal
from flightmode.store import codec

DOWN = Signal("FM640", "", Level.ALARM, "Nothing can be saved.", "no primary", "flightmode status")
DISK = Signal("FM641", "ams", Level.WARNING, "Nothing yet.", "disk 85 % full", "df -h")


def test_what_lasts_is_one_alert() -> None:
    book = noted(noted(Book(), [DOWN], 100.0), [DOWN], 110.0)
    (alert,) = book.alerts
    assert (alert.id, alert.raised_wall_s, alert.seen_wall_s, alert.count) == (
        "A1",
        100.0,
        110.0,
        1,
    )


def test_a_short_gap_does_not_clear_it() -> None:
    book = noted(Book(), [DOWN], 100.0)
    assert noted(book, [], 100.0 + CALM_S - 1).alerts[0].open
    assert not noted(book, [], 100.0 + CALM_S).alerts[0].open


def test_silence_is_no_proof_of_health() -> None:
    book = noted(noted(Book(), [DOWN], 100.0), [], 100.0 + 10 * CALM_S, sure=False)
    assert book.alerts[0].open


def test_what_flaps_is_one_alert_with_a_count() -> None:
    book, now_s = Book(), 0.0
    for _ in range(5):
        book = noted(book, [DOWN], now_s)
        now_s += CALM_S + 1
        book = noted(book, [], now_s)
    (alert,) = book.alerts
    assert (alert.count, alert.open) == (5, False)


def test_the_same_thing_a_day_later_is_another_alert() -> None:
    book = noted(noted(Book(), [DOWN], 0.0), [], CALM_S)
    book = noted(book, [DOWN], CALM_S + FLAP_S + 1)
    assert [(each.id, each.open) for each in book.alerts] == [("A1", False), ("A2", True)]


def test_an_acknowledged_warning_that_becomes_an_alarm_is_loud_again() -> None:
    book = sent(noted(Book(), [DISK], 0.0), "A1", Sent("owner", 1.0))
    book = acknowledged(book, "A1", "anna", 2.0)
    assert book.alerts[0].acknowledged_by == "anna"
    book = noted(book, [replace(DISK, level=Level.ALARM)], 3.0)
    assert (book.alerts[0].acknowledged_by, book.alerts[0].sent) == (None, ())


def test_the_first_acknowledgement_counts() -> None:
    book = acknowledged(
        acknowledged(noted(Book(), [DOWN], 0.0), "A1", "anna", 1.0), "A1", "bo", 2.0
    )
    assert book.alerts[0].acknowledged_by == "anna"


def test_an_alert_is_found_as_people_type_it() -> None:
    book = noted(Book(), [DOWN, DISK], 0.0)
    assert book.find("a2") == book.find("fm641") == book.find("FM641 ams") == book.alerts[1]
    assert book.find("A9") is None


def test_the_book_stays_small_and_drops_no_open_alert() -> None:
    book = noted(Book(), [replace(DISK, subject=f"n{each}") for each in range(KEPT)], 0.0)
    book = noted(book, [DOWN], CALM_S)
    assert len(book.alerts) == KEPT
    assert book.alerts[-1].signal == DOWN


def test_the_book_survives_etcd() -> None:
    book = sent(noted(Book(), [DOWN, DISK], 5.0), "A1", Sent("owner", 6.0))
    assert codec.load(Book, codec.dump(book)) == book


def test_an_alarm_of_days_keeps_few_messages() -> None:
    book = noted(Book(), [DOWN], 0.0)
    for wall_s in range(1000):
        book = sent(book, "A1", Sent("owner", float(wall_s)))
    assert [each.wall_s for each in book.alerts[0].sent] == [0.0, 999.0]


def test_what_heals_in_time_leaves_no_trace() -> None:
    """A failover of two seconds is no alarm."""
    patient = replace(DOWN, after_s=8.0)
    book = noted(noted(Book(), [patient], 100.0), [patient], 102.0)
    assert not book.alerts[0].ripe
    assert noted(book, [], 103.0).alerts == ()
    assert noted(book, [patient], 108.0).alerts[0].ripe


def test_a_warning_that_lasts_becomes_an_alarm_unless_somebody_has_it() -> None:
    lasting = replace(DISK, alarm_after_s=1800.0)
    book = noted(Book(), [lasting], 0.0)
    assert noted(book, [lasting], 1799.0).alerts[0].signal.level is Level.WARNING
    assert noted(book, [lasting], 1800.0).alerts[0].signal.level is Level.ALARM
    known = acknowledged(book, "A1", "anna", 10.0)
    assert noted(known, [lasting], 9000.0).alerts[0].signal.level is Level.WARNING


def test_after_the_clock_was_set_back_all_has_lasted_for_as_long_as_before() -> None:
    ahead = sent(noted(Book(), [DOWN], 7300.0), "A1", Sent("owner", 7310.0))
    ahead = replace(noted(ahead, [DOWN], 7320.0), week_wall_s=50.0)
    book = as_of_now(ahead, 120.0)
    (alert,) = book.alerts
    assert (alert.raised_wall_s, alert.sent[0].wall_s, alert.seen_wall_s) == (100.0, 110.0, 120.0)
    assert (book.looked_wall_s, book.week_wall_s) == (120.0, 50.0)


def test_a_book_of_a_node_whose_clock_is_a_little_ahead_stays_as_it_is() -> None:
    """An acknowledgement refers to the time at which the alert began."""
    book = noted(Book(), [DOWN], 100.0)
    assert as_of_now(book, 95.0) == book
