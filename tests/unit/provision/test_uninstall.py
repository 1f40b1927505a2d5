"""Tests what an uninstall deletes and keeps.  The real commands run in a temporary directory."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from flightmode.provision.desired.desired_state import STATE
from flightmode.provision.uninstall import (
    KEPT,
    clean_up_leftovers_command,
    move_data_aside_command,
    plan_uninstall,
    stop_units_command,
)
from tests.unit.provision.plan_setup import want
from tests.unit.provision.uninstall_setup import SYSTEMCTL

COPIES = ("postgres.old-20260102T030405", "postgres.of-20260102T030405", "postgres.clone")


def sh(command: str, room: Path, path: Path | None = None) -> subprocess.CompletedProcess[str]:
    """Run the command, with `room` in place of /var/lib/flightmode."""
    assert STATE in command or path is not None
    text = command.replace(STATE, str(room))
    before = [] if path is None else [str(path)]
    environment = {**os.environ, "PATH": os.pathsep.join([*before, os.environ["PATH"]])}
    return subprocess.run(["sh", "-c", text], capture_output=True, text=True, env=environment)


@pytest.fixture
def room(tmp_path: Path) -> Path:
    """A node's state directory, with its data, old copies of it, and rotated journals."""
    for name in ("postgres", *COPIES, "somebody-s-own"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "PG_VERSION").write_text("15\n")
    for name in ("journal.jsonl", "journal.jsonl.3", "decisions.jsonl", "decisions.jsonl.00000001.gz"):
        (tmp_path / name).write_text("{}\n")
    return tmp_path


def test_every_copy_of_data_outlives_a_removal_and_is_named(room: Path) -> None:
    steps = plan_uninstall(want("ams")).steps
    texts = [step.command for step in steps if step.title in ("move the data aside", KEPT)]
    for text in texts:
        done = sh(text, room)
        assert done.returncode == 0, done.stderr
    left = {path.name for path in room.iterdir()}
    (aside,) = (name for name in left if name.startswith("postgres.of-") and name not in COPIES)
    assert left == {*COPIES, aside, "somebody-s-own"}
    assert (room / aside / "PG_VERSION").read_text() == "15\n"
    assert done.stdout.split() == sorted(str(room / name) for name in left)
    assert steps[-1].tells
    staging, forget = (step.command for step in steps if "rm -rf" in step.command)
    (removes,) = (line for line in staging.splitlines() if line.startswith("rm -rf"))
    assert all(".staging" in word for word in removes.split()[2:])
    assert STATE not in forget.split()
    assert {f"{STATE}/agent.lock", f"{STATE}/steward"} <= {*forget.split()}, "the next node's"


def test_a_removal_may_be_repeated_and_leaves_no_empty_directory(tmp_path: Path) -> None:
    room = tmp_path / "state"
    room.mkdir()
    (room / "journal.jsonl").touch()
    for _ in range(2):
        for text in (
            move_data_aside_command(f"{STATE}/postgres", "postgres"),
            clean_up_leftovers_command(f"{STATE}/postgres"),
        ):
            done = sh(text, room)
            assert (done.returncode, done.stdout) == (0, ""), done.stderr
    assert not room.exists()


@pytest.mark.slow
def test_data_that_a_process_works_in_are_not_moved(room: Path) -> None:
    with subprocess.Popen(["sleep", "60"], cwd=room / "postgres") as process:
        try:
            done = sh(move_data_aside_command(f"{STATE}/postgres", "postgres"), room)
        finally:
            process.kill()
    assert done.returncode == 1
    assert f"process {process.pid} still uses" in done.stderr
    assert (room / "postgres").exists()


@pytest.mark.slow
def test_data_that_debian_s_own_server_starts_stay_where_it_finds_them(
    room: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """An adoption was rolled back, and the user now uninstalls Flightmode."""
    etc, programs = (tmp_path_factory.mktemp(name) for name in ("postgresql", "programs"))
    (etc / "15" / "main").mkdir(parents=True)
    (etc / "15" / "main" / "postgresql.conf").touch()
    conftool = programs / "pg_conftool"
    conftool.write_text(f'#!/bin/sh\n[ "$*" = "-s 15 main show data_directory" ]\necho {room}/postgres')
    conftool.chmod(0o755)
    command = move_data_aside_command(f"{STATE}/postgres", "postgres").replace("/etc/postgresql", str(etc))
    assert sh(command, room, programs).returncode == 0
    assert (room / "postgres" / "PG_VERSION").exists()
    assert f"{room}/postgres" in sh(clean_up_leftovers_command(f"{STATE}/postgres"), room).stdout.split()
    (etc / "15" / "main" / "start.conf").write_text("disabled\n")
    assert sh(command, room, programs).returncode == 0
    assert not (room / "postgres").exists()


@pytest.fixture
def systemctl(tmp_path: Path) -> Path:
    program = tmp_path / "systemctl"
    program.write_text(SYSTEMCTL)
    program.chmod(0o755)
    assert shutil.which("systemctl", path=str(tmp_path)) == str(program)
    return tmp_path


@pytest.mark.slow
def test_what_is_not_there_or_stops_is_stopped(systemctl: Path) -> None:
    for name, after in (("a.service", "inactive"), ("b.service", "failed")):
        (systemctl / f"{name}.load").write_text("loaded\n")
        (systemctl / f"{name}.active").write_text("active\n")
        (systemctl / f"{name}.after").write_text(f"{after}\n")
    done = sh(stop_units_command(("a.service", "b.service", "c.service")), systemctl, systemctl)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("how", ["after", "refuses"])
def test_a_unit_that_does_not_stop_ends_the_removal(systemctl: Path, how: str) -> None:
    (systemctl / "a.service.load").write_text("loaded\n")
    (systemctl / "a.service.active").write_text("active\n")
    (systemctl / f"a.service.{how}").write_text("deactivating\n")
    done = sh(stop_units_command(("a.service",)), systemctl, systemctl)
    assert done.returncode != 0
    assert done.stderr != ""


def test_a_socket_is_closed_before_what_it_would_start_again() -> None:
    text = plan_uninstall(want("web")).steps[0].command
    assert "for unit in flightmode-proxy.socket flightmode-proxy.service; do" in text
    text = plan_uninstall(want("ams")).steps[0].command
    names = ("wal-sender", "steward", "agent", "fence", "etcd", "firewall", "wal-store")
    last_first = (f"flightmode-{name}.service" for name in names)
    first = "flightmode-agent-stand-in.service flightmode-staging.socket flightmode-fault.socket"
    assert f"for unit in {first} {' '.join(last_first)}; do" in text


NFT = """#!/bin/sh
case "$1" in
    list) [ -e "$HERE/table" ] ;;
    delete) rm "$HERE/table" ;;
esac
"""


def test_the_rules_of_the_firewall_go_once_everything_has_stopped(tmp_path: Path) -> None:
    """Stopping the firewall's unit does not remove the rules."""
    told = [step.title for step in plan_uninstall(want("wit")).steps]
    assert told[:2] == ["stop everything", "remove the firewall rules"]
    assert "remove the firewall rules" not in [s.title for s in plan_uninstall(want("web")).steps]
    command = plan_uninstall(want("ams")).steps[1].command
    (tmp_path / "nft").write_text(NFT)
    (tmp_path / "nft").chmod(0o755)
    (tmp_path / "table").touch()
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "HERE": str(tmp_path)}
    for _ in ("once", "again"):
        done = subprocess.run(["sh", "-c", command], capture_output=True, env=environment)
        assert done.returncode == 0, done.stderr
        assert not (tmp_path / "table").exists()
