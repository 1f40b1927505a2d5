"""What people see of the witness's WAL, from the leader's view to `status`, `preflight` and the alarm."""

from dataclasses import replace

import pytest

from flightmode.api.routes.build_status_response import encode_status
from flightmode.api.routes.metrics import GAUGES
from flightmode.decide.member_record import add_witness_wal, differs_materially
from flightmode.health.facts import NO_EVIDENCE
from flightmode.health.preflight import FlightCheck, run_flight_checks
from flightmode.health.preflight_facts import FlightApiAnswers, FlightExpectations, build_flight_facts
from flightmode.model.backups.witness_wal import WalSendReport, WitnessWalProgress
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.heartbeat import RoundTrip
from flightmode.model.cluster.member import MemberRecord, ObservedMember
from flightmode.model.cluster.view import View
from flightmode.model.monitoring.status import Status
from flightmode.model.postgres.postgres_state import DataDirectory, PostgresRunState, ReplicationRow
from flightmode.model.wal.lsn import Lsn
from flightmode.operations.checks.cluster_health import list_health_problems
from flightmode.operations.clients.api import decode_status
from flightmode.parts.dashboard.api.diagram_machines import _describe_node
from flightmode.parts.drills.api.cluster_snapshot import build_snapshot
from flightmode.parts.drills.rules import preconditions
from flightmode.store import codec
from tests.unit.cli.show_setup import drawn
from tests.unit.health.needs_setup import SOLO, votes
from tests.unit.health.witness_wal_setup import FRA, NEAR, WIT, cluster, leader, status_of
from tests.unit.views import NOW_S, POLICY, POSITION, WALL_S, member, seen, store, view

AWAITED = replace(NEAR, is_awaited=True)
CUT = replace(NEAR, lag_bytes=None, report=WalSendReport("the witness at 10.0.0.3, port 8010: timed out"))


def decoded(about: View) -> Status:
    return decode_status(Status, encode_status(status_of(about)))


def preflight_lines(about: View) -> list[FlightCheck]:
    answers = FlightApiAnswers(decoded(about), None, None, None, None)
    facts = build_flight_facts(answers, FlightExpectations({}, ()), WALL_S, WALL_S + 3600)
    return [each for each in run_flight_checks(facts) if each.name in ("cluster", "witness")]


def primary(lag_bytes: int | None, last: MemberRecord | None = None, *others: ObservedMember) -> View:
    healthy, at = view(), Lsn(POSITION - (lag_bytes or 0))
    rows = () if lag_bytes is None else (ReplicationRow("wit", True, "async", at, at, at, "t", 71),)
    data = DataDirectory("7001", 15, 2, "in production", POSITION, False)
    server = replace(healthy.server, replicas=rows, data=data)
    return view(server=server, store=store(*(others or (FRA, WIT))), memory=DecisionMemory(term=4, published=last))


@pytest.mark.parametrize(("lag_bytes", "lacks"), [(0, False), (64 << 20, False), (65 << 20, True), (None, True)])
def test_the_leader_notes_since_when_the_witness_lacks_wal(lag_bytes: int | None, lacks: bool) -> None:
    for last, since_s in ((None, WALL_S), (leader(CUT, 20), WALL_S - 20), (leader(CUT, 20, term=3), WALL_S)):
        record = add_witness_wal(primary(lag_bytes, last), member("ams"))
        assert record.witness_wal is not None
        assert record.witness_wal.lag_bytes == lag_bytes
        assert record.witness_lacks_since_wall_s == (since_s if lacks else None)
        assert codec.from_data(MemberRecord, codec.to_data(record)) == record


@pytest.mark.parametrize(
    "others", [(FRA, seen(WIT.member, 30)), (FRA, seen(member("wit"))), (seen(member("fra")), WIT)]
)
def test_no_time_counts_while_the_witness_is_down_or_a_node_has_an_older_release(
    others: tuple[ObservedMember, ...],
) -> None:
    assert add_witness_wal(primary(None, leader(CUT, 99), *others), member("ams")).witness_lacks_since_wall_s is None


def test_a_leader_without_postgres_repeats_its_report_of_this_term() -> None:
    for term, repeated in ((4, AWAITED), (3, None)):
        about = primary(None, leader(AWAITED, term=term))
        down = replace(about, server=replace(about.server, run=PostgresRunState.STOPPED))
        rebooted = replace(down, memory=DecisionMemory(term=4), store=store(seen(leader(AWAITED, term=term))))
        for each in (down, rebooted):
            assert add_witness_wal(each, member("ams", run=PostgresRunState.STOPPED)).witness_wal == repeated
            assert add_witness_wal(each, member("ams", run=PostgresRunState.SILENT)).witness_wal is None


def test_a_change_of_the_lag_causes_no_write_to_etcd() -> None:
    assert not differs_materially(leader(NEAR), leader(CUT, 1))


