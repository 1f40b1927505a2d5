"""Which signals a status raises, and the cases that raise none."""

from dataclasses import replace

from flightmode.alerts.rules.book import AlertBook, apply_signals
from flightmode.alerts.rules.messages import EscalationPlan, list_due_messages
from flightmode.alerts.rules.signals import (
    FAILOVER_S,
    PERHAPS,
    AlertLevel,
    failover_signal,
    shorten_delays_for_flight,
    signals_from_status,
)
from flightmode.health import finding_codes as lacks
from flightmode.health.finding import Finding
from flightmode.model.cluster.old_sentences import DISK_FULL
from flightmode.model.monitoring.status import Status, StatusNode, StatusTerm

PLAN = EscalationPlan(("jo",))


def finding(code: str, level: str = "alarm", node: str | None = None) -> Finding:
    return Finding(code, level, "it is so", "flightmode why", node)


def showing(*findings: Finding) -> Status:
    return Status(store_reachable=True, findings=findings)


def told_after(seconds: float, *findings: Finding) -> list[tuple[str, AlertLevel]]:
    """Return the code and level of each message due once the findings have lasted `seconds`."""
    signals = signals_from_status(showing(*findings))
    book = apply_signals(apply_signals(AlertBook(), signals, 0.0), signals, seconds)
    return [(each.alert.signal.code, each.alert.signal.level) for each in list_due_messages(book, PLAN, seconds)]


def blind_for(seconds: float) -> Status:
    """Return the status of a witness that lost both database hosts, and so etcd, `seconds` ago."""
    lost = (finding(lacks.PrimaryLost.code),)
    return Status(store_reachable=False, store_age_s=seconds, customers="stopped", findings=lost)


def test_a_green_cluster_is_silent() -> None:
    assert told_after(1e6) == []


def test_an_outage_is_an_alarm_once_a_failover_would_be_over() -> None:
    assert told_after(7, finding(lacks.NobodyServes.code)) == []
    assert told_after(8, finding(lacks.NobodyServes.code)) == [(lacks.NobodyServes.code, AlertLevel.ALARM)]


def test_who_has_lost_only_the_agent_of_the_primary_does_not_say_that_customers_are_stopped() -> None:
    lost = finding(lacks.PrimaryLost.code, node="ams")
    (signal,) = signals_from_status(showing(lost))
    assert (signal.level, signal.customers) == (AlertLevel.ALARM, PERHAPS)


def test_a_node_that_reboots_is_no_alert_and_one_that_stays_away_is() -> None:
    assert told_after(100, finding(lacks.NodeSilent.code, "warning", "fra")) == []
    assert told_after(120, finding(lacks.NodeSilent.code, "warning", "fra")) == [
        (lacks.NodeSilent.code, AlertLevel.WARNING)
    ]


def test_what_the_next_failure_would_turn_into_an_outage_becomes_an_alarm() -> None:
    assert told_after(600, finding(lacks.Alone.code)) == [(lacks.Alone.code, AlertLevel.WARNING)]
    assert told_after(1800, finding(lacks.Alone.code)) == [(lacks.Alone.code, AlertLevel.ALARM)]


def test_a_pause_that_somebody_made_is_not_told_while_they_work() -> None:
    assert told_after(3600, finding(lacks.Paused.code, "warning")) == []
    assert told_after(5 * 3600, finding(lacks.Paused.code, "warning")) == [(lacks.Paused.code, AlertLevel.WARNING)]


def test_a_cluster_that_is_not_made_yet_alerts_nobody() -> None:
    assert told_after(1e6, finding(lacks.NoCluster.code)) == []


def test_a_failover_is_news_and_a_switchover_is_not() -> None:
    worked = failover_signal(StatusTerm(7, "fra", "ams", reason="nothing was heard of ams"))
    assert worked is not None
    assert worked.level is AlertLevel.NEWS
    assert failover_signal(StatusTerm(7, "fra", "ams", reason="switchover asked for by operator")) is None
    assert failover_signal(StatusTerm(1, "ams", None, reason="bootstrap")) is None


def test_a_primary_that_moved_out_of_a_full_disk_by_itself_is_news() -> None:
    reason = f"switchover asked for by ams, {DISK_FULL}"
    assert failover_signal(StatusTerm(4, "fra", "ams", reason=reason)) is not None


def test_who_reaches_nobody_does_not_claim_to_know() -> None:
    """A witness that is cut off sees the same as one whose database hosts are both down."""
    status = blind_for(0)
    (unsure,) = signals_from_status(status)
    (sure,) = signals_from_status(replace(status, store_reachable=True))
    assert (unsure.level, unsure.key) == (AlertLevel.ALARM, sure.key)
    assert (unsure.customers, "probably" in sure.customers) == (PERHAPS, False)


def alarm_after(first_look_s: float) -> int:
    """Return the seconds from the loss of both database hosts to the first alarm.

    The steward's checks start one second after `first_look_s`, and repeat each second.
    """
    book, now_s = AlertBook(), first_look_s
    while not list_due_messages(book, PLAN, now_s):
        now_s += 1.0
        book = apply_signals(book, signals_from_status(blind_for(now_s)), now_s, sure=False)
    return int(now_s)


def test_a_steward_that_looks_late_calls_no_later() -> None:
    assert {alarm_after(first_s) for first_s in range(3, 9)} == {11}


def test_a_node_cut_off_for_a_moment_calls_nobody_though_etcd_has_long_been_away() -> None:
    """The database nodes serve without etcd, and their stewards send alerts."""
    assert alarm_after(3600) == 3603


def test_while_the_owner_flies_others_are_told_earlier() -> None:
    status = showing(finding(lacks.Alone.code))
    (alone,) = signals_from_status(status)
    assert (
        shorten_delays_for_flight(alone).after_s,
        shorten_delays_for_flight(alone).alarm_after_s,
    ) == (60, 600)
    (outage,) = signals_from_status(showing(finding(lacks.NobodyServes.code)))
    assert shorten_delays_for_flight(outage).after_s == FAILOVER_S, "a failover that works is no alarm there either"


def test_disks_without_room_for_a_copy_are_one_warning_that_hides_no_failed_copy() -> None:
    rooms = {"ams": False, "fra": False, "par": True, "lon": None}
    nodes = tuple(StatusNode(name, heard=True, has_room_for_copy=room) for name, room in rooms.items())
    (tight,) = signals_from_status(replace(showing(), nodes=nodes))
    assert (tight.code, tight.level, tight.alarm_after_s) == ("FM214", AlertLevel.WARNING, 0)
    assert [name for name in rooms if name in tight.cause] == ["ams", "fra"]
    assert len(signals_from_status(replace(showing(finding("FM214", node="ams")), nodes=nodes))) == 2
    assert not signals_from_status(replace(showing(), nodes=nodes[2:]))
