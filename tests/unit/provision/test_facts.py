"""Tests the script that inspects a host, with a real shell and a fake systemctl."""

import hashlib
import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.facts.probe_files import render_file_probe
from flightmode.provision.facts.probe_units import render_unit_probe
from flightmode.provision.facts_with_parts import parse_facts, render_facts_script
from tests.unit.provision.plan_setup import want

SYSTEMCTL = """#!/bin/sh
for unit; do :; done
case "$1 $unit" in
    "show flightmode-agent.service") echo "MainPID=$AGENT"; echo NeedDaemonReload=no; echo ActiveState=active ;;
    "show flightmode-firewall.service")
        echo MainPID=0
        echo NeedDaemonReload=yes
        echo "StateChangeTimestamp=Mon 2026-01-05 10:11:12.250000 UTC" ;;
    show*) echo MainPID=0; echo StateChangeTimestamp= ;;
    is-enabled*) echo enabled ;;
    is-active*) echo active ;;
esac
"""


@pytest.fixture(params=[".complete", ".half"])
def looked(tmp_path: Path, request: pytest.FixtureRequest) -> HostFacts:
    (tmp_path / "systemctl").write_text(SYSTEMCTL)
    (tmp_path / "systemctl").chmod(0o755)
    (tmp_path / "flightmode.toml").write_text(
        f'[cluster]\nname = "main"\n[postgres]\ndata_dir = "{tmp_path}/{{node}}"\n[nodes.ams]\npostgres_port = 5433\n'
    )
    (tmp_path / "ams").mkdir()
    (tmp_path / "ams/PG_VERSION").write_text("15\n")
    os.utime(tmp_path / "flightmode.toml", (1_700_000_000.5, 1_700_000_000.5))
    (tmp_path / "0.1.0-abc").mkdir()
    (tmp_path / "0.1.0-abc" / request.param).touch()
    (tmp_path / "current").symlink_to(tmp_path / "0.1.0-abc")
    text = render_facts_script(want("ams"))
    for ours, here in (
        ("set -- /var/lib", f"set -- {tmp_path}"),
        ("/etc/flightmode/flightmode.toml", f"{tmp_path}/flightmode.toml"),
        ("/opt/flightmode/current", f"{tmp_path}/current"),
    ):
        assert ours in text
        text = text.replace(ours, here)
    # A name with a bracket and spaces is what makes /proc/PID/stat hard to read.
    shutil.copy2("/bin/sleep", tmp_path / "a) b (c")
    agent = subprocess.Popen([tmp_path / "a) b (c", "60"])
    try:
        environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "AGENT": str(agent.pid)}
        done = subprocess.run(["sh", "-c", text], capture_output=True, text=True, env=environment)
    finally:
        agent.kill()
        agent.wait()
    assert [path.name for path in tmp_path.glob(".flightmode*")] == [], "it leaves nothing behind"
    facts = parse_facts(done.stdout)
    assert facts is not None, done.stderr
    return facts


@pytest.mark.slow_but_first
def test_a_look_says_since_when_everything_runs_and_when_it_was_written(looked: HostFacts, tmp_path: Path) -> None:
    began_s = dict(looked.began_s)
    assert began_s.pop("flightmode-agent.service") == pytest.approx(time.time(), abs=30)
    assert began_s.pop("flightmode-firewall.service") == 1_767_607_872.25
    assert began_s == {}, "nothing is said of what does not run"
    assert [name for name in looked.units if looked.is_unit_active(name)] == ["flightmode-agent.service"]
    assert looked.held[f"{tmp_path}/flightmode.toml"].digest == hashlib.sha256(looked.toml).hexdigest()
    assert looked.unread == {"flightmode-firewall.service"}
    written_s = dict(looked.written_s)
    assert written_s[f"{tmp_path}/flightmode.toml"] == pytest.approx(1_700_000_000.5, abs=0.01)
    assert written_s[f"{tmp_path}/current"] == pytest.approx(time.time(), abs=30)
    is_complete = (tmp_path / "current/.complete").exists()
    assert (looked.release, looked.fsync_ms > 0) == (("0.1.0-abc", False) if is_complete else ("", True))
    assert looked.serves == ("15", f"{tmp_path}/ams")
    assert looked.toml == (tmp_path / "flightmode.toml").read_bytes()
    assert looked.member_of == ("main", 5433)


def test_only_units_that_the_common_answers_lack_are_asked_about_singly() -> None:
    systemctl = r"""systemctl() { case "$*" in
        show*" a ab c") printf 'ActiveState=active\nId=a\n\nId=ab\nNeedDaemonReload=yes\nActiveState=failed\n' ;;
        show*" c") echo ActiveState=inactive ;;
        list-unit-files*) printf 'ab  masked enabled\na enabled disabled\n' ;;
        "is-enabled c") echo static ;;
    esac; }"""
    said = subprocess.check_output(["sh", "-c", f"{systemctl}\n{render_unit_probe(['a', 'ab', 'c'])}"], text=True)
    assert said.splitlines() == [
        "unit a enabled active",
        "unread ab",
        "unit ab masked failed",
        "unit c static inactive",
    ]


@pytest.mark.parametrize("has_python", [True, False])
def test_only_files_without_a_link_are_hashed_together(tmp_path: Path, has_python: bool) -> None:
    for name in ("a b", "c"):
        (tmp_path / name).write_text(name)
    (tmp_path / "link").symlink_to("c")
    (tmp_path / "above").symlink_to(".")
    os.mkfifo(tmp_path / "pipe")
    probe = render_file_probe(str(tmp_path / each) for each in ("pipe", "a b", "gone", "link", "above/c", "c"))
    probe = probe if has_python else probe.replace("/usr/bin/python3", "/nowhere/python3")
    script = f"read_file() {{ printf singly; }}\n{probe}\necho end"
    facts = parse_facts(subprocess.check_output(["sh", "-c", script], text=True))
    assert facts is not None
    read = {"link": "singly", "above/c": "singly"} | {name: name if has_python else "singly" for name in ("a b", "c")}
    digests = {"pipe": ""} | {name: hashlib.sha256(text.encode()).hexdigest() for name, text in read.items()}
    assert {path.removeprefix(f"{tmp_path}/"): each.digest for path, each in facts.held.items()} == digests
