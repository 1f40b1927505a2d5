"""Which person gets which message and when, and when nobody gets one."""

from dataclasses import replace

from flightmode.alert.book import CALM_S, Book, Sent, acknowledged, noted, sent, with_alert
from flightmode.alert.due import Kind, Plan, due
from flightmode.alert.signal import Level, Signal

DOWN = Signal("FM640", "", Level.ALARM, "Nothing can be saved.", "no primary", "flightmode status")
DISK = Signal("FM641", "ams", Level.WARNING, "Nothing yet.", "disk 85 % full", "df -h")
WORKED = Signal("FM642", "", Level.NEWS, "A pause of 2 s.", "ams lost power", "flightmode why")
PLAN = Plan(("owner", "deputy"), escalate_after_s=600.0, repeat_every_s=300.0)


def told(book: Book, plan: Plan, wall_s: float) -> tuple[Book, list[tuple[str, str]]]:
    """Mark the due messages as sent.  Return the new book, and each one's kind and recipient."""
    messages = due(book, plan, wall_s)
    for each in messages:
        book = sent(book, each.alert.id, Sent(each.person, wall_s, each.kind is Kind.CLEARED))
    return book, [(str(each.kind), each.person) for each in messages]


def test_an_alarm_is_repeated_and_then_the_next_person_is_called() -> None:
    book, story = noted(Book(), [DOWN], 0.0), []
    for wall_s in range(0, 901, 60):
        book, now = told(noted(book, [DOWN], wall_s), PLAN, float(wall_s))
        story += [(wall_s, *each) for each in now]
    assert story == [
        (0, "raised", "owner"),
        (300, "repeated", "owner"),
        (600, "repeated", "owner"),
        (600, "raised", "deputy"),
        (900, "repeated", "owner"),
        (900, "repeated", "deputy"),
    ]


def test_who_could_not_be_reached_yet_has_not_been_asked() -> None:
    """The time until the next person counts from the first message that was delivered."""
    book = noted(Book(), [DOWN], 0.0)
    assert [each.person for each in due(book, PLAN, 5000.0)] == ["owner"]


def test_an_alarm_does_not_wait_for_whom_nothing_reaches() -> None:
    """An unreachable person is still tried, but does not delay the call to the next one."""
    book, plan = noted(Book(), [DOWN], 0.0), replace(PLAN, people=("owner", "deputy", "third"))
    assert [each.person for each in due(book, plan, 0.0, {"owner"})] == ["owner", "deputy"]
    assert len(due(book, plan, 0.0, {"owner", "deputy", "third"})) == 3
    book = sent(book, "A1", Sent("deputy", 0.0))
    assert [each.person for each in due(book, plan, 600.0, {"owner"})] == [
        "owner",
        "deputy",
        "third",
    ]
    assert [each.person for each in due(noted(Book(), [DISK], 0.0), plan, 0.0, {"owner"})] == [
        "owner"
    ], "a warning can wait"


def test_an_acknowledged_alarm_is_silent_and_its_end_is_told_once() -> None:
    book, _ = told(noted(Book(), [DOWN], 0.0), PLAN, 0.0)
    book = acknowledged(book, "A1", "owner", 10.0)
    assert due(book, PLAN, 5000.0) == ()
    book, over = told(noted(book, [], CALM_S), PLAN, CALM_S)
    assert over == [("cleared", "owner")]
    assert due(book, PLAN, 9000.0) == ()


def test_what_was_over_before_anybody_was_told_is_told_to_nobody() -> None:
    book = noted(noted(Book(), [DOWN], 0.0), [], CALM_S)
    assert due(book, PLAN, CALM_S) == ()


def test_during_a_flight_the_deputy_is_called_first() -> None:
    book = noted(Book(), [DOWN], 0.0)
    flying = replace(PLAN, away=("owner",))
    assert [each.person for each in due(book, flying, 0.0)] == ["deputy"]


def test_a_warning_is_one_message_however_long_it_lasts() -> None:
    book, first = told(noted(Book(), [DISK], 0.0), PLAN, 0.0)
    assert first == [("raised", "owner")]
    assert due(noted(book, [DISK], 90000.0), PLAN, 90000.0) == ()


