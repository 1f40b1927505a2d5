"""Tests the script that switches from Debian's PostgreSQL to Flightmode, with fake programs."""

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from flightmode.postgres.settings import OPEN
from flightmode.provision.adopt.adopt_cutover_script import render_cutover_script
from tests.unit.provision.plan_setup import ADOPTING, DEBIAN_S, want

OLD = "postgresql@15-main.service"
OURS = "flightmode-fence.service flightmode-agent.service"
PROGRAMS = {
    "systemctl": """case "$1" in
        is-active) cat state ;;
        is-system-running) echo running ;;
        *) echo "$@" >> told ;;
    esac
    [ "$*" != "stop {old}" ] || echo inactive > state
    [ "$*" != "start {old}" ] || [ -e broken ] || echo active > state""",
    "runuser": 'shift 3; exec "$@"',
    "setpriv": 'shift 6; exec "$@"',
    "psql": "cat recovers 2>/dev/null",
    "journalctl": r"""printf '%s\n' 'Traceback:\n  File\nthe agent waits for fra'""",
    "sleep": "echo 9999999 > uptime",
}
Ran = Callable[[str], subprocess.CompletedProcess[str]]


@pytest.fixture
def runs(tmp_path: Path) -> Ran:
    text = render_cutover_script(ADOPTING, want("ams", ADOPTING), DEBIAN_S)
    for path in ("/run/", "/etc/", "/var/lib/", "/proc/uptime"):
        text = text.replace(path, f"{tmp_path}{path}" if path.endswith("/") else "uptime")
    (tmp_path / "script").write_text(text)
    for name, body in PROGRAMS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{body.replace('{old}', OLD)}\n")
        (tmp_path / name).chmod(0o755)
    for path in ("run/flightmode-adoption", "etc/postgresql/15/main", "var/lib/flightmode"):
        (tmp_path / path).mkdir(parents=True)
    (tmp_path / "var/lib/postgresql/15/main").mkdir(parents=True)
    (tmp_path / "etc/postgresql/15/main/start.conf").write_text("# as Debian has it\nauto\n")
    (tmp_path / "etc/postgresql/15/main/postgresql.conf").touch()
    (tmp_path / "uptime").write_text("100.00 5\n")
    (tmp_path / "state").write_text("active\n")

    def run(part: str) -> subprocess.CompletedProcess[str]:
        path = f"{tmp_path}:{os.defpath}"
        argv = ["sh", "script", part]
        return subprocess.run(argv, cwd=tmp_path, env={"PATH": path}, capture_output=True, text=True, timeout=60)

    return run


def told(room: Path) -> list[str]:
    return (room / "told").read_text().splitlines() if (room / "told").exists() else []


def says(room: Path) -> str:
    return (room / "run/flightmode-adoption/said").read_text()


def serves(room: Path) -> None:
    (room / "recovers").write_text("f\n")
    (room / "var/lib/postgresql/15/main/flightmode_hba.conf").write_text(f"{OPEN}\n")


def test_a_server_that_serves_stays_and_the_old_one_starts_no_more(tmp_path: Path, runs: Ran) -> None:
    serves(tmp_path)
    assert runs("forth").returncode == 0
    assert (tmp_path / "etc/postgresql/15/main/start.conf").read_text() == "disabled\n"
    runs("back")
    assert told(tmp_path) == [
        f"stop {OLD}",
        f"start --no-block {OURS}",
        "daemon-reload",
        "mask postgresql.service",
    ]
    assert not (tmp_path / "run/flightmode-trial").exists()


@pytest.mark.slow
def test_the_old_one_is_back_when_the_new_one_does_not_serve(tmp_path: Path, runs: Ran) -> None:
    assert runs("forth").returncode == 1
    runs("back")
    assert told(tmp_path)[2:] == [
        "stop flightmode-agent-stand-in.service flightmode-agent.service",
        "stop flightmode-fence.service",
        f"start {OLD}",
    ]
    assert "auto" in (tmp_path / "etc/postgresql/15/main/start.conf").read_text()
    assert says(tmp_path).splitlines() == [
        "Flightmode did not serve within 60 s",
        "the agent waits for fra",
        f"{OLD} serves again",
    ]


def test_our_settings_without_a_standby_do_not_keep_the_old_one_away(tmp_path: Path, runs: Ran) -> None:
    runs("forth")
    conf = tmp_path / "var/lib/postgresql/15/main/flightmode.conf"
    conf.write_text("synchronous_standby_names = ''\nprimary_conninfo = ''\n")
    runs("back")
    assert told(tmp_path)[-1] == f"start {OLD}"


def test_one_that_did_not_run_before_is_not_started(tmp_path: Path, runs: Ran) -> None:
    (tmp_path / "state").write_text("inactive\n")
    runs("forth")
    runs("back")
    assert f"start {OLD}" not in told(tmp_path)


@pytest.mark.slow
def test_an_old_one_that_does_not_start_is_tried_again_and_then_named(tmp_path: Path, runs: Ran) -> None:
    """Debian's unit reports success even if its server did not start."""
    (tmp_path / "broken").touch()
    runs("forth")
    (tmp_path / "uptime").write_text("100.00 5\n")
    runs("back")
    assert told(tmp_path)[4:] == [f"start {OLD}", f"reset-failed {OLD}", f"start {OLD}"]
    assert says(tmp_path).splitlines()[-1] == f"{OLD} does not start: journalctl -u {OLD}"


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    "line",
    [
        "synchronous_standby_names = 'ANY 1 (\"flightmode_fra\")'\nprimary_conninfo = ''\n",
        "synchronous_standby_names = ''\nprimary_conninfo = 'host=fra'\n",
    ],
)
def test_nothing_goes_back_once_a_standby_may_lead(tmp_path: Path, runs: Ran, line: str) -> None:
    """The old server would accept writes at the same time as the new primary."""
    runs("forth")
    conf = tmp_path / "var/lib/postgresql/15/main/flightmode.conf"
    conf.write_text(line)
    runs("back")
    assert f"start {OLD}" not in told(tmp_path)
    assert told(tmp_path)[3] == f"start --no-block {OURS}"
    assert (tmp_path / "etc/postgresql/15/main/start.conf").read_text() == "disabled\n"
