"""`status`, the alerts and `preflight` agree, although each reads the stewards' reports by its own way."""

import json
import random
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from flightmode.alerts.reported_facts import read_reported_facts
from flightmode.alerts.rules.escalation import is_warning_overdue
from flightmode.alerts.rules.expectations import read_expectations
from flightmode.alerts.rules.signals import AlertSignal, signals_from_findings, signals_from_status
from flightmode.api.answer_schemas import FindingStatus
from flightmode.api.routes.alerts import build_readings_answer
from flightmode.api.routes.backups import build_backups_answer
from flightmode.api.routes.reported_findings import ReportedFindings
from flightmode.api.routes.resource_limits_report import build_limits_answer
from flightmode.errors import JobsUnknown, NoRoomForCopy, StoreUnknown
from flightmode.health.expiry_checks import judge_certificate
from flightmode.health.finding import Finding, Level
from flightmode.health.judge_reports import RULES, judge_reports
from flightmode.health.machine_load_history import HourlyPeak, MachineReadings
from flightmode.health.outside_heartbeat_rules import HeartbeatPing
from flightmode.health.preflight import FlightCheck, run_flight_checks
from flightmode.health.preflight_facts import FlightApiAnswers, FlightExpectations, build_flight_facts
from flightmode.health.reported_facts import (
    BackupPace,
    DatesReport,
    DependenciesReport,
    DependencyState,
    ExpiringToken,
    ReportedFacts,
)
from flightmode.model.backups.backup_archive import BackupKind, BackupReport, BaseBackup, RehearsalReport, WalReport
from flightmode.model.backups.second_storage import SecondStorageReport
from flightmode.model.monitoring.resource_limits import (
    LimitGauge,
    LimitKind,
    LimitMeasurements,
    LimitsReport,
    files_report_name,
)
from flightmode.model.monitoring.status import Status
from flightmode.model.postgres.old_data import REHEARSAL_LEAST_FREE
from flightmode.model.text.time_units import DAY_S, HOUR_S
from flightmode.model.wal.lsn import Lsn
from flightmode.operations.clients.api import NodeResponse
from flightmode.operations.status import fetch_full_status
from flightmode.parts.dashboard.api.preflight_readiness import ReadinessInputs, build_preflight_answers
from flightmode.parts.jobs.hooks.api import HOOKS
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.store import codec, keys
from flightmode.store.decode_api_reports import decode_limit_reports, decode_readings
from tests.unit.operations.status_setup import RECORDED

STATUS = json.loads(RECORDED.read_text())
NOW, NODES, GB = STATUS["wall_s"], [each["name"] for each in STATUS["nodes"]], 10**9


