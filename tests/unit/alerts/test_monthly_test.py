"""The monthly test, and what the outside heartbeat reports while nobody can be reached."""

from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from flightmode.alerts.duty import AlertsDuty
from flightmode.alerts.rules.addresses import DeliveryFailure, update_delivery_failures
from flightmode.alerts.rules.book import AlertBook
from flightmode.alerts.rules.reachability import is_nobody_reachable, last_test_result
from flightmode.model.monitoring.external_service_probes import NodeProofs, ServiceProof
from flightmode.model.text.time_units import DAY_S, HOUR_S
from flightmode.store import codec
from flightmode.store.alert_requests import Acknowledgement, OwnerFlight, ReachTest
from tests.contract.alerting_setup import no_waiting
from tests.unit.alerts.several_failures_setup import Night, Phone

__all__ = ["no_waiting"]
TOKYO = ZoneInfo("Asia/Tokyo")


@dataclass
class Months:
    """A healthy cluster.  Each round is run by a steward that has just started, on the next node."""

    night: Night
    people: tuple[str, ...] = ("jo", "anna")
    answering: list[Phone] = field(default_factory=list)
    marks: dict[str, str] = field(default_factory=dict)
    second_phone: Phone | None = None
    rung: list[tuple[str, float]] = field(default_factory=list)
    """The recipient and the time of each message of a monthly test."""
    rounds: int = 0

    def steward(self) -> AlertsDuty:
        self.rounds += 1
        duty = self.night.steward(("ams", "fra", "wit")[self.rounds % 3], self.people)
        duty._delivery.plan = replace(duty._delivery.plan, has_heartbeat=True)
        duty._delivery.zone = TOKYO
        duty._delivery.fingerprints = self.marks
        if self.second_phone is not None:
            duty._delivery.channels = {"jo": (self.night.jo, self.second_phone)}
        return duty

    async def passes(self, for_s: float, step_s: float = 3 * HOUR_S) -> None:
        phones = {"jo": self.night.jo, "anna": self.night.anna}
        for _ in range(int(for_s / step_s)):
            before = {person: len(phone.notes) for person, phone in phones.items()}
            await self.night.looks(self.steward(), after_s=step_s)
            self.night.cluster.book = codec.load(AlertBook, codec.dump(self.night.book))
            for person, phone in phones.items():
                for note in phone.notes[before[person] :]:
                    if "monthly test" in note.title:
                        self.rung.append((person, self.night.cluster.wall))
                        if any(phone is other for other in self.answering):
                            phone.pressed.add(note.question)

    @property
    def is_unheard(self) -> bool:
        return is_nobody_reachable(self.night.book, (), self.people, self.night.cluster.wall)


@pytest.fixture
def months(tmp_path: Path) -> Months:
    night = Night(tmp_path)
    return Months(night, answering=[night.jo, night.anna])


@pytest.mark.slow
async def test_each_person_is_tested_once_a_month_by_day_and_on_a_day_of_their_own(months: Months) -> None:
    upgraded_s = months.night.cluster.wall
    await months.passes(42 * DAY_S)
    assert [person for person, _ in months.rung] == ["jo", "anna", "jo", "anna"]
    times = [datetime.fromtimestamp(wall_s, TOKYO) for _, wall_s in months.rung]
    assert all(10 <= time.hour < 18 for time in times)
    assert len({time.date() for time in times}) == 4
    assert months.rung[0][1] - upgraded_s > 7 * DAY_S
    assert 28 * DAY_S < months.rung[2][1] - months.rung[0][1] < 30 * DAY_S
    assert {note.title for note in months.night.jo.notes} == {
        "shop: This is the monthly test: please acknowledge it.",
        "shop: resolved",
    }


@pytest.mark.slow
async def test_a_new_phone_is_noticed_and_the_deputy_is_told(months: Months) -> None:
    months.answering = [months.night.anna]
    await months.passes(10 * DAY_S)
    (warning,) = [note for note in months.night.anna.notes if "Jo has not answered the monthly test" in note.body]
    assert not warning.loud
    await months.passes(8 * DAY_S)
    assert any(note.loud and "Jo has not answered" in note.body for note in months.night.anna.notes)
    assert all(9 <= datetime.fromtimestamp(wall_s, TOKYO).hour < 21 for _, wall_s in months.rung)
    assert not months.is_unheard
    months.answering.append(months.night.jo)
    await months.passes(2 * DAY_S)
    assert not any(alert.is_open for alert in months.night.book.alerts)


async def test_a_lone_owner_hears_of_it_at_their_other_address_and_from_the_heartbeat(months: Months) -> None:
    months.people = ("jo",)
    months.answering = []
    months.second_phone = Phone()
    await months.passes(9.5 * DAY_S)
    assert "Real alarms go to your first address" in months.second_phone.notes[0].body
    assert "first address" not in months.night.jo.notes[0].body
    assert "flightmode people test" not in months.night.jo.notes[0].body, "that would ring everybody"
    assert not months.is_unheard
    await months.passes(2 * DAY_S)
    assert months.is_unheard
    months.answering = [months.night.jo]
    await months.passes(2 * DAY_S)
    assert not months.is_unheard


@pytest.mark.slow
async def test_a_flight_ends_the_test_until_the_landing(months: Months) -> None:
    months.answering = []
    await months.passes(8 * DAY_S)
    assert months.rung
    months.rung.clear()
    cluster = months.night.cluster
    flight = OwnerFlight(cluster.wall, cluster.wall + 5 * DAY_S, "operator")
    cluster.wish = flight
    await months.passes(5 * DAY_S)
    assert (months.rung, months.is_unheard) == ([], False)
    cluster.wish = replace(flight, landed_wall_s=cluster.wall)
    await months.passes(DAY_S)
    assert months.rung


