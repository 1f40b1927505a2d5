"""Tests how the workers' parts are put together: in the proxy, the steward and the units."""

import json
import threading
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.config import parse_config
from flightmode.daemon.proxy_process.app_worker_monitor import LocalWorkers
from flightmode.errors import ConfigError
from flightmode.model.app import app_paths
from flightmode.model.app.worker_lease import STOP_S, WATCHDOG_S
from flightmode.parts.app.machines.provision.units import render_app_units
from flightmode.parts.app.project.draft.procfile import ProjectDescription, add_worker
from flightmode.proxy.traffic_reporter import TrafficReporter
from tests.unit.daemon.duty_wiring_setup import duties
from tests.unit.parts.app.workers.application_setup import APP, FakeRoot
from tests.unit.provision.plan_setup import TEXT


async def test_only_a_started_unit_with_a_release_competes_for_its_lease(tmp_path: Path) -> None:
    machine = FakeRoot(tmp_path)
    workers = LocalWorkers(Mock(), Mock(), machine.watcher)
    await workers.inspect_app()
    assert [workers.can_run(name) for name in ("beat", "mail", "other")] == [True, False, False]
    (tmp_path / "proc/10/cgroup").unlink()
    machine.write("/proc/uptime", f"{machine.watcher.read_uptime_s() + 9} 0")
    await workers.inspect_app()
    assert not workers.can_run("beat")
    (tmp_path / app_paths.CURRENT[1:]).unlink()
    await workers.inspect_app()
    assert not workers.can_run("beat")


async def test_the_proxy_s_report_has_the_workers(tmp_path: Path) -> None:
    workers, nodes = LocalWorkers(Mock(), Mock(), FakeRoot(tmp_path).watcher), AsyncMock()
    await workers.inspect_app()
    await TrafficReporter(Mock(), 1, nodes, Mock(), Mock(), workers.get_report).send_final_report()
    assert json.loads(nodes.post_to_all.call_args.args[0])["traffic"]["app"]["release"] == "abc-1234"


async def test_a_first_look_that_hangs_is_reported_and_holds_nothing_up() -> None:
    ends = threading.Event()
    workers = LocalWorkers(Mock(), Mock(), Mock(read_report=ends.wait))
    try:
        await workers.inspect_app_at_start(within_s=0.01)
    finally:
        ends.set()
    assert workers.get_report().problem == "the look at the processes hangs"
    assert not workers.can_run("beat")


@pytest.mark.parametrize("option", ["-s /tmp/beat", "-s/tmp/beat", "--schedule='/tmp/my beat'"])
def test_beat_keeps_no_schedule_that_outlasts_a_move(option: str) -> None:
    command = f"celery -A shop beat {option} -l INFO"
    text = f"{TEXT}[app]\ncommand = 'serve $PORT'\nrun_once = ['beat']\nworkers.beat = "
    with pytest.raises(ConfigError, match="repeat tasks"):
        parse_config(text + json.dumps(command))
    found = ProjectDescription()
    add_worker(found, "beat", command)
    written = parse_config(text + json.dumps(found.workers["beat"])).app.workers["beat"]
    assert written.startswith("celery -A shop beat -l INFO --schedule ${CELERY_BEAT_SCHEDULE")


@pytest.mark.slow
def test_the_steward_creates_the_table_of_leases_without_any_job(tmp_path: Path) -> None:
    assert "jobs" in duties("ams", tmp_path, more=APP)


def test_systemd_enforces_the_times_that_the_lease_counts_on() -> None:
    unit = render_app_units(parse_config(f"{TEXT}{APP}stop_s = 600"))[app_paths.worker_unit("beat")]
    last = dict(line.split("=", 1) for line in unit.splitlines() if "=" in line)
    assert (last["TimeoutStopSec"], last["WatchdogSec"]) == (str(STOP_S), str(WATCHDOG_S))
    assert (last["WatchdogSignal"], last["NotifyAccess"]) == ("SIGKILL", "all")
