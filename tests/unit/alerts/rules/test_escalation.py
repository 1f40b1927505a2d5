"""What reaches the phones over weeks, if nobody fixes a problem."""

from dataclasses import dataclass, field, replace
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from flightmode.alerts.rules.addresses import DeliveryFailure
from flightmode.alerts.rules.availability import ServiceLevel
from flightmode.alerts.rules.book import (
    Alert,
    AlertBook,
    SentMessage,
    clamp_future_times,
    record_acknowledgement,
    record_sent_message,
)
from flightmode.alerts.rules.messages import AlertMessageKind, EscalationPlan, list_due_messages, render_message
from flightmode.alerts.rules.observation import ClusterObservation, apply_observation
from flightmode.alerts.rules.offline import merge_alerts
from flightmode.alerts.rules.signals import AlertLevel, AlertSignal, build_signal, no_agent_answers_signal
from flightmode.model.monitoring.finding import Finding, Level
from flightmode.model.text.time_units import HOUR_S
from flightmode.store import codec

ZONE = ZoneInfo("Asia/Tokyo")
MIDNIGHT_S = datetime(2027, 1, 4, tzinfo=ZONE).timestamp()
DECAY = AlertSignal("FM000", "", AlertLevel.WARNING, "", "It decays.", "flightmode status")
URGENT = replace(DECAY, alarm_after_s=1800.0)
WEEK = 7 * 24


def ending(hour: float) -> AlertSignal:
    return replace(DECAY, hurts_at_wall_s=MIDNIGHT_S + hour * HOUR_S)


@dataclass
class Phones:
    """Times are hours since a midnight of the owner."""

    hour: float = 12
    people: tuple[str, ...] = ("jo",)
    answers: bool = False
    book: AlertBook = field(default_factory=AlertBook)
    loud: list[float] = field(default_factory=list)
    quiet: list[float] = field(default_factory=list)

    @property
    def alert(self) -> Alert:
        return self.book.alerts[-1]

    @property
    def wall_s(self) -> float:
        return MIDNIGHT_S + self.hour * HOUR_S

    def watch(self, *signals: AlertSignal, until: float, step: float = 1) -> Phones:
        look = ClusterObservation(signals, ServiceLevel.SERVED, sure=True, served=True)
        while self.hour < until:
            self.book = apply_observation(self.book, look, self.wall_s)
            for each in list_due_messages(self.book, EscalationPlan(self.people, zone=ZONE), self.wall_s):
                sent = SentMessage(each.person, self.wall_s, each.kind is AlertMessageKind.CLEARED)
                self.book = record_sent_message(self.book, each.alert.id, sent)
                (self.loud if render_message(each, "shop", ZONE).loud else self.quiet).append(self.hour)
                if self.answers:
                    self.book = record_acknowledgement(self.book, each.alert.id, "Jo", self.wall_s)
            self.hour += step
        return self


def test_a_warning_comes_again_and_rings_after_a_week_by_day() -> None:
    got = Phones(2).watch(DECAY, until=WEEK + 34)
    assert got.quiet == [2, 72 + 9, 144 + 9]
    assert got.loud == [WEEK + 9, WEEK + 13, WEEK + 17, WEEK + 33]


def test_the_age_counts_from_the_start_that_the_rule_knows() -> None:
    assert Phones(WEEK + 12).watch(replace(DECAY, since_wall_s=MIDNIGHT_S), until=WEEK + 13).loud


@pytest.mark.slow
@pytest.mark.parametrize("answers", [False, True])
def test_a_far_deadline_rings_in_its_last_week_and_not_before(answers: bool) -> None:
    assert Phones(answers=answers).watch(ending(40 * 24), until=34 * 24).loud[0] == 33 * 24 + 9


@pytest.mark.slow_but_first
@pytest.mark.parametrize("hour", range(0, 24, 3))
def test_damage_that_grows_rings_within_a_day_and_daily_whatever_people_answer(hour: int) -> None:
    loud = Phones(hour, answers=True).watch(ending(hour), until=hour + 72).loud
    assert 6 <= loud[0] - hour <= 18
    assert 9 <= loud[0] % 24 < 21
    assert loud == [loud[0], loud[0] + 24, loud[0] + 48]