@dataclass
class Cluster:
    """A healthy cluster with disks of 100 GB, unless a field says otherwise."""

    pace: BackupPace = field(default_factory=BackupPace)
    wal_age_s: float = 30
    backup_days: float = 0.5
    backup_problem: str | None = None
    damaged: str | None = None
    rehearsal_days: float = 3
    rehearsal_problem: str | None = None
    second_age_s: float | None = None
    data_gb: float = 10
    daily_gb: float = 0
    is_rehearsing: bool = False
    steward_age_s: float = 0
    site_days: float = 300
    certificate_days: float = 31
    is_own: bool = True
    answers: bool = True
    entry_days: float = 300
    token_days: float = 300
    ping_problem: str = ""
    keys_used: int = 1
    pinned: str | None = None
    dates_age_s: float = 0
    replaced: dict[str, Any] = field(default_factory=dict)

    def list_reports(self) -> dict[str, Any]:
        ends = [
            (NOW - (self.backup_days + x) * DAY_S, int((self.data_gb - x * self.daily_gb) * GB)) for x in (3, 2, 1, 0)
        ]
        kept = tuple(BaseBackup(str(at_s), BackupKind.FULL, at_s, at_s, Lsn(1), Lsn(2), size, 1) for at_s, size in ends)
        certificate_s, site_s = NOW + self.certificate_days * DAY_S, NOW + self.site_days * DAY_S
        site = DependencyState("shop", self.answers, "HTTP", certificate_s, "shop.test", site_s, "", self.is_own)
        token, domain = (ExpiringToken("it", NOW + days * DAY_S) for days in (self.token_days, self.entry_days))
        gauge = LimitGauge(kind=LimitKind.SEQUENCE, key="id", name="id", used=self.keys_used, size=100)
        return {
            "archive": WalReport("ams", NOW, "7", Lsn(1 << 24), NOW - self.wal_age_s),
            "backups": BackupReport(
                "ams", NOW, kept, problem=self.backup_problem, damaged=self.damaged, pinned=self.pinned
            ),
            "rehearsal": RehearsalReport(
                "fra", NOW - self.rehearsal_days * DAY_S, 0, 1, problem=self.rehearsal_problem
            ),
            "second-storage": self.second_age_s
            and SecondStorageReport("ams", NOW, "b", NOW, newest_wall_s=NOW - self.second_age_s),
            "dependencies": DependenciesReport(NOW, (site,)),
            "dates": DatesReport(NOW - self.dates_age_s, (token,), (domain,)),
            "heartbeat": HeartbeatPing(NOW, 60, self.ping_problem),
            "limits": LimitsReport("", NOW, LimitMeasurements((gauge,))),
            **{files_report_name(node): LimitsReport(node, NOW) for node in NODES},
            **self.replaced,
        }

    async def read_report(self, _: type, duty: str) -> Any:
        return self.list_reports().get(duty)

    async def read_readings(self) -> list[MachineReadings]:
        used = {x: self.data_gb - x * self.daily_gb / 24 for x in range(7, -1, -1)}
        used[0] += self.data_gb * self.is_rehearsing
        hours = tuple(HourlyPeak(NOW - x * HOUR_S, 1, 1, int(gb * GB)) for x, gb in used.items())
        return [MachineReadings(node, NOW - self.steward_age_s, 2, GB, 100 * GB, hours=hours) for node in NODES]

    async def fill_store(self) -> AsyncMock:
        stored = {keys.duty_report("main", duty): each for duty, each in self.list_reports().items() if each}
        stored |= {keys.load_reading("main", each.node): each for each in await self.read_readings()}
        store = AsyncMock()
        store.read.return_value.entries = {key: Mock(value=codec.dump(each)) for key, each in stored.items()}
        return store

    async def build_api(self) -> Mock:
        api = Mock(store=await self.fill_store(), cluster="main", pace=self.pace, parts=[], ask_nodes=None)
        api.build_status.return_value = codec.from_data(Status, STATUS)
        api.agent.wall_s.return_value, api.agent.now_s.return_value = NOW, 0
        return api

    async def answer_routes(self) -> dict[str, Any]:
        store = await self.fill_store()
        return {
            "/backups": (await build_backups_answer(store, "main", NOW)).model_dump(mode="json"),
            "/readings": codec.to_data(await build_readings_answer(store, "main")),
            "/limits": codec.to_data(await build_limits_answer(store, "main", NOW, 0.0)),
        }


@dataclass
class Verdicts:
    status: dict[str, Any]
    signals: Sequence[AlertSignal]
    lines: Sequence[FlightCheck]

    @property
    def concerns(self) -> set[str]:
        return {each["code"] for each in self.status["findings"]}

    @property
    def is_go(self) -> bool:
        return all(each.go for each in self.lines if each.name in dict(RULES))

    def rings(self, later_s: float) -> bool:
        return any(is_warning_overdue(each, NOW, NOW + later_s, is_acknowledged=False) for each in self.signals)


