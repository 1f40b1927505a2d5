"""Decisions that depend on the round trip to the other nodes."""

from dataclasses import replace

import pytest

from flightmode.decide.member_record import add_publish_if_due
from flightmode.decide.operator_requests import build_planned_stop
from flightmode.model.cluster.action import Detach, Publish
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.heartbeat import ReceivedHeartbeats, RoundTrip
from flightmode.model.cluster.view import View
from tests.unit.views import NOW_S, POLICY, view


def far(ms: int, me: str = "ams", **changes: object) -> View:
    trips = (RoundTrip("other", ms), RoundTrip("wit", 1))
    return view(me, listening=ReceivedHeartbeats(round_trips=trips), **changes)


@pytest.mark.parametrize(("ms", "settle_s", "on_the_way_s"), [(4, 0.5, 0.0), (100, 1.5, 0.4), (900, 2.0, 0.5)])
def test_open_transactions_get_longer_with_the_distance(ms: int, settle_s: float, on_the_way_s: float) -> None:
    stop = build_planned_stop(far(ms))
    assert (stop.settle_s, stop.on_the_way_s) == pytest.approx((settle_s, on_the_way_s))


def test_the_wait_leaves_a_switchover_half_of_its_time() -> None:
    stop = build_planned_stop(far(100, policy=replace(POLICY, switchover_patience_s=3.0)))
    assert stop.settle_s + stop.on_the_way_s == pytest.approx(1.5)


def test_a_standby_waits_for_no_transaction() -> None:
    stop = build_planned_stop(far(100, "fra"))
    assert (stop.settle_s, stop.on_the_way_s) == (0.0, 0.0)


@pytest.mark.parametrize(
    ("ms", "urgent", "age_s", "published"),
    [
        (1, True, 1.1, True),
        (100, False, 1.1, True),
        (100, True, 1.6, False),
        (100, True, 1.7, True),
    ],
)
def test_an_urgent_step_puts_the_record_off_but_keeps_it_fresh(
    ms: int, urgent: bool, age_s: float, published: bool
) -> None:
    about = far(ms, "fra")
    memory = replace(about.memory, published_s=NOW_S - age_s)
    decision = add_publish_if_due(about, Decision("rule", "why", (Detach(4),) * urgent, memory, 0.1, None))
    records = [each.member for each in decision.actions if isinstance(each, Publish)]
    assert [each.round_trips for each in records] == [about.listening.round_trips] * published