def test_a_deadline_that_is_always_now_counts_as_passed() -> None:
    got = Phones(answers=True)
    while got.hour < 48:
        got.watch(ending(got.hour), until=got.hour + 1)
    assert got.loud == [18, 42]


@pytest.mark.slow
def test_an_acknowledgement_leaves_half_of_the_time() -> None:
    assert Phones(0, answers=True).watch(ending(WEEK + 9), until=WEEK - 12).loud == [9, 96 + 9, 144 + 9]


@pytest.mark.slow_but_first
@pytest.mark.parametrize("hour", range(0, 24, 2))
def test_an_owner_who_answers_each_alarm_is_called_on_the_last_day_and_never_at_night(hour: int) -> None:
    loud = Phones(answers=True).watch(ending(WEEK + hour), until=WEEK + hour).loud
    assert all(9 <= each % 24 < 21 for each in loud)
    assert WEEK + hour - loud[-1] <= 24


def test_a_deadline_that_jumps_into_the_night_ends_an_acknowledgement() -> None:
    assert Phones(answers=True).watch(ending(WEEK), until=48).watch(ending(52), until=52).loud == [18, 48]


def test_a_deadline_before_the_morning_rings_at_night_unless_it_was_ignored_by_day() -> None:
    assert Phones(0).watch(ending(4), until=4).loud == [2]
    assert Phones(0).watch(ending(28), until=32).loud == [9, 13, 17]


@pytest.mark.slow_but_first
@pytest.mark.parametrize("answers", [False, True])
def test_a_choice_is_told_once(answers: bool) -> None:
    got = Phones(answers=answers).watch(replace(DECAY, chosen=True), until=365 * 24, step=24)
    assert (got.quiet, got.loud) == ([12], [])


@pytest.mark.slow
def test_an_acknowledged_old_warning_rings_each_week() -> None:
    assert Phones(answers=True).watch(DECAY, until=3 * WEEK).loud == [WEEK + 12, 2 * WEEK + 12]


def test_an_acknowledged_urgent_problem_rings_on_the_morning_after_a_day() -> None:
    assert Phones(2, answers=True).watch(URGENT, until=60).loud == [33, 57]
    outage = replace(no_agent_answers_signal(["ams"]), after_s=0.0)
    assert Phones(2, answers=True).watch(outage, until=60).loud == [2, 33, 57]


def test_an_outage_that_returns_after_its_reminder_rings_at_night() -> None:
    outage = replace(no_agent_answers_signal(["ams"]), after_s=0.0)
    got = Phones(2, answers=True).watch(outage, until=28, step=0.25).watch(until=28.25, step=0.25)
    assert got.watch(outage, until=29).loud == [2, 28.25]


@pytest.mark.parametrize("worse", [URGENT, replace(DECAY, level=AlertLevel.ALARM)])
def test_a_slow_alarm_that_turns_urgent_rings_at_night_although_it_was_acknowledged(worse: AlertSignal) -> None:
    got = Phones(answers=True).watch(DECAY, until=WEEK + 26).watch(worse, until=WEEK + 30)
    assert got.loud == [WEEK + 12, WEEK + 26]


@pytest.mark.parametrize("answers", [False, True])
def test_a_flapping_problem_sends_what_a_steady_one_sends(answers: bool) -> None:
    got = Phones(answers=answers)
    while got.hour < 48:
        got.watch(ending(0), until=got.hour + 0.25, step=0.25).watch(until=got.hour + 0.25, step=0.25)
    steady = Phones(answers=answers).watch(ending(0), until=48)
    assert (got.loud, got.quiet) == (steady.loud, steady.quiet)
    assert got.watch(until=60).quiet == [12, 57], "its end is told once"