async def judge(cluster: Any, flight_days: float = 1, routes: dict[str, Any] | None = None) -> Verdicts:
    told, client = routes or await cluster.answer_routes(), AsyncMock()
    told = {"/passwords": {"unfinished": {}}, "/processes": {"installed": None}} | told
    client.get.side_effect = lambda node, path: NodeResponse(node, 200 if path in told else 404, told.get(path))
    client.get_best.side_effect = lambda path: NodeResponse("ams", 200, told[path])
    client.get_from_all.return_value = [NodeResponse("ams", 200, STATUS)], {}
    here = Mock(path=RECORDED, calls_people=False, tables=(), backup_pace=asdict(cluster.pace))
    read = replace(await read_reported_facts(cluster, NODES, cluster.pace, NOW), databases=NODES[:2], heard=NODES)
    status, limits = codec.from_data(Status, STATUS), decode_limit_reports(told["/limits"])
    answers = FlightApiAnswers(
        status, told.get("/alerts"), told["/backups"], decode_readings(told["/readings"]), None, limits
    )
    facts = build_flight_facts(
        answers, FlightExpectations({}, (), has_entry=True, pace=cluster.pace), NOW, NOW + flight_days * DAY_S
    )
    return Verdicts(
        await fetch_full_status(here, client), signals_from_findings(judge_reports(read)), run_flight_checks(facts)
    )


DECAY: dict[str, tuple[Any, ...]] = {
    "pace": (BackupPace(900), BackupPace(10, 168, 0)),
    "wal_age_s": (200, 700, 4000),
    "backup_days": (2.5, 20),
    "backup_problem": ("denied",),
    "damaged": ("b",),
    "rehearsal_days": (8.5, 30),
    "rehearsal_problem": ("no room",),
    "second_age_s": (30, 9000),
    "data_gb": (43, 60),
    "daily_gb": (0.1, 2, 20),
    "steward_age_s": (900, 4000),
    **dict.fromkeys(("site_days", "certificate_days", "entry_days", "token_days"), (-1, 5, 25)),
    **dict.fromkeys(("is_own", "answers"), (False,)),
    "ping_problem": ("HTTP 404",),
    "keys_used": (90, 100),
    "dates_age_s": (3 * HOUR_S, 2 * DAY_S),
}


@pytest.mark.slow
@pytest.mark.parametrize("count", [30, pytest.param(400, marks=pytest.mark.slow)])
async def test_preflight_names_every_concern_of_status_and_of_the_alerts(count: int) -> None:
    for seed in range(count):
        dice = random.Random(seed)
        cluster = Cluster(**{key: dice.choice(some) for key, some in DECAY.items() if dice.random() < 0.3})
        days = dice.choice((0.1, 2, 30))
        found = await judge(cluster, days)
        assert found.concerns == {each.code for each in found.signals if each.level != "news"}, cluster
        assert found.concerns == {x.code for x in await ReportedFindings().list_concerns(await cluster.build_api())}
        assert found.status["green"] == (not found.concerns)
        assert {each.code for each in found.signals} <= {each.code for each in found.lines}, cluster
        for each in found.status["findings"]:
            lines = [line for line in found.lines if (line.code, line.evidence) == (each["code"], each["what"])]
            assert lines, cluster
            if each["level"] == "alarm" or (each["hurts_at_wall_s"] or 1e99) <= NOW + days * DAY_S:
                assert not any(line.go for line in lines), cluster


@pytest.mark.parametrize(("code", "go"), [("FM771", False), ("FM989", True)])
async def test_preflight_names_an_alert_whose_cause_only_the_steward_sees(code: str, go: bool) -> None:
    alert = {"code": code, "level": "warning", "cause": "so", "command": "x", "cleared_wall_s": None}
    routes = await Cluster().answer_routes() | {"/alerts": {"heard": True, "alerts": [alert], "people": []}}
    assert [x.go for x in (await judge(Cluster(), routes=routes)).lines if x.code == code] == [go]


