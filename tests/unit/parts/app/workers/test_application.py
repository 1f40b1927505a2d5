"""Tests the proxy's report on a machine's workers, with the real script and a tree that stands for `/`."""

import json
import os
import signal
import subprocess
import sys
from dataclasses import asdict, replace
from pathlib import Path

import pytest

from flightmode.machine import home_scan
from flightmode.model.app import app_paths, app_report
from flightmode.model.app.worker_lease import LeaseMemory, LeaseRow
from flightmode.parts.app.workers.lease_deadline_file import LeaseFile
from flightmode.parts.app.workers.local_app_state import AppWatcher
from tests.unit.parts.app.workers.application_setup import FakeRoot
from tests.wait import until


def test_crashes_count_until_a_restart_that_was_asked_for(tmp_path: Path) -> None:
    machine = FakeRoot(tmp_path)
    assert machine.read_states() == ["waiting", "running"]
    for main_pid, state in (("", "running"), ("", "running"), ("", "crashing"), ("11", "running")):
        machine.start("mail", "stopping", MAINPID=main_pid).wait()
        machine.start("mail", "ended", SERVICE_RESULT="exit-code", EXIT_STATUS="1").wait()
        assert machine.read_states() == ["waiting", state]


def test_recording_an_exit_follows_no_link_that_a_container_has_left(tmp_path: Path) -> None:
    machine = FakeRoot(tmp_path)
    outside = machine.write("/outside", "private\n")
    runtime_dir = tmp_path / f"run/{app_report.RUNTIME}/flightmode-worker-mail"
    (runtime_dir / "intended").symlink_to(outside)
    machine.start("mail", "stopping", MAINPID="11").wait()
    (runtime_dir / "intended").unlink()
    for name in ("draft", app_report.EXITS):
        (runtime_dir / name).symlink_to(outside)
    machine.start("mail", "ended", SERVICE_RESULT="exit-code", EXIT_STATUS="1").wait()
    assert outside.read_text() == "private\n"
    assert (runtime_dir / app_report.EXITS).read_text().split()[1:] == ["exit-code", "1"]


def test_a_worker_that_is_gone_or_suspended_is_stopped(tmp_path: Path) -> None:
    machine = FakeRoot(tmp_path)
    machine.write("/proc/10/stat", "10 (a) T" + " 0" * 30)
    (tmp_path / "proc/11/cgroup").unlink()
    assert machine.read_states() == ["starting", "starting"]
    machine.write("/proc/uptime", f"{machine.watcher.read_uptime_s() + 9} 0")
    assert machine.read_states() == ["stopped", "stopped"]


def test_a_worker_that_a_deploy_has_paused_says_so(tmp_path: Path) -> None:
    machine = FakeRoot(tmp_path)
    machine.write(f"/run/{app_report.RUNTIME}/flightmode-worker-mail{app_report.PAUSED}", "")
    assert machine.read_states() == ["waiting", "paused"]


def test_a_look_that_fails_is_a_problem_and_follows_no_link(tmp_path: Path) -> None:
    assert AppWatcher(tmp_path).read_report() is None
    machine = FakeRoot(tmp_path)
    exits = tmp_path / f"run/{app_report.RUNTIME}/flightmode-worker-mail/{app_report.EXITS}"
    for make in (os.mkfifo, lambda path: path.symlink_to(tmp_path / "worker")):
        make(exits)
        assert getattr(machine.watcher.read_report(), "problem", "")
        exits.unlink()


@pytest.mark.slow
def test_the_scan_s_result_reaches_the_report_while_it_is_recent(tmp_path: Path) -> None:
    machine = FakeRoot(tmp_path)
    home = machine.write("/home/a.jpg", "12345").parent
    result = machine.write(f"/run/{app_report.SCAN_RUNTIME}/{app_report.SCAN}", "[")
    assert getattr(machine.watcher.read_report(), "files", 0) is None
    subprocess.run([sys.executable, "-I", "-S", home_scan.__file__, home, result], check=True)
    assert getattr(machine.watcher.read_report(), "files", 0) == app_report.LocalFiles(1, 5, str(home))
    machine.write("/proc/uptime", f"{machine.watcher.read_uptime_s() + 4000} 0")
    assert getattr(machine.watcher.read_report(), "files", 0) is None


def test_a_layer_s_files_are_reported_only_while_its_container_runs(tmp_path: Path) -> None:
    machine = FakeRoot(tmp_path)
    files = app_report.LocalFiles(1, 5, "/media")
    layers = [{"pid": pid, "unit": str(pid), **asdict(files)} for pid in (11, 12)]
    scan = {"at_s": machine.watcher.read_uptime_s(), "files": layers, "full": None, "restart": None}
    machine.write(app_report.LAYERS_RESULT, json.dumps(scan))
    expected = app_report.LayersReport((app_report.LayerFiles("11", files),))
    assert getattr(machine.watcher.read_report(), "layers", 0) == expected
    machine.write(app_report.LAYERS_RESULT, json.dumps({**scan, "files": [[]]}))
    assert getattr(machine.watcher.read_report(), "layers", 0) is None


@pytest.mark.slow
async def test_a_worker_runs_only_while_its_lease_lasts(tmp_path: Path) -> None:
    machine = FakeRoot(tmp_path)
    file = LeaseFile(tmp_path / "beat")
    notified = tmp_path / "notified"
    now_s = machine.watcher.read_uptime_s()
    memory = LeaseMemory(now_s, "token", now_s + 999, now_s + 999, LeaseRow("server"))
    worker = machine.start("beat", "once", "beat", f": > {tmp_path}/began; exec /bin/sleep 999")
    try:
        await until(lambda: notified.exists() and "lease: nobody" in notified.read_text())
        await file.save_memory(replace(memory, permission_ends_s=now_s - 1), "elsewhere")
        await until(lambda: "lease: elsewhere" in notified.read_text())
        assert (machine.read_states()[0], (tmp_path / "began").exists()) == ("waiting", False)
        await file.save_memory(memory, "nobody")
        await until((tmp_path / "began").exists)
        assert (machine.read_states()[0], await file.load_memory()) == ("running", memory)
        await file.save_memory(replace(memory, permission_ends_s=now_s - 1), "nobody")
        await until(worker.poll, equals=-signal.SIGTERM)
    finally:
        if worker.poll() is None:
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()


def test_only_one_process_keeps_a_lease(tmp_path: Path) -> None:
    file = LeaseFile(tmp_path / "beat")
    with file.try_lock() as first, file.try_lock() as second:
        assert (first, second) == (True, False)


def test_a_worker_with_an_underscore_in_its_name_is_seen(tmp_path: Path) -> None:
    machine, unit = FakeRoot(tmp_path), app_paths.worker_unit("send_mail")
    machine.write(f"/etc/systemd/system/{unit}", "")
    machine.write("/proc/12/cgroup", f"0::/system.slice/{unit}\n")
    machine.write("/proc/12/stat", "12 (a) S" + " 0" * 30)
    assert machine.read_states() == ["waiting", "running", "running"]
