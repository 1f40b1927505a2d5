"""One outage is one alert, from the first harm until customers are served again."""

from dataclasses import replace

import pytest

from flightmode.alerts.rules.book import Alert, AlertBook, SentMessage
from flightmode.alerts.rules.messages import EscalationPlan
from flightmode.alerts.rules.observation import _track_pending_outage
from flightmode.alerts.rules.offline import OfflineBook, merge_offline_book, merge_peer_messages
from flightmode.alerts.rules.signals import PERHAPS, STOPPED, AlertLevel, AlertSignal
from flightmode.health.finding import Finding
from flightmode.store import codec
from tests.unit.alerts.rules.watch import ERRORS, LOST, STARTING, UNSEEN, WAITS, Watch


@pytest.mark.parametrize("has_etcd", [True, False])
def test_an_outage_whose_causes_change_rings_once_and_ends_once(has_etcd: bool) -> None:
    watch = Watch(has_etcd=has_etcd)
    assert watch.sees("stopped", LOST, for_s=8) == []
    (alarm,) = watch.sees("stopped", LOST, for_s=52)
    assert watch.sees("stopped", STARTING, for_s=20) + watch.sees("hurt", ERRORS, for_s=21) == []
    (alert,) = watch.book.alerts
    assert watch.book.find_alert("FM653") == watch.book.find_alert("FM682") == alert
    assert alert.acknowledgement_id == alarm.question
    assert watch.sees("served", for_s=59) == []
    (end,) = watch.sees("served", for_s=1)
    assert end.body.startswith(
        "Your customers got errors or had to wait for 100 s. For part of that time they "
        f"{'' if has_etcd else 'probably '}could not save anything.\nIt ended at 01 Jan 00:01 UTC."
    )
    assert ERRORS.what not in end.body
    assert codec.load(AlertBook, codec.dump(watch.book)) == watch.book


def test_measured_harm_rings_three_seconds_after_the_first_look_with_all_its_causes() -> None:
    watch = Watch()
    restart = replace(ERRORS, remedy="systemctl restart flightmode-proxy")
    (alarm,) = watch.sees("hurt", restart, WAITS, for_s=4)
    assert alarm.body.splitlines()[1:3] == [f"- {WAITS.what}", f"Run on web: {restart.remedy}"]
    assert watch.book.find_alert("FM975") is not None


@pytest.mark.parametrize("finding", [WAITS, STARTING])
def test_harm_that_comes_and_goes_rings_and_stays_one_alert(finding: Finding) -> None:
    watch = Watch()
    for _ in range(12):
        watch.sees("hurt", finding, for_s=2)
        watch.sees("served", for_s=18)
    assert [each.loud for each in watch.texts] == [True]
    assert [each.count for each in watch.book.alerts] == [1]
    (end,) = watch.sees("served", for_s=120)
    assert ", on and off." in end.body


def test_quick_failovers_ring_nobody_and_leave_no_alert() -> None:
    watch = Watch()
    watch.sees("stopped", STARTING, for_s=4)
    watch.sees("hurt", WAITS, for_s=2)
    watch.sees("served", for_s=20)
    watch.sees("stopped", STARTING, for_s=2)
    watch.sees("served", for_s=61)
    assert (watch.texts, watch.book.alerts, watch.book.pending) == ([], (), None)


def test_a_recent_failover_does_not_delay_the_alarm_for_an_outage_that_is_seen_late() -> None:
    watch = Watch()
    watch.sees("stopped", STARTING, for_s=1)
    watch.sees("served", for_s=15)
    assert watch.book.pending is not None
    late, wall_s = replace(watch.book.pending.signal, lasted_s=5.0), watch.book.looked_wall_s + 16
    pending = _track_pending_outage(watch.book, late, wall_s)
    assert pending is not None
    assert pending.raised_wall_s == wall_s - 5


@pytest.mark.slow
def test_a_moment_without_a_primary_after_the_recovery_rings_nobody() -> None:
    """A repeat would be due by then."""
    watch = Watch()
    watch.sees("stopped", LOST, for_s=290)
    assert watch.sees("served", for_s=47) + watch.sees("stopped", STARTING, for_s=3) == []
    (end,) = watch.sees("served", for_s=70)
    assert end.body.startswith("Your customers could not save anything for 5 min.")


def test_unknown_neither_ends_an_outage_nor_repeats_it_nor_makes_a_new_one() -> None:
    watch = Watch()
    watch.sees("stopped", LOST, for_s=20)
    assert watch.sees("unknown", for_s=900, every_s=10, writes=False) == []
    watch.acknowledge()
    assert watch.sees("stopped", STARTING, for_s=20) == []
    assert [each.is_open for each in watch.book.alerts] == [True]


def test_an_outage_that_could_not_be_seen_to_end_does_not_silence_the_next() -> None:
    watch = Watch()
    watch.sees("stopped", STARTING, UNSEEN, for_s=20)
    watch.acknowledge()
    watch.sees("unknown", UNSEEN, for_s=70)
    assert [each.loud for each in watch.sees("stopped", STARTING, UNSEEN, for_s=9)] == [True]