@pytest.mark.parametrize(
    "cluster",
    [
        Cluster(),
        Cluster(BackupPace(archive_every_s=900), wal_age_s=700),
        Cluster(BackupPace(every_hours=168), backup_days=7.2),
        Cluster(data_gb=38, is_rehearsing=True),
        Cluster(is_own=False, site_days=5, certificate_days=5),
    ],
)
async def test_a_healthy_cluster_is_green_silent_and_go(cluster: Cluster) -> None:
    found = await judge(cluster)
    assert (found.status["green"], found.signals, found.is_go) == (True, (), True)


@pytest.mark.parametrize(
    "cluster",
    [
        Cluster(wal_age_s=800),
        Cluster(wal_age_s=90 * DAY_S, backup_days=91),
        Cluster(backup_days=2.1, backup_problem="denied"),
        Cluster(backup_days=20, backup_problem="denied"),
        Cluster(backup_days=3.1),
    ],
)
async def test_late_backups_are_no_go_and_ring_within_half_a_day(cluster: Cluster) -> None:
    found = await judge(cluster)
    assert (found.concerns, found.is_go, found.rings(DAY_S / 2)) == ({"FM970"}, False, True)


async def test_a_failure_between_weekly_backups_warns_and_does_not_ring() -> None:
    found = await judge(Cluster(BackupPace(every_hours=168), backup_days=4, backup_problem="timeout"))
    assert (found.concerns, found.is_go, found.rings(DAY_S / 2)) == ({"FM970"}, False, False)


async def test_rehearsals_that_have_stopped_are_a_warning_unless_they_are_off() -> None:
    assert (await judge(Cluster(rehearsal_days=10))).concerns == {"FM971"}
    assert not (await judge(Cluster(BackupPace(rehearse_every_days=0), rehearsal_days=10))).concerns


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("key", "days", "code"),
    [
        ("site_days", 40, "FM993"),
        ("entry_days", 40, "FM993"),
        ("certificate_days", 12, "FM993"),
        ("token_days", 25, "FM994"),
    ],
)
async def test_a_date_is_a_warning_and_rings_in_its_last_week(key: str, days: Any, code: str) -> None:
    found = await judge(Cluster(**{key: days}))
    assert (found.concerns, found.is_go) == ({code}, True)
    assert [found.rings((days - left) * DAY_S) for left in (8, 6)] == [False, True]
    assert any(x.code == code and not x.go for x in (await judge(Cluster(**{key: days}), days + 1)).lines)


def test_the_date_of_an_agents_finding_reaches_its_alert() -> None:
    sent = FindingStatus.model_validate(judge_certificate("ams", NOW + DAY_S, NOW), from_attributes=True)
    (signal,) = signals_from_status(codec.from_data(Status, {"findings": [sent.model_dump(mode="json")]}))
    assert (signal.key, signal.hurts_at_wall_s) == ("FM666 ams", NOW + DAY_S)