@pytest.mark.slow
def test_ten_ignored_problems_fit_into_the_budget_and_the_book_does_not_grow() -> None:
    signals = [replace(ending(0), subject=str(each)) for each in range(10)]
    got = Phones(people=("jo", "anna")).watch(*signals, until=72)
    size, sent = len(codec.dump(replace(got.book, stretches=()))), len(got.loud)
    got.watch(*signals, until=72 + WEEK)
    assert len(got.loud) - sent == 7 * 60
    assert len(codec.dump(replace(got.book, stretches=()))) == size
    assert codec.load(AlertBook, codec.dump(got.book)) == got.book


def test_a_slow_alarm_passes_over_a_dead_address() -> None:
    book = AlertBook(troubles=(DeliveryFailure("jo", 0.0, "refused", sure=True),))
    got = Phones(people=("jo", "anna"), book=book).watch(ending(0), until=48)
    assert {each.person for each in got.alert.sent} == {"anna"}


def test_neither_an_old_button_nor_an_old_copy_silences_the_next_call() -> None:
    got = Phones(answers=True).watch(ending(0), until=20)
    old, got.answers = got.alert, False
    new = got.watch(ending(0), until=44).alert
    assert new.acknowledged_by is None
    assert new.acknowledgement_id != old.acknowledgement_id
    assert merge_alerts(old, new) == merge_alerts(new, old) == new


def test_two_nodes_that_escalate_one_after_the_other_share_the_acknowledgement() -> None:
    first = Phones().watch(URGENT, until=13)
    second = Phones(15, people=(), book=first.book).watch(URGENT, until=16)
    first.answers = True
    merged = merge_alerts(first.watch(URGENT, until=14).alert, second.alert)
    assert (merged.acknowledged_by, merged.sent) == ("Jo", first.alert.sent)


def test_an_escalation_can_be_acknowledged_after_the_clock_was_set_back() -> None:
    book = clamp_future_times(Phones().watch(ending(0), until=20).book, MIDNIGHT_S)
    assert book.alerts[0].asked_wall_s <= MIDNIGHT_S


@pytest.mark.parametrize("hour", [2, 6, 9])
def test_no_acknowledgement_covers_the_last_evening(hour: int) -> None:
    loud = Phones(answers=True).watch(ending(72 + hour), until=72).loud
    assert 48 + 17 <= loud[-1] < 48 + 21


def test_an_acknowledgement_ends_with_its_deadline_and_the_next_lasts_a_day() -> None:
    loud = Phones(answers=True).watch(ending(39), until=64).loud
    assert loud[-3:] == [38, 39, 63]


@pytest.mark.parametrize("answers", [False, True])
def test_a_deadline_that_jumps_into_this_night_rings_whatever_people_heard_by_day(answers: bool) -> None:
    got = Phones(4, answers=answers).watch(ending(WEEK), until=25).watch(ending(28), until=28)
    assert [each for each in got.loud if each >= 21] == [25]


def test_a_new_deadline_just_after_the_morning_leaves_time_for_the_repair() -> None:
    assert Phones(0).watch(ending(9.1), until=9).loud == [5]


def test_the_next_person_is_called_before_a_near_deadline() -> None:
    got = Phones(0, people=("jo", "anna")).watch(ending(4), until=4)
    assert {each.person for each in got.alert.sent} == {"jo", "anna"}


@pytest.mark.parametrize(("away", "loud"), [(2, [WEEK + 12]), (22, [])])
def test_a_warning_that_is_away_each_day_ages_if_it_is_mostly_there(away: int, loud: list[int]) -> None:
    got = Phones()
    for _ in range(8):
        got.watch(DECAY, until=got.hour + 24 - away, step=2).watch(until=got.hour + away, step=2)
    assert got.loud[:1] == loud


def test_a_problem_that_returns_days_after_its_repair_is_new() -> None:
    got = Phones().watch(DECAY, until=WEEK, step=12).watch(until=WEEK + 36, step=12)
    assert not got.watch(DECAY, until=WEEK + 40).loud