@pytest.mark.slow
@pytest.mark.parametrize("alarm", ["outage", "people test"])
async def test_only_an_answer_that_preflight_counts_puts_the_test_off(months: Months, alarm: str) -> None:
    night = months.night
    months.marks = {"jo": "old"}
    await months.passes(5 * DAY_S)
    if alarm == "outage":
        await night.outage(months.steward())
    else:
        night.cluster.wish = ReachTest("t1", night.cluster.wall)  # type: ignore[assignment]
        await night.looks(months.steward())
    night.jo.pressed.update(note.question for note in night.jo.notes)
    await night.looks(months.steward(), after_s=30)
    await night.passes(months.steward())
    await months.passes(6 * DAY_S)
    assert [person for person, _ in months.rung] == (["jo", "anna"] if alarm == "outage" else ["anna"])
    assert last_test_result(night.book, "jo").answered_wall_s is not None
    months.rung.clear()
    months.marks = {"jo": "new"}
    await months.passes(9 * DAY_S)
    assert [person for person, _ in months.rung] == ["jo"]


async def _await_first_try(months: Months, phone: Phone) -> list[float]:
    """Let the phone's service refuse, until its first test.  Return the growing list of the tries' times."""
    tries_s: list[float] = []
    phone.refuses = True
    phone.on_send = lambda: tries_s.append(months.night.cluster.wall)
    for _ in range(80):
        if not tries_s:
            await months.passes(3 * HOUR_S)
    return tries_s


@pytest.mark.slow
async def test_a_short_outage_of_the_service_only_delays_the_test(months: Months) -> None:
    """The deputy gets no other message that could show that the service is back."""
    await _await_first_try(months, months.night.anna)
    months.night.anna.refuses = False
    await months.passes(1200, step_s=60)
    assert [person for person, _ in months.rung] == ["jo", "anna"]
    assert not any("can't be reached" in note.body for note in months.night.jo.notes)


@pytest.mark.slow
async def test_a_dead_address_is_reported_and_tried_ever_more_seldom(months: Months) -> None:
    """Each failure passes the duty to another node."""
    tries_s = await _await_first_try(months, months.night.anna)
    await months.passes(DAY_S, step_s=600)
    assert 5 <= len(tries_s) <= 12
    assert any("Anna can't be reached" in note.body for note in months.night.jo.notes)


def test_one_reachable_person_is_enough_for_the_heartbeat() -> None:
    book = AlertBook(troubles=(DeliveryFailure("jo", 0.0, "HTTP 410", sure=True),))
    assert [is_nobody_reachable(book, (), people, DAY_S) for people in (["jo"], ["jo", "anna"])] == [True, False]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("by", "is_skipped"),
    [
        ("operator", True),
        ("ams", True),
        ("token from 10.0.0.9", True),
        ("deputy.jo", True),
        ("Anna", False),
        ("deputy.anna", False),
    ],
)
async def test_anybody_but_another_deputy_can_skip_a_test(months: Months, by: str, is_skipped: bool) -> None:
    months.people = ("jo",)
    months.answering = []
    await months.passes(8 * DAY_S)
    (test,) = months.night.book.alerts
    months.night.cluster.wish = Acknowledgement(test.id, by, months.night.cluster.wall)
    months.rung.clear()
    await months.passes(2 * DAY_S)
    assert (not months.rung) is is_skipped
    assert months.night.book.alerts[0].acknowledged_by is None


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("minutes", "is_reported"), [(3, False), (11, False), (30, True)])
async def test_only_a_long_failure_of_all_addresses_counts_and_it_ends_by_itself(
    months: Months, minutes: int, is_reported: bool
) -> None:
    night = months.night
    night.jo.refuses = True
    night.anna.refuses = True
    await night.outage(months.steward())
    await night.passes(months.steward())
    verdicts = []
    for minute in range(2, 40):
        # Only the deputy's service comes back, and no alarm is left that would show it.
        night.anna.refuses = minute < minutes
        await months.passes(50, step_s=50)
        verdicts.append(months.is_unheard)
    assert (any(verdicts), verdicts[-1]) == (is_reported, False)


def test_the_outage_of_a_second_address_counts_from_its_own_start() -> None:
    by_mail = DeliveryFailure("jo", 0.0, "HTTP 410", by="mailto", sure=True)
    troubles = update_delivery_failures((by_mail,), [DeliveryFailure("jo", DAY_S, "down")], "ams")
    troubles = update_delivery_failures(troubles, [DeliveryFailure("jo", DAY_S + 60, "down")], "ams")
    verdicts = [is_nobody_reachable(AlertBook(troubles=troubles), (), ["jo"], DAY_S + s) for s in (899, 900)]
    assert verdicts == [False, True]


def test_the_tries_of_the_nodes_show_it_without_any_message() -> None:
    failing = ServiceProof("send alerts to jo", 180.0, 1000.0, 9, "HTTP 410")

    def judge(wall_s: float, *proofs: ServiceProof) -> bool:
        return is_nobody_reachable(AlertBook(), [NodeProofs("n", (proof,)) for proof in proofs], ["jo"], wall_s)

    assert not judge(2000, failing)
    assert judge(2100, failing)
    assert judge(2100, failing, ServiceProof(failing.need, 180.0, 500.0)), "a dead node's old success is no help"
    assert not judge(2100, failing, ServiceProof(failing.need, 180.0, 2050.0))
    assert not judge(2100, replace(failing, need="use the backup storage"))