def test_news_wait_for_the_digest() -> None:
    assert due(noted(Book(), [WORKED], 0.0), PLAN, 0.0) == ()


def test_without_people_nothing_is_due() -> None:
    assert due(noted(Book(), [DOWN, DISK], 0.0), Plan(()), 0.0) == ()


def test_what_is_over_before_its_first_message_could_leave_wakes_nobody() -> None:
    """A node that was cut off could send nothing, and now it sees a healthy cluster."""
    book = noted(noted(Book(), [DOWN], 0.0), [DOWN], 20.0)
    assert due(book, PLAN, 20.0)
    assert due(noted(book, [], 25.0), PLAN, 25.0) == ()
    assert due(noted(noted(book, [], 25.0), [DOWN], 30.0), PLAN, 30.0)


def test_an_outage_that_comes_back_calls_again_although_it_was_acknowledged() -> None:
    """The person who acknowledged it was told that it was over."""
    book, _ = told(noted(Book(), [DOWN], 0.0), PLAN, 0.0)
    book = acknowledged(book, "A1", "owner", 10.0)
    book, _ = told(noted(book, [], CALM_S), PLAN, CALM_S)
    book, again = told(noted(book, [DOWN], 100.0), PLAN, 100.0)
    assert again == [("raised", "owner")]
    assert len(book.alerts) == 1
    assert told(noted(book, [DOWN], 650.0), PLAN, 650.0)[1] == [("repeated", "owner")]
    late = told(noted(book, [DOWN], 700.0), PLAN, 700.0)[1]
    assert ("raised", "deputy") in late, "its time counts from its return"


def test_a_short_failover_after_an_outage_is_no_alarm() -> None:
    patient = replace(DOWN, after_s=8.0)
    book, _ = told(noted(noted(Book(), [patient], 0.0), [patient], 20.0), PLAN, 20.0)
    book, _ = told(noted(book, [], 20.0 + CALM_S), PLAN, 20.0 + CALM_S)
    book, short = told(noted(book, [patient], 200.0), PLAN, 200.0)
    assert short == []
    assert told(noted(book, [patient], 208.0), PLAN, 208.0)[1] == [("raised", "owner")]


def test_an_alarm_in_somebody_s_hands_stays_one_until_its_end_is_told() -> None:
    """A warning has escalated to an alarm, but later checks still report it as a warning."""
    lasting = replace(DISK, alarm_after_s=1800.0)
    book, _ = told(noted(Book(), [lasting], 0.0), PLAN, 0.0)
    book, loud = told(noted(book, [lasting], 1800.0), PLAN, 1800.0)
    assert loud == [("raised", "owner")]
    question = book.alerts[0].question
    book = noted(acknowledged(book, "A1", "owner", 1810.0), [lasting], 1820.0)
    assert book.alerts[0].signal.level is Level.ALARM, "`preflight` asks for a day without one"
    assert book.alerts[0].question == question, "a link to it stays good"
    assert due(book, PLAN, 9000.0) == ()
    assert told(noted(book, [], 1900.0), PLAN, 1900.0)[1] == [("cleared", "owner")]


def test_what_somebody_took_care_of_is_an_alarm_if_it_comes_back_to_stay() -> None:
    lasting = replace(DISK, alarm_after_s=1800.0)
    book, _ = told(noted(Book(), [lasting], 0.0), PLAN, 0.0)
    book = noted(acknowledged(book, "A1", "owner", 10.0), [], 100.0)
    book, again = told(noted(book, [lasting], 400.0), PLAN, 400.0)
    assert again == [], "a warning that flaps is one message"
    assert told(noted(book, [lasting], 2200.0), PLAN, 2200.0)[1] == [("raised", "owner")]


def test_who_is_removed_while_their_alert_is_open_is_told_nothing_more() -> None:
    test = replace(DOWN, code="FM967", subject="ana 1", person="ana")
    book, _ = told(noted(Book(), [DOWN], 0.0), replace(PLAN, people=("ana", "owner")), 0.0)
    assert [each.person for each in due(with_alert(book, test, 0.0), PLAN, 0.0)] == ["owner"]
    assert due(noted(book, [], CALM_S), PLAN, CALM_S) == ()