@pytest.mark.parametrize("answered_s", [None, MIDNIGHT_S])
def test_an_old_warning_gets_its_week_after_an_upgrade(answered_s: float | None) -> None:
    old = Alert("A1", DECAY, MIDNIGHT_S, MIDNIGHT_S, sent=(SentMessage("jo", MIDNIGHT_S),))
    book = AlertBook((replace(old, acknowledged_by="Jo" if answered_s else None, acknowledged_wall_s=answered_s),))
    assert Phones(9 * WEEK + 12, book=book).watch(DECAY, until=10 * WEEK + 13, step=12).loud == [10 * WEEK + 12]


def test_an_acknowledged_alarm_does_not_ring_during_an_upgrade() -> None:
    alarm = replace(DECAY, level=AlertLevel.ALARM)
    book = record_acknowledgement(AlertBook((Alert("A1", alarm, MIDNIGHT_S, MIDNIGHT_S),)), "A1", "Jo", MIDNIGHT_S)
    assert Phones(WEEK + 12, book=book).watch(alarm, until=WEEK + 37).loud == [WEEK + 36]


def test_a_slow_alarm_is_slow_again_after_an_older_steward_had_the_book() -> None:
    got = Phones().watch(ending(0), until=20)
    was = got.alert
    got.book = replace(got.book, alerts=(Alert(was.id, was.signal, was.raised_wall_s, was.seen_wall_s, sent=was.sent),))
    assert got.watch(ending(0), until=34).loud == [18, 33]


def test_a_note_does_not_keep_a_warning_of_the_same_thing_from_escalating() -> None:
    assert not build_signal(
        *(Finding("FM000", level, "It decays.", "") for level in (Level.NOTE, Level.WARNING))
    ).chosen


def test_an_alarm_that_returns_after_its_reminder_wakes_people() -> None:
    alarm = replace(DECAY, level=AlertLevel.ALARM)
    got = Phones(2, answers=True).watch(alarm, until=28, step=0.25).watch(until=28.25, step=0.25)
    assert got.watch(alarm, until=29).loud == [2, 28.25]


def test_an_acknowledged_urgent_deadline_wakes_people_once_more() -> None:
    assert Phones(0, answers=True).watch(replace(ending(6), level=AlertLevel.ALARM), until=6).loud == [0, 3]


def test_a_near_deadline_wakes_people_before_midnight_too() -> None:
    assert Phones(21).watch(ending(25), until=25).loud == [23]


def test_a_slow_alarm_tries_the_only_address_although_it_has_failed() -> None:
    book = AlertBook(troubles=(DeliveryFailure("jo", 0.0, "refused", sure=True),))
    assert Phones(book=book).watch(ending(0), until=13 + 6).loud == [18]


def test_a_forecast_that_swings_by_hours_wakes_nobody() -> None:
    assert Phones(4).watch(ending(42), until=26).watch(ending(30), until=30).loud == [10, 14, 18]


@pytest.mark.slow_but_first
@pytest.mark.parametrize("answers", [False, True])
@pytest.mark.parametrize("ends", [74, 3 * WEEK + 2])
def test_a_threshold_on_the_way_to_a_known_deadline_wakes_nobody_before_it(ends: int, answers: bool) -> None:
    got = Phones(answers=answers).watch(ending(ends), until=50)
    got.watch(replace(ending(ends), level=AlertLevel.ALARM), until=ends + 1)
    assert 57 in got.loud
    assert [each for each in got.loud if not 9 <= each % 24 < 21] == [ends]


@pytest.mark.parametrize(("since", "told", "ends"), [(12, 70, 55), (12, 9 * WEEK, 2 * WEEK), (49, 74, 74)])
def test_a_threshold_that_is_passed_suddenly_rings_at_night(since: int, told: int, ends: int) -> None:
    got = Phones(since, answers=True).watch(ending(told), until=50)
    assert 50 in got.watch(replace(ending(ends), level=AlertLevel.ALARM), until=51).loud
