"""Alarms stay within ntfy's limits, in virtual time."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC
from itertools import pairwise
from typing import Any

import pytest

from flightmode.alerts.delivery import AlertDelivery
from flightmode.alerts.rules.addresses import AddressRetries, MessageUsage, check_buttons
from flightmode.alerts.rules.book import AlertBook, apply_signals
from flightmode.alerts.rules.messages import EscalationPlan
from flightmode.alerts.rules.signals import AlertLevel, AlertSignal, signals_from_findings
from flightmode.errors import NotDelivered
from tests.unit.alerts.channels.ntfy_model import DAILY_LIMIT, MIDNIGHT_S, TOO_MANY, NtfyModel
from tests.unit.alerts.several_failures_setup import Phone

HOUR_S = 3600.0
NAMES = {"jo": "Jo", "anna": "Anna"}


def alarms(*causes: str) -> list[AlertSignal]:
    return [AlertSignal("FM602", each, AlertLevel.ALARM, "Trouble.", each, "x") for each in causes]


@dataclass
class Stewards:
    """Nodes behind one IP address that take turns with the duty, and two people on one server."""

    nodes: int = 1
    round_s: float = 5.0
    plan: EscalationPlan = field(default_factory=lambda: EscalationPlan(tuple(NAMES)))
    server: NtfyModel = field(default_factory=NtfyModel)
    book: AlertBook = field(default_factory=AlertBook)

    def __post_init__(self) -> None:
        channels = {each: (self.server.channel(each),) for each in NAMES}
        self.deliveries = [AlertDelivery("shop", self.plan, NAMES, channels, UTC, (8, 0)) for _ in range(self.nodes)]

    async def run(self, signals: Sequence[AlertSignal], seconds: float = 1.0) -> None:
        """Run rounds for that long.  The duty moves each 15 s, as fast as its lease allows."""
        server = self.server
        until_s = server.wall_s + seconds
        while server.wall_s < until_s:
            found = (*signals, *signals_from_findings(check_buttons(self.book.broken_buttons, NAMES)))
            delivery = self.deliveries[int(server.wall_s // 15) % self.nodes]
            self.book = apply_signals(self.book, found, server.wall_s)
            self.book = await delivery.send_due_messages(self.book, lambda: server.wall_s, self._save)
            server.wall_s += self.round_s

    async def _save(self, book: AlertBook) -> None:
        self.book = book

    def got(self, person: str, words: str) -> list[dict[str, Any]]:
        mine = (each for each in self.server.messages if each["topic"] == person)
        return [each for each in mine if words in each["message"]]

    async def rings_at_once(self, others: Sequence[AlertSignal]) -> None:
        """Check that a new alarm leaves with the next request."""
        before = len(self.server.requests)
        await self.run([*others, *alarms("fresh")])
        assert len(self.got("jo", "fresh")) == 1
        assert self.server.requests[before] == "POST /"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hours", "round_s", "nodes"),
    [
        (6, 5, 1),
        (0.5, 1, 3),
        pytest.param(6, 1, 3, marks=pytest.mark.slow),
        pytest.param(23.9, 1, 1, marks=pytest.mark.slow),
        pytest.param(23.9, 5, 3, marks=pytest.mark.slow),
    ],
)
async def test_two_unanswered_alarms_leave_room_for_a_third(hours: float, round_s: float, nodes: int) -> None:
    night, two = Stewards(nodes, round_s), alarms("first", "second")
    await night.run(two, hours * HOUR_S)
    await night.rings_at_once(two)
    server = night.server
    print(len(server.messages), "messages,", len(server.requests), "requests,", server.most_used)
    assert server.refusals == []
    assert server.most_used < 15
    assert max(server.per_day.values()) < 150
    for person in NAMES:
        times = [each["time"] for each in night.got(person, "second") if "actions" in each]
        gaps = [later - earlier for earlier, later in pairwise([*times, server.wall_s])]
        assert gaps[:3] == [300] * 3
        assert max(gaps) <= HOUR_S
    server.press(night.got("anna", "first")[0])
    await night.run(two, 30 + round_s)
    assert [each.acknowledged_by for each in night.book.alerts] == ["Anna", None, None]


@pytest.mark.slow
async def test_a_storm_of_alarms_leaves_room_for_a_new_one_and_for_the_end() -> None:
    night = Stewards(3, 15, EscalationPlan(tuple(NAMES), escalate_after_s=30, repeat_every_s=30))
    storm = alarms(*"abcdefgh")
    await night.run(storm, HOUR_S)
    await night.rings_at_once(storm)
    await night.run([], 300)
    assert night.server.refusals == []
    ends = [each for each in night.server.messages if "actions" not in each]
    assert len(ends) == sum(len({one.person for one in each.sent}) for each in night.book.alerts)


async def test_an_alarm_that_flaps_for_hours_does_not_use_up_the_day() -> None:
    night = Stewards(round_s=30)
    for _ in range(150):
        await night.run(alarms("flaps"), 30)
        await night.run([], 90)
    await night.rings_at_once([])
    assert max(night.server.per_day.values()) < 130


async def test_a_repeat_beyond_the_budget_goes_to_the_next_address_and_blames_nobody() -> None:
    night, other = Stewards(plan=EscalationPlan(("jo",))), Phone()
    (delivery,) = night.deliveries
    (ntfy,) = delivery.channels["jo"]
    night.book = AlertBook(spent=(MessageUsage(ntfy.label, MIDNIGHT_S, 200),))
    await night.run(alarms("first"), 400)
    assert (len(night.server.messages), delivery.can_deliver(night.server.wall_s)) == (1, True)
    delivery.channels = {"jo": (ntfy, other)}
    await night.run(alarms("first"))
    assert (len(night.server.messages), len(other.notes)) == (1, 1)
    assert [each.why for each in delivery.pop_delivery_outcomes()] == [""]


async def test_one_request_polls_both_people_and_an_answer_spares_the_repeat() -> None:
    night = Stewards()
    await night.run(alarms("first"), 900)
    assert night.server.requests[-1] == "GET /anna-answers,jo-answers/json"
    before = len(night.server.messages)
    night.server.wall_s += 10
    night.server.press(night.got("jo", "first")[0])
    await night.run(alarms("first"))
    assert (night.book.alerts[0].acknowledged_by, len(night.server.messages)) == ("Jo", before)


async def test_polls_give_way_when_others_use_up_the_requests() -> None:
    night = Stewards(round_s=1, plan=EscalationPlan(("jo",)))
    server = night.server
    await night.run(alarms("first"), 15)
    for _ in range(70):
        await server.exchange("GET", "/other/json")
    server.refusals.clear()
    server.requests.clear()
    await night.run(alarms("first", "fresh"), 55)
    assert (server.requests, server.refusals) == (["POST /"] * 2, [TOO_MANY])
    assert night.got("jo", "fresh")[0]["time"] == MIDNIGHT_S + 20


async def test_a_refused_poll_is_not_repeated_for_a_minute() -> None:
    night = Stewards(round_s=1)
    await night.run(alarms("first"))
    night.server.burst = 0
    await night.run(alarms("first"), 121)
    assert night.server.refusals == [TOO_MANY] * 3


async def test_at_the_daily_limit_the_alarm_waits_for_midnight_utc() -> None:
    night = Stewards(plan=EscalationPlan(("jo",)), server=NtfyModel(MIDNIGHT_S - 900))
    night.server.per_day[night.server.wall_s // 86400] = 250
    await night.run(alarms("first"), 890)
    assert night.server.refusals == [DAILY_LIMIT] * 2
    assert "daily limit" in night.deliveries[0].pop_delivery_outcomes()[0].why
    await night.run(alarms("first"), 20)
    assert len(night.got("jo", "first")) == 1


async def test_an_alarm_arrives_when_its_address_works_again_after_hours() -> None:
    night = Stewards(round_s=60, plan=EscalationPlan(("jo",)))
    night.server.unwritable.add("jo")
    await night.run(alarms("first"), 600)
    assert len(night.server.requests) == 4
    await night.run(alarms("first"), 3 * HOUR_S)
    assert len(night.server.requests) == 4 + 18
    night.server.unwritable.clear()
    await night.run(alarms("first"), 600)
    assert night.got("jo", "first")


async def test_a_refusal_does_not_delay_a_new_alarm() -> None:
    night = Stewards(round_s=60, plan=EscalationPlan(("jo",)))
    night.server.unwritable.add("jo")
    await night.run(alarms("first"), 600)
    night.server.unwritable.clear()
    await night.rings_at_once(alarms("first"))
    await night.run(alarms("first", "fresh"))
    assert night.got("jo", "first")


def test_a_refused_text_is_given_up_until_the_address_works_again() -> None:
    retries, tries = AddressRetries(), 0
    for wall_s in range(0, 6 * 3600, 60):
        if retries.blocking_failure("A1", wall_s) is None:
            tries += 1
            retries.record_failure("A1", NotDelivered("no", refused=True, status=400), wall_s)
    retries.record_success()
    assert (tries, retries.blocking_failure("A1", 6 * HOUR_S)) == (8, None)


@pytest.mark.parametrize(
    ("rule", "words"),
    [("unreadable", "let Flightmode read"), ("unwritable", "let the button write to")],
)
async def test_a_forbidden_answers_topic_is_a_warning_and_spoils_no_other(rule: str, words: str) -> None:
    night = Stewards(plan=EscalationPlan(tuple(NAMES), escalate_after_s=30))
    forbidden: set[str] = getattr(night.server, rule)
    forbidden.add("anna-answers")
    await night.run(alarms("first", "second"), 200)
    (warning,) = night.got("jo", "FM963")
    assert "Anna" in warning["title"]
    assert f"{words} the topic that ends in -answers: HTTP 403" in warning["message"]
    assert len(night.server.refusals) <= 3
    night.server.press(night.got("jo", "first")[0])
    await night.run(alarms("first", "second"), 65)
    assert night.book.alerts[0].acknowledged_by == "Jo"
    broken = night.book
    forbidden.clear()
    await night.run(alarms("second"), 150)
    assert night.book.broken_buttons == ()
    night.book = replace(broken, alerts=())
    night.deliveries[0].fingerprints = {"anna": "new addresses"}
    await night.run([])
    assert night.book.broken_buttons == ()


async def test_the_button_of_an_address_with_a_token_is_checked_before_the_first_alarm() -> None:
    """A server that was set up for a button with the token refuses the anonymous one."""
    night = Stewards(round_s=60)
    server = night.server
    night.deliveries[0].channels = {
        "jo": (server.channel("jo", "tk_1"),),
        "anna": (server.channel("anna"),),
    }
    server.unwritable.add("jo-answers")
    await night.run([], 300)
    assert server.requests == ["GET /jo-answers/json", "POST /jo-answers", "POST /"]
    assert night.got("jo", "FM963")
    server.unwritable.clear()
    await night.run([], 3 * HOUR_S)
    assert (len(server.requests), night.book.alerts[0].is_open) == (5, False)