@pytest.mark.parametrize(("progress", "column", "box"), [(NEAR, "0", "0 B behind"), (CUT, "unknown", "lag unknown")])
def test_unknown_is_not_zero(progress: WitnessWalProgress, column: str, box: str) -> None:
    status = status_of(cluster(leader(progress)))
    assert status.witness_wal is not None
    assert status.witness_wal.lag_bytes == progress.lag_bytes
    assert f"wit witness 2 {column} now" in " ".join(drawn(encode_status(status)).split())
    assert _describe_node(status.nodes[2], status).state == f"witness, {box}"
    (gauge,) = (each for each in GAUGES if each.name == "flightmode_witness_lag_bytes")
    assert list(gauge.values(primary(progress.lag_bytes))) == ([(("wit",), 0.0)] if progress is NEAR else [])


def test_an_old_report_gives_no_lag() -> None:
    silent = view("fra", store=store(seen(leader(AWAITED), 30), FRA, WIT))
    for about in (silent, cluster(leader(AWAITED, run=PostgresRunState.STOPPED))):
        wal = status_of(about).witness_wal
        assert wal is not None
        assert (wal.lag_bytes, wal.is_awaited, wal.older_logs) == (None, None, None)
    assert status_of(cluster(leader(AWAITED, term=3))).witness_wal is None


def test_without_etcd_nobody_repeats_that_commits_wait() -> None:
    about = cluster(leader(AWAITED), state=SOLO)
    status = status_of(replace(about, store=replace(about.store, reachable=False)))
    assert status.witness_wal is not None
    assert status.witness_wal.is_awaited is None
    assert all("two disks" not in each.what for each in status.findings)


def test_older_logs_are_a_note() -> None:
    status = status_of(cluster(leader(replace(NEAR, report=WalSendReport(older_logs=2)))))
    assert status.green
    assert "wit also keeps 2 older logs of WAL" in drawn(encode_status(status))


@pytest.mark.parametrize(
    ("progress", "cause"),
    [
        (CUT, "port 8010: timed out"),
        (replace(CUT, report=None), "the sender on ams does not run"),
        (replace(NEAR, lag_bytes=None), "the sender on ams does not run"),
        (replace(NEAR, lag_bytes=70 << 20), "70 MB behind ams"),
    ],
)
def test_a_witness_without_wal_is_a_warning_once_it_has_lasted(progress: WitnessWalProgress, cause: str) -> None:
    assert status_of(cluster(leader(progress, 29))).green
    (finding,) = status_of(cluster(leader(progress, 30))).findings
    assert (finding.code, finding.level, finding.node) == ("FM692", "warning", "wit")
    assert cause in finding.what


def test_a_witness_that_is_down_has_one_finding() -> None:
    about = replace(cluster(leader(CUT, 99), seen(WIT.member, 30)), survey=votes("ams", "fra"))
    assert [each.code for each in status_of(about).findings] == ["FM669"]


def test_the_warning_stops_no_command_no_drill_and_no_flight() -> None:
    about = cluster(leader(CUT, 99))
    assert list_health_problems(decoded(about)) == ()
    assert preconditions.list_health_problems(build_snapshot(about, NOW_S, WALL_S, NO_EVIDENCE)) == ()
    lines = preflight_lines(about)
    assert all(each.go for each in lines)
    assert [each.advice for each in lines if each.remedy == "flightmode explain FM692"] == [True]


def test_preflight_shows_the_lag_and_advises_the_wait_with_its_price() -> None:
    about = cluster(leader(NEAR, round_trips=(RoundTrip("fra", 2), RoundTrip("wit", 18))))
    _, lag, advice = preflight_lines(about)
    assert (lag.evidence, lag.advice) == ("the WAL on wit is 0 bytes behind", False)
    assert advice.advice
    assert "wait_in_solo = true" in advice.evidence
    assert advice.evidence.endswith("18 ms from ams")
    assert preflight_lines(replace(about, policy=replace(POLICY, wait_for_witness=True)))[1:] == [lag]
    assert "unknown" in preflight_lines(cluster(leader(CUT)))[1].evidence


@pytest.mark.parametrize(
    ("progress", "words"), [(AWAITED, "on two disks"), (NEAR, "on one disk"), (None, "on one disk")]
)
def test_mode_solo_says_on_how_many_disks_commits_are(progress: WitnessWalProgress | None, words: str) -> None:
    (finding,) = status_of(cluster(leader(progress), state=SOLO)).findings
    assert finding.code == "FM654"
    assert finding.what.endswith(words)


@pytest.mark.parametrize(
    ("progress", "words"),
    [
        (AWAITED, "when ams last reported. But wit can't prove that ams never went on"),
        (NEAR, "Commits did not wait for wit when ams last reported"),
        (None, "ams has not reported whether commits waited for wit"),
    ],
)
def test_the_alarm_for_a_lost_solo_primary_names_the_command_and_its_limit(
    progress: WitnessWalProgress | None, words: str
) -> None:
    fra = seen(member("fra", streaming=False))
    without_data = leader(progress, run=PostgresRunState.ABSENT, problem="FM602: its data directory is missing")
    for ams, well in ((seen(leader(progress), 60), ()), (seen(without_data), ("ams",))):
        about = view("wit", store=store(ams, fra, WIT, state=SOLO), survey=votes("fra", "wit", *well))
        alarm = status_of(about).findings[0]
        assert alarm.hurts
        assert alarm.remedy == "flightmode failover --accept-data-loss"
        assert words in alarm.what