@pytest.mark.parametrize(("kind", "calm_s", "rings"), [(0, 40, 0), (1, 10, 0), (1, 40, 1), (0, 70, 1)])
def test_an_acknowledgement_covers_the_outage_but_no_new_harm_after_it(kind: int, calm_s: int, rings: int) -> None:
    watch = Watch()
    watch.sees("hurt", WAITS, for_s=20)
    watch.acknowledge()
    watch.sees("served", for_s=calm_s)
    assert len(watch.sees("hurt", (WAITS, ERRORS)[kind], for_s=10)) == rings
    assert len(watch.book.alerts) == 1


def test_an_outage_that_keeps_coming_back_is_not_called_resolved_each_time() -> None:
    watch = Watch()
    for _ in range(3):
        watch.sees("hurt", WAITS, for_s=5)
        watch.sees("served", for_s=90, every_s=5)
    assert [each.loud for each in watch.texts] == [True, False, True]


def test_the_alerts_of_the_released_version_become_one() -> None:
    """It raised one for each cause, and Jo has acknowledged the first."""
    lost = AlertSignal("FM653", "", AlertLevel.ALARM, PERHAPS, "silent", "x", after_s=8.0)
    starting = replace(lost, code="FM652", customers=STOPPED)
    first = Alert("A1", lost, 0.0, 90.0, None, 1, "Jo", 20.0, (SentMessage("jo", 8.0),))
    book = AlertBook((first, Alert("A2", starting, 91.0, 99.0)), next_id=3, looked_wall_s=99.0)
    watch = Watch(book, now_s=100.0)
    assert watch.sees("hurt", ERRORS, for_s=400, every_s=10) == []
    assert [(each.id, each.acknowledged_by) for each in watch.book.alerts] == [("A1", "Jo")]


def test_a_failover_that_the_released_version_began_to_watch_rings_nobody() -> None:
    starting = AlertSignal("FM652", "", AlertLevel.ALARM, STOPPED, "starting", "x", after_s=8.0)
    watch = Watch(AlertBook((Alert("A1", starting, 0.0, 1.0),), 2, looked_wall_s=1.0), now_s=2.0)
    assert watch.sees("stopped", STARTING, for_s=3) + watch.sees("served", for_s=70) == []


def test_another_node_continues_the_outage_under_another_cause() -> None:
    witness = Watch(has_etcd=False)
    witness.sees("stopped", LOST, for_s=100)
    witness.acknowledge()
    said = OfflineBook("wit", 100.0, witness.book)
    ams = Watch(now_s=100.0, plan=replace(witness.plan, people=()))
    ams.sees("stopped", STARTING, for_s=10)
    for book in (merge_offline_book(ams.book, said), merge_peer_messages(ams.book, [said])):
        assert [(each.raised_wall_s, each.acknowledged_by) for each in book.alerts] == [(0, "Jo")]
        assert [each.got for each in book.stretches] == ["probably stopped", "stopped"]
    later = Watch(now_s=100.0, plan=ams.plan)
    later.sees("served", for_s=70)
    later.sees("hurt", ERRORS, for_s=10)
    assert merge_peer_messages(later.book, [said]) == later.book, "that outage had ended"


@pytest.mark.slow_but_first
@pytest.mark.parametrize("is_acknowledged", [True, False])
@pytest.mark.parametrize(("verdict", "worse"), [("stopped", LOST), ("hurt", WAITS)])
def test_harm_that_people_live_with_does_not_silence_a_worse_one(
    verdict: str, worse: Finding, is_acknowledged: bool
) -> None:
    """Some statements fail until Monday.  A failover meanwhile rings nobody."""
    watch = Watch(plan=EscalationPlan(("jo",), repeat_every_s=3600.0))
    watch.sees("hurt", ERRORS, for_s=10)
    if is_acknowledged:
        watch.acknowledge()
    watch.sees("hurt", ERRORS, for_s=600, every_s=5)
    assert watch.sees("stopped", STARTING, for_s=5) + watch.sees("hurt", ERRORS, for_s=20) == []
    (alarm,) = watch.sees(verdict, worse, ERRORS, for_s=9)
    assert alarm.loud
    assert alarm.body.startswith(worse.what)
    assert alarm.question != watch.texts[0].question
    assert [(each.count, each.acknowledged_by) for each in watch.book.alerts] == [(1, None)]


def test_the_errors_of_a_recovery_do_not_ring_again() -> None:
    watch = Watch()
    watch.sees("stopped", LOST, for_s=10)
    watch.acknowledge()
    watch.sees("stopped", LOST, for_s=900, every_s=5)
    for verdict, finding in (("hurt", ERRORS), ("hurt", WAITS), ("stopped", STARTING)):
        assert watch.sees(verdict, finding, for_s=20) == []


def test_an_acknowledgement_never_covers_harm_that_returns_after_a_minute() -> None:
    """However often it has come back, and although `resolved` then waits longer."""
    watch = Watch()
    for count in range(6):
        # From the fourth time on, it waits for the time of a repeat.
        told = watch.sees("stopped", LOST, for_s=15 if count < 3 else 300, every_s=5)
        assert any(each.loud for each in told)
        watch.acknowledge()
        watch.sees("served", for_s=70, every_s=5)
