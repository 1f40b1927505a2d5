"""An application's machine gets FM890 and FM891 like a node: from its proxy's check to the alerts and `preflight`."""

import asyncio
import json
import os
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.alerts.reported_facts import read_reported_facts
from flightmode.alerts.rules.expectations import read_expectations
from flightmode.alerts.rules.signals import signals_from_findings
from flightmode.alerts.status_client import ApiStatusClient
from flightmode.api.routes.alerts import build_readings_answer
from flightmode.api.routes.traffic_reports import TrafficAnswer, TrafficBody
from flightmode.health.facts import Heard
from flightmode.health.judge_reports import judge_reports
from flightmode.health.preflight import FlightCheck, run_flight_checks
from flightmode.health.preflight_facts import FlightApiAnswers, FlightExpectations, build_flight_facts
from flightmode.machine.debian_load_and_updates import PATH, DebianMachine
from flightmode.machine.port import PendingUpdates
from flightmode.model.text.time_units import DAY_S
from flightmode.model.traffic.app_machine_updates import APP_UPDATES_DUTY, SystemUpdates
from flightmode.provision.desired.systemd_units import proxy_unit
from flightmode.proxy.system_updates import APT_LAUNCHER, watch_system_updates
from flightmode.proxy.traffic_reporter import TrafficReporter
from flightmode.steward.monitors.app_updates import build_app_updates_duty
from flightmode.store import codec, keys
from flightmode.store.decode_api_reports import decode_readings
from flightmode.store.port import Put
from flightmode.store.stored_reports import StoredReports
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.apt import Apt
from tests.unit.daemon.duty_wiring_setup import duties
from tests.unit.health.flight_facts_setup import STATUS
from tests.unit.health.flight_setup import GOOD, NOW
from tests.unit.provision.plan_setup import CONFIG

UPGRADE = "flightmode upgrade --system"
BEHIND = SystemUpdates("Debian 13", updates=114)


async def hear(found: SystemUpdates | None, name: str = "web", ago_s: float = 1.0) -> Heard:
    """Return a new proxy process's report, as a node has parsed it."""
    nodes = AsyncMock()
    reporter = TrafficReporter(Mock(), 1, nodes, Mock(), Mock())
    if found is not None:
        reporter.set_system_updates(found)
    await reporter.send_final_report()
    return Heard(name, ago_s, TrafficBody.model_validate_json(nodes.post_to_all.call_args.args[0]).traffic)


@dataclass
class Cluster:
    """Each round is run by a steward that has just started."""

    wall_s: float = datetime(2027, 1, 5, tzinfo=UTC).timestamp()
    names: tuple[str, ...] = ("web",)
    store: MemoryStore = field(default_factory=lambda: MemoryStore(MemoryCluster()))
    writes: int = 0

    def read_reports(self) -> StoredReports:
        return StoredReports("shop", lambda: self.store.read(keys.steward_prefix("shop")))

    async def publish(self, report: object) -> None:
        self.writes += 1
        await self.store.commit((), (Put(keys.duty_report("shop", APP_UPDATES_DUTY), codec.dump(report)),))

    async def run_round(self, after_days: int, *heard: Heard) -> list[tuple[str, str]]:
        """Return the code and the command of each alert."""
        self.wall_s += after_days * DAY_S
        ask_nodes = AsyncMock(return_value=[TrafficAnswer(proxies=heard).model_dump(mode="json")])
        reports = Mock(read_report=self.read_reports().read_report, publish=self.publish)
        await build_app_updates_duty(self.names, ask_nodes).work(Mock(wall_s=self.wall_s, reports=reports))
        facts = await read_reported_facts(self.read_reports(), (), None, self.wall_s)
        signals = signals_from_findings(judge_reports(facts))
        return [(signal.code, signal.command) for signal in signals if signal.code in ("FM890", "FM891")]

    async def list_no_gos(self, code: str) -> list[str]:
        return [line.evidence for line in await self.run_preflight(1) if line.must_be_fixed and line.code == code]

    async def list_no_gos_about_web(self, flight_days: int) -> list[str]:
        lines = await self.run_preflight(flight_days)
        return [line.evidence for line in lines if line.must_be_fixed and "web" in line.evidence.split()]

    async def run_preflight(self, flight_days: int) -> tuple[FlightCheck, ...]:
        answer: Any = json.loads(codec.dump(await build_readings_answer(self.store, "shop")))
        answers = FlightApiAnswers(STATUS, None, None, decode_readings(answer), None)
        expected = FlightExpectations({}, (), app_machines=self.names)
        return run_flight_checks(build_flight_facts(answers, expected, self.wall_s, self.wall_s + flight_days * DAY_S))


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


@pytest.mark.parametrize(
    ("found", "command"),
    [
        (BEHIND, UPGRADE),
        (SystemUpdates(reboot="a newer kernel is installed"), UPGRADE),
        (SystemUpdates(unseen="apt does not answer"), "flightmode explain FM890"),
    ],
)
async def test_a_long_wait_is_reported_until_it_is_fixed(cluster: Cluster, found: SystemUpdates, command: str) -> None:
    assert await cluster.run_round(0, await hear(BEHIND)) == []
    assert await cluster.run_round(44, await hear(found)) == []
    assert await cluster.run_round(2, await hear(found)) == [("FM890", command)]
    (evidence,) = await cluster.list_no_gos("FM890")
    assert evidence.startswith("web ")
    assert await cluster.run_round(1, await hear(SystemUpdates()), await hear(found, ago_s=90.0)) == []
    assert await cluster.run_round(1, await hear(found)) == []