@pytest.mark.parametrize(("data_gb", "warns"), [(39, False), (40, True), (43, True), (45, True)])
async def test_the_room_is_a_warning_before_a_rehearsal_refuses(
    data_gb: int, warns: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shutil.disk_usage", lambda _: Mock(free=(100 - data_gb) * GB, total=105 * GB))
    try:
        server = Mock(room=Path("room"), _least_free=REHEARSAL_LEAST_FREE, _build_space_error=NoRoomForCopy)
        ScratchServer.check_free_space(server, data_gb * GB)
        fits = True
    except NoRoomForCopy:
        fits = False
    found = await judge(Cluster(data_gb=data_gb))
    assert (found.concerns == {"FM992"}, found.is_go, fits) == (warns, fits, data_gb < 44)


async def test_growing_data_gets_a_date_and_the_size_to_rent() -> None:
    cluster = Cluster(data_gb=35, daily_gb=0.5)
    (signal,) = (await judge(cluster)).signals
    assert signal.hurts_at_wall_s == pytest.approx(NOW + 17 * DAY_S, abs=DAY_S)
    assert "180 GB" in signal.cause
    assert [(await judge(cluster, days)).is_go for days in (10, 20)] == [True, False]


async def test_limits_that_this_release_cannot_read_are_unknown_and_not_missing() -> None:
    routes = await Cluster().answer_routes()
    routes["/limits"]["reports"][0]["wall_s"] = "of a newer release"
    found = await judge(Cluster(), routes=routes)
    (line,) = (each for each in found.lines if each.name == "limits")
    assert (found.concerns, line.go, "can't be read" in line.evidence) == ({"FM988"}, False, True)


async def test_the_dashboard_judges_the_same_limits_as_preflight() -> None:
    cluster = Cluster(keys_used=90)
    store, routes = await cluster.fill_store(), await cluster.answer_routes()
    readings, limits = await build_readings_answer(store, "main"), await build_limits_answer(store, "main", NOW, 0.0)
    answers = build_preflight_answers(
        codec.from_data(Status, STATUS), None, None, ReadinessInputs(readings, limits, ())
    )
    assert answers.limits
    assert answers.limits == decode_limit_reports(routes["/limits"])


@pytest.mark.parametrize(("every_days", "concerns"), [(7, set()), (0, {"FM971"})])
async def test_wal_that_no_planned_rehearsal_will_release_is_a_warning(every_days: int, concerns: set[str]) -> None:
    found = await judge(Cluster(pace=BackupPace(rehearse_every_days=every_days), pinned="20260101-000000F"))
    assert found.concerns == {each.code for each in found.signals if not each.chosen} == concerns


async def test_the_metrics_get_the_concerns_of_status_once_a_minute() -> None:
    cluster, reported = Cluster(backup_days=20, token_days=5, keys_used=90, answers=False), ReportedFindings()
    api = await cluster.build_api()
    concerns = (await judge(cluster)).concerns
    for api.agent.now_s.return_value, codes in ((0, concerns), (59, concerns), (60, {"FM680"})):
        assert {each.code for each in await reported.list_concerns(api)} == codes
        api.store.read.side_effect = StoreUnknown("no answer")
    assert api.store.read.await_count == 2


@pytest.mark.parametrize(("is_used", "codes"), [(True, {JobsUnknown.code}), (False, set())])
async def test_the_metrics_get_the_jobs(is_used: bool, codes: set[str]) -> None:
    api = await Cluster().build_api()
    api.parts = [HOOKS.start(api, Mock(config=Mock(jobs=["mail"] * is_used)))]
    assert {each.code for each in await ReportedFindings().list_concerns(api)} == codes


async def test_a_machine_that_returns_after_weeks_gets_time_to_start_its_steward() -> None:
    found = await judge(Cluster(steward_age_s=20 * DAY_S))
    assert {(each.code, each.after_s) for each in found.signals} == {("FM972", 120)}


async def test_a_failed_rehearsal_and_an_old_measurement_say_since_when() -> None:
    cluster = Cluster(rehearsal_problem="no room")
    routes = await cluster.answer_routes()
    routes["/limits"]["wall_s"] += HOUR_S
    found = (await judge(cluster, routes=routes)).status["findings"]
    assert {each["since_wall_s"] for each in found} == {NOW - 3 * DAY_S, NOW}


async def test_preflight_says_that_unread_backups_are_unknown() -> None:
    found = await judge(Cluster(), routes=await Cluster().answer_routes() | {"/backups": None})
    assert [(x.go, "unknown" in x.evidence) for x in found.lines if x.name == "backup"] == [(False, True)]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("problem", "site_days", "remark"),
    [
        (None, 300, "some work is still in progress"),
        ("HTTP 403", 300, "something needs your attention"),
        (None, 5, "something needs your attention"),
    ],
)
async def test_a_running_first_backup_asks_for_no_attention(problem: str | None, site_days: int, remark: str) -> None:
    running = BackupReport("ams", NOW, running=BackupKind.FULL, problem=problem)
    found = await judge(Cluster(site_days=site_days, replaced={"backups": running, "rehearsal": None}))
    assert found.status["headline"].endswith(remark)
    assert not found.status["green"]
    assert "FM970" in {signal.code for signal in found.signals}


