"""Tests how a machine's workers are replaced, with real processes and shells, but without systemd."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from subprocess import PIPE

import pytest

from flightmode.model.app import app_paths, app_report
from flightmode.parts.app.deploy.provision import settings_scripts
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT
from flightmode.parts.app.machines.unit_scripts import STILL_FINISHING
from flightmode.parts.app.workers import replace_workers, steps
from flightmode.parts.app.workers.replace_workers import RunningWorker, ask_to_finish, measure_memory
from tests.unit.parts.app.machines.scratch import Scratch

MAIL = app_paths.worker_unit("mail")
CGROUP = f"/app.slice/{MAIL}"
EXITS_WITH_SIGNAL = """import signal, sys
wanted = {signal.SIGINT, signal.SIGTERM}
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
print(flush=True)
sys.exit(int(signal.sigwait(wanted)))
"""


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("celery -A huey_tasks worker", signal.SIGTERM),
        ("/opt/.venv/bin/huey_consumer shop.huey", signal.SIGINT),
        ("manage.py run_huey -w 2", signal.SIGINT),
        ("manage.py run_huey --graceful-signal TERM", signal.SIGTERM),
        ("huey_consumer.py shop.huey -g TERM", signal.SIGTERM),
    ],
)
def test_each_library_gets_the_signal_that_lets_its_task_finish(command: str, expected: int) -> None:
    with subprocess.Popen([sys.executable, "-IS", "-", *command.split()], stdin=PIPE, stdout=PIPE, text=True) as worker:
        assert worker.stdin is not None
        assert worker.stdout is not None
        try:
            worker.stdin.write(EXITS_WITH_SIGNAL)
            worker.stdin.close()
            worker.stdout.readline()
            ask_to_finish(worker.pid)
            assert worker.wait(30) == expected
        finally:
            worker.kill()


def test_huey_behind_an_images_script_gets_its_signal(monkeypatch: pytest.MonkeyPatch) -> None:
    commands = {7: "/usr/bin/python3 -IS /etc/flightmode/app/run-image command {cmd} ", 8: "python huey_consumer a.b "}
    sent = []
    monkeypatch.setattr(replace_workers, "_read_command", commands.get)
    monkeypatch.setattr(replace_workers, "_list_processes", lambda: {"mail.scope": {7: 1, 8: 7}})
    monkeypatch.setattr(replace_workers.os, "kill", lambda *arguments: sent.append(arguments))
    ask_to_finish(7)
    assert sent == [(7, signal.SIGINT), (7, signal.SIGCONT)]


@pytest.mark.parametrize(("limit", "free_bytes"), [("400000", 50000), ("max", 512000), ("9000000", 512000)])
def test_the_slice_and_the_machine_both_limit_the_memory(tmp_path: Path, limit: str, free_bytes: int) -> None:
    assert measure_memory(CGROUP, tmp_path) == (0, float("inf"))
    unit = tmp_path / f"sys/fs/cgroup{CGROUP}"
    unit.mkdir(parents=True)
    (unit / "memory.stat").write_text("anon 200000\nfile 7\nanon_thp 0\n")
    (unit.parent / "memory.stat").write_text("anon 350000\nfile 40000\nanon_thp 0\n")
    (unit.parent / "memory.max").write_text(f"{limit}\n")
    (tmp_path / "proc").mkdir()
    (tmp_path / "proc/meminfo").write_text("MemTotal:  1000 kB\nMemFree:  9 kB\nMemAvailable:  500 kB\n")
    assert measure_memory(CGROUP, tmp_path) == (200000, free_bytes)


def test_a_successor_starts_early_only_without_a_lease_and_with_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replace_workers, "_read_property", lambda *_: CGROUP)
    monkeypatch.setattr(replace_workers, "measure_memory", lambda _: (200, 300))
    singleton, first, second = (
        RunningWorker(
            app_paths.worker_unit(name), os.getpid(), f"{name}.1.scope", "1", is_singleton=name == "singleton"
        )
        for name in ("singleton", "first", "second")
    )
    assert replace_workers._choose_movable([singleton, first, second]) == [first]


@pytest.mark.parametrize(
    ("suffix", "age_s", "waits"),
    [(app_report.PAUSED, 9999, True), (app_report.REBOOTING, 0, True), (app_report.REBOOTING, 400, False)],
)
def test_a_worker_waits_for_a_deploy_but_not_for_a_reboot_that_never_comes(
    tmp_path: Path, suffix: str, age_s: float, waits: bool
) -> None:
    marker = tmp_path / f"mail{suffix}"
    marker.touch()
    os.utime(marker, (time.time() - age_s,) * 2)
    script = RUN_SCRIPT.replace(f"/run/{app_report.RUNTIME}", str(tmp_path))
    script = script.replace("/bin/sleep 0.5", f"echo waits; rm {marker}")
    variables = {"PATH": os.defpath, "RUNTIME_DIRECTORY": f"{tmp_path}/mail"}
    output = subprocess.check_output(["sh", "-c", script, "run", "/", "echo works"], env=variables, timeout=30)
    assert output.split() == [b"waits"] * waits + [b"works"]


@pytest.mark.slow
def test_a_worker_is_paused_before_provision_removes_it(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    (tmp_path / "etc/next").mkdir()
    (tmp_path / "etc/next" / app_paths.WEB_UNIT).touch()
    (tmp_path / "units" / MAIL).touch()
    machine.program("bin/systemctl", '#!/bin/sh\necho MainPID=0; [ "$1" != disable ] || ls $MACHINE/workers >&2')
    result = machine.sh(settings_scripts.install_files_command(settings_scripts.NEXT))
    assert (result.status, result.err.split()) == (0, [f"flightmode-worker-mail{app_report.PAUSED}"])
    assert [path.name for path in (*tmp_path.glob("units/*"), *tmp_path.glob("workers/*"))] == [app_paths.WEB_UNIT]


@pytest.mark.parametrize(
    ("state", "is_hurried"),
    [
        ("MainPID=0 ActiveState=activating SubState=auto-restart", True),
        ("MainPID=0 ActiveState=deactivating SubState=stop-post", True),
        ("MainPID=0 ActiveState=activating SubState=start-pre", False),
        ("MainPID=7 ActiveState=active SubState=running", False),
    ],
)
def test_only_a_unit_without_a_worker_or_a_successor_skips_the_pause_before_its_restart(
    monkeypatch: pytest.MonkeyPatch, state: str, is_hurried: bool
) -> None:
    monkeypatch.setattr(replace_workers, "_run", lambda *_: state.replace(" ", "\n"))
    assert replace_workers._awaits_restart(MAIL) == is_hurried


def test_a_worker_that_has_not_exited_is_named(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    (tmp_path / "workers/mail").mkdir(parents=True)
    assert machine.sh(steps.LIST_STILL_FINISHING).out == ""
    (tmp_path / "workers/mail/intended").touch()
    assert machine.sh(steps.LIST_STILL_FINISHING).out == f"{STILL_FINISHING}mail\n"
