"""Which signals a status raises, and the cases that raise none."""

from dataclasses import replace

from flightmode.alert.book import Book, noted
from flightmode.alert.due import Plan, due
from flightmode.alert.from_status import FAILOVER_S, PERHAPS, signals_of, sooner, took_over
from flightmode.alert.signal import Level
from flightmode.model.cluster import DISK_FULL
from flightmode.model.status import Status, StatusFinding
from flightmode.preflight import shortfalls as lacks

PLAN = Plan(("jo",))


def finding(code: str, level: str = "alarm", node: str | None = None) -> StatusFinding:
    return StatusFinding(code, level, "it is so", "flightmode why", node)


def showing(*findings: StatusFinding) -> Status:
    return Status(store_reachable=True, findings=findings)


def told_after(seconds: float, *findings: StatusFinding) -> list[tuple[str, Level]]:
    """Return the code and level of each message due once the findings have lasted `seconds`."""
    signals = signals_of(showing(*findings))
    book = noted(noted(Book(), signals, 0.0), signals, seconds)
    return [(each.alert.signal.code, each.alert.signal.level) for each in due(book, PLAN, seconds)]


def blind_for(seconds: float) -> Status:
    """Return the status of a witness that lost both database hosts, and so etcd, `seconds` ago."""
    lost = (finding(lacks.PrimaryLost.code),)
    return Status(store_reachable=False, store_age_s=seconds, findings=lost)


def test_a_green_cluster_is_silent() -> None:
    assert told_after(1e6) == []


def test_an_outage_is_an_alarm_once_a_failover_would_be_over() -> None:
    assert told_after(7, finding(lacks.NobodyServes.code)) == []
    assert told_after(8, finding(lacks.NobodyServes.code)) == [
        (lacks.NobodyServes.code, Level.ALARM)
    ]


def test_who_has_lost_only_the_agent_of_the_primary_does_not_say_that_customers_are_stopped() -> (
    None
):
    lost = finding(lacks.PrimaryLost.code, node="ams")
    (signal,) = signals_of(showing(lost))
    assert (signal.level, signal.customers) == (Level.ALARM, PERHAPS)


def test_a_node_that_reboots_is_no_alert_and_one_that_stays_away_is() -> None:
    assert told_after(100, finding(lacks.NodeSilent.code, "warning", "fra")) == []
    assert told_after(120, finding(lacks.NodeSilent.code, "warning", "fra")) == [
        (lacks.NodeSilent.code, Level.WARNING)
    ]


def test_what_the_next_failure_would_turn_into_an_outage_becomes_an_alarm() -> None:
    assert told_after(600, finding(lacks.Alone.code)) == [(lacks.Alone.code, Level.WARNING)]
    assert told_after(1800, finding(lacks.Alone.code)) == [(lacks.Alone.code, Level.ALARM)]


def test_a_pause_that_somebody_made_is_not_told_while_they_work() -> None:
    assert told_after(3600, finding(lacks.Paused.code, "warning")) == []
    assert told_after(5 * 3600, finding(lacks.Paused.code, "warning")) == [
        (lacks.Paused.code, Level.WARNING)
    ]


def test_a_cluster_that_is_not_made_yet_alerts_nobody() -> None:
    assert told_after(1e6, finding(lacks.NoCluster.code)) == []


def test_a_failover_is_news_and_a_switchover_is_not() -> None:
    worked = took_over(7, "fra", "ams", "nothing was heard of ams")
    assert worked is not None
    assert worked.level is Level.NEWS
    assert took_over(7, "fra", "ams", "switchover asked for by operator") is None
    assert took_over(1, "ams", None, "bootstrap") is None


def test_a_primary_that_moved_out_of_a_full_disk_by_itself_is_news() -> None:
    reason = f"switchover asked for by ams, {DISK_FULL}"
    assert took_over(4, "fra", "ams", reason) is not None


def test_who_reaches_nobody_does_not_claim_to_know() -> None:
    """A witness that is cut off sees the same as one whose database hosts are both down."""
    status = blind_for(0)
    (unsure,) = signals_of(status)
    (sure,) = signals_of(replace(status, store_reachable=True))
    assert (unsure.level, unsure.key) == (Level.ALARM, sure.key)
    assert (unsure.customers, "probably" in sure.customers) == (PERHAPS, False)


def alarm_after(first_look_s: float) -> int:
    """Return the seconds from the loss of both database hosts to the first alarm.

    The steward's checks start one second after `first_look_s`, and repeat each second.
    """
    book, now_s = Book(), first_look_s
    while not due(book, PLAN, now_s):
        now_s += 1.0
        book = noted(book, signals_of(blind_for(now_s)), now_s, sure=False)
    return int(now_s)


def test_a_steward_that_looks_late_calls_no_later() -> None:
    assert {alarm_after(first_s) for first_s in range(3, 9)} == {11}


def test_a_node_cut_off_for_a_moment_calls_nobody_though_etcd_has_long_been_away() -> None:
    """The database nodes serve without etcd, and their stewards send alerts."""
    assert alarm_after(3600) == 3603


def test_while_the_owner_flies_others_are_told_earlier() -> None:
    status = showing(finding(lacks.Alone.code))
    (alone,) = signals_of(status)
    assert (sooner(alone).after_s, sooner(alone).alarm_after_s) == (60, 600)
    (outage,) = signals_of(showing(finding(lacks.NobodyServes.code)))
    assert sooner(outage).after_s == FAILOVER_S, "a failover that works is no alarm there either"