async def test_a_first_backup_that_never_comes_rings_within_half_a_day() -> None:
    class Empty(Cluster):
        def list_reports(self) -> dict[str, Any]:
            return super().list_reports() | dict.fromkeys(("archive", "backups", "rehearsal"))

    found = await judge(Empty())
    assert (found.concerns, found.rings(DAY_S / 2)) == ({"FM970"}, True)


async def test_no_rehearsal_is_overdue_without_a_standby() -> None:
    facts = await read_reported_facts(Mock(wraps=Cluster(rehearsal_days=30)), NODES, BackupPace(), NOW)
    assert not signals_from_findings(judge_reports(replace(facts, databases=NODES[:1])))


@pytest.mark.parametrize(("left_days", "warns"), [(2, False), (0.9, True)])
def test_a_certificate_of_six_days_is_a_warning_only_on_its_last(left_days: float, warns: bool) -> None:
    site = DependencyState("shop", True, "HTTP", NOW + left_days * DAY_S, is_own=True, certificate_life_s=6 * DAY_S)
    assert any(x.is_concern for x in judge_reports(ReportedFacts(wall_s=NOW, dependencies=[site]))) == warns


@pytest.mark.parametrize(("hours", "concerns"), [(3, {"FM993"}), (25, {"FM993", "FM972"})])
async def test_old_dates_still_count_and_stop_a_flight(hours: int, concerns: set[str]) -> None:
    found = await judge(Cluster(dates_age_s=hours * HOUR_S, entry_days=20))
    assert (found.concerns, {x.code for x in found.signals}, found.is_go) == (concerns, concerns, hours < 24)


async def test_a_flight_waits_for_the_first_dates_and_the_cluster_stays_green() -> None:
    found = await judge(Cluster(replaced={"dates": None}))
    assert (found.status["green"], found.signals) == (True, ())
    assert [x.pending for x in found.lines if x.name in dict(RULES) and not x.go] == [True]


@pytest.mark.parametrize("has_failed", [True, False])
async def test_a_domain_without_a_date_stops_a_flight_only_if_its_lookup_failed(has_failed: bool) -> None:
    domain = ExpiringToken("the domain", None, "no date", has_failed=has_failed)
    found = await judge(Cluster(replaced={"dates": DatesReport(NOW, (), (domain,))}))
    assert (found.status["green"], found.is_go) == (True, not has_failed)


async def test_a_failed_lookup_does_not_hide_a_tokens_last_known_date() -> None:
    found = await judge(Cluster(replaced={"dates": DatesReport(NOW, (ExpiringToken("it", NOW + 9, "no answer"),))}))
    assert (found.concerns, found.is_go) == ({"FM994"}, False)


async def test_readings_of_an_unknown_shape_are_not_green_and_no_go() -> None:
    found = await judge(Cluster(), routes=await Cluster().answer_routes() | {"/readings": {"nodes": [{}]}})
    assert (found.concerns, found.is_go) == ({"FM680"}, False)


def test_findings_that_share_an_alert_give_it_the_worst_level_and_the_first_date() -> None:
    same = Finding("FM981", hurts_at_wall_s=9.0), Finding("FM981", Level.ALARM, hurts_at_wall_s=5.0)
    assert [(str(x.level), x.hurts_at_wall_s) for x in signals_from_findings(same)] == [("alarm", 5.0)]


def test_the_pace_is_that_of_the_settings() -> None:
    pace = BackupPace(900, 12, 3)
    config = MagicMock(backup=Mock(**asdict(pace)))
    assert read_expectations(config, has_heartbeat=False).pace == pace