async def test_only_a_fix_or_a_removal_ends_the_alert(cluster: Cluster) -> None:
    await cluster.run_round(0, await hear(BEHIND))
    for heard in ([], [await hear(None)], [await hear(SystemUpdates(), name="other")]):
        assert await cluster.run_round(46, *heard) == [("FM890", UPGRADE)]
    assert cluster.writes == 1
    cluster.names = ()
    assert await cluster.run_round(0, await hear(BEHIND)) == []


async def test_its_system_reaches_the_end_of_life(cluster: Cluster) -> None:
    old = await hear(SystemUpdates("Debian 12"))
    assert await cluster.run_round(0, old) == []
    assert await cluster.run_round(600, old) == [("FM891", "flightmode explain FM891")]
    (evidence,) = await cluster.list_no_gos("FM891")
    assert evidence.startswith("Debian 12 on web reached its end of life")


async def test_its_words_are_short_and_printable(cluster: Cluster) -> None:
    await cluster.run_round(0, await hear(SystemUpdates(reboot="\x1b[2J" * 3000)))
    await cluster.run_round(46)
    (evidence,) = await cluster.list_no_gos("FM890")
    assert evidence.isprintable()
    assert len(evidence) < 400


@pytest.mark.parametrize("found", [BEHIND, SystemUpdates(unseen="apt does not answer")])
async def test_there_is_no_go_if_the_alert_would_come_during_the_flight(cluster: Cluster, found: SystemUpdates) -> None:
    await cluster.run_round(0, await hear(found))
    assert await cluster.run_round(30) == []
    assert await cluster.list_no_gos_about_web(flight_days=14) == []
    assert len(await cluster.list_no_gos_about_web(flight_days=21)) == 1
    await cluster.run_round(16)
    assert len(await cluster.list_no_gos_about_web(flight_days=21)) == 1


async def test_there_is_no_go_before_a_machine_has_reported(cluster: Cluster) -> None:
    await cluster.run_round(0, await hear(None))
    (line,) = (line for line in await cluster.run_preflight(1) if "web" in line.evidence.split())
    assert (line.name, line.must_be_fixed, line.remedy) == ("updates", True, "flightmode explain FM890")
    await cluster.run_round(0, await hear(SystemUpdates("Debian 13")))
    assert all(line.go for line in await cluster.run_preflight(1) if "web" in line.evidence.split())


def test_a_new_cluster_waits_for_the_first_report_until_a_known_time() -> None:
    facts = replace(GOOD, app_machines=("web",), born_wall_s=NOW - 60)
    (line,) = (line for line in run_flight_checks(facts) if not line.go)
    assert (line.name, line.pending, line.known_by_wall_s, line.remedy) == ("updates", True, NOW + 540, "")


def test_the_machines_of_the_settings_are_expected_to_report() -> None:
    assert CONFIG.provision.apps
    assert read_expectations(CONFIG, has_heartbeat=False).app_machines == tuple(CONFIG.provision.apps)


async def test_a_steward_records_the_machines_of_its_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    answer = TrafficAnswer(proxies=(await hear(BEHIND), await hear(BEHIND, name="ams")))
    monkeypatch.setattr(ApiStatusClient, "get_from_all", AsyncMock(return_value=[answer.model_dump(mode="json")]))
    duty = duties("wit", tmp_path, more='[provision.apps.web]\nhost = "127.0.0.9"\n')[APP_UPDATES_DUTY]
    reports = Mock(read_report=AsyncMock(return_value=None), publish=AsyncMock())
    await duty.work(Mock(wall_s=0.0, reports=reports))
    assert [machine.name for machine in reports.publish.call_args.args[0].machines] == ["web"]


async def test_the_proxy_asks_apt_early_only_after_a_change(tmp_path: Path) -> None:
    status = tmp_path / "status"
    status.touch()
    now_s = 0.0
    checked_s: list[float] = []

    async def sleep(seconds: float) -> None:
        nonlocal now_s
        now_s += seconds
        if now_s > 7 * 3600:
            os.utime(status, (0, 0))
        if now_s > 12 * 3600:
            raise asyncio.CancelledError

    def report(found: SystemUpdates) -> None:
        assert found == BEHIND
        checked_s.append(now_s)

    check = AsyncMock(return_value=PendingUpdates(updates=114))
    machine = Mock(check_pending_updates=check, measure_load=lambda: Mock(system="Debian 13"))
    with pytest.raises(asyncio.CancelledError):
        await watch_system_updates(machine, report, sleep, (status, tmp_path / "missing"))
    assert checked_s == [60, 60 + 6 * 3600, 60 + 7 * 3600]


async def test_the_oom_killer_takes_apt_first_and_systemd_keeps_the_proxy(tmp_path: Path) -> None:
    apt_config = tmp_path / "apt-config"
    apt_config.write_text("#!/bin/sh\ncat /proc/self/oom_score_adj >&2\nexit 1\n")
    apt_config.chmod(0o755)
    found = await DebianMachine(tmp_path, f"{tmp_path}:{PATH}", launcher=APT_LAUNCHER).check_pending_updates()
    assert found.unseen == "apt-config: 1000"
    assert "OOMPolicy=continue" in proxy_unit(CONFIG, "flightmode").splitlines()


@pytest.mark.slow
async def test_real_apt_answers_through_the_launcher(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Apt(tmp_path) as apt:
        monkeypatch.setenv("APT_CONFIG", str(apt.config))
        apt.offer("1.1")
        found = await DebianMachine(tmp_path, launcher=APT_LAUNCHER).check_pending_updates()
    assert (found.updates, found.unseen) == (1, "")
