"""Workers on real hosts: a crash is NO-GO, and a worker that runs once moves and never overlaps."""

import shutil
import subprocess
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from flightmode.model.app.app_paths import HOME, USER
from hosts.prebuilt import copy_library
from tests.hosts.machines import Founder, founder, missing
from tests.hosts.shop_lab import make_wheels_layer
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

APP = """
[entry]
machines = ["ams", "fra", "web"]

[databases.app]

[app]
command = "python -m http.server --bind 127.0.0.1 $PORT"
health_path = "/"
run_once = ["beat"]

[app.workers]
mail = "sh mail.sh"
beat = "sh beat.sh"
"""
MACHINES = ("ams", "fra", "web")
MAIL = f"until [ -e {HOME}/crash ]; do sleep 0.5; done; exit 1"
BEAT = f"while :; do date +%s.%N >> {HOME}/beat.log; sleep 0.5; done"


def commit_project(project: Path, beat: str) -> None:
    project.mkdir(exist_ok=True)
    for name, text in (("requirements.txt", ""), ("mail.sh", MAIL), ("beat.sh", beat)):
        (project / name).write_text(text)
    git = "git init -q; git add .; git -c user.name=a -c user.email=a@example.test commit -qm a"
    subprocess.run(["sh", "-ec", git], cwd=project, check=True)


def list_holders(status: dict[str, Any] | None) -> list[str]:
    return [
        machine["name"]
        for machine in (status or {}).get("app") or ()
        if any(each["runs_once"] and each["state"] == "running" for each in machine["workers"])
    ]


def list_codes(status: dict[str, Any]) -> set[str]:
    return {each["code"] for each in status["findings"] if "FM846" <= each["code"] <= "FM852"}


def wait_for_holder(me: Founder, but: str = "") -> str:
    took_s = me.until(lambda seen: list_holders(seen) not in ([], [but]), "a holder", 200)
    (holder,) = list_holders(me.status())
    print(f"{holder} runs beat after {took_s:.0f} s")
    return holder


def check_crash(me: Founder) -> None:
    me.hosts.ssh("web", f"touch {HOME}/crash")
    me.until(lambda seen: list_codes(seen) == {"FM846"}, "the alarm", 60)
    assert "mail crashing" in me.does("status").out
    preflight = me.types("preflight", "--config", str(me.toml))
    assert preflight.status != 0
    assert any("NO-GO" in line and "mail on web" in line for line in preflight.out.splitlines())
    me.hosts.ssh("web", f"rm {HOME}/crash; systemctl stop flightmode-worker-mail")
    upload = f"runuser -u {USER} -- sh -c 'echo 1 > {HOME}/upload.jpg'"
    me.hosts.ssh("fra", f"{upload}; systemctl start flightmode-files")
    me.until(lambda seen: list_codes(seen) == {"FM847", "FM851"}, "the stop and the file", 60)
    me.does("status")


def test_a_crash_is_no_go_and_a_worker_that_runs_once_moves() -> None:
    with founder() as me:
        for name in MACHINES:
            shutil.copytree(make_wheels_layer(), me.hosts.machines[name].root, dirs_exist_ok=True)
        copy_library(me.hosts)
        me.begins()
        me.toml.write_text(me.toml.read_text() + APP)
        me.does("provision")
        project = me.hosts.scratch_dir / "project"
        commit_project(project, BEAT)
        me.does("deploy", str(project))
        holder = wait_for_holder(me)
        me.until(lambda seen: not list_codes(seen), "all workers to be well", 30)

        pid = "systemctl show -p MainPID flightmode-worker-beat"
        before = me.hosts.ssh(holder, pid)
        me.does("switchover", "--yes")
        check_crash(me)
        me.hosts.ssh("web", "systemctl stop flightmode-worker-mail")
        me.does("restart", "--worker", "mail")
        assert me.hosts.ssh("web", "systemctl is-active flightmode-worker-mail").strip() == "active"
        assert me.hosts.ssh(holder, pid) == before

        commit_project(project, "exit 3")
        failed = me.types("deploy", str(project), "--config", str(me.toml))
        assert failed.status != 0
        assert "flightmode-worker-beat.service keeps exiting" in failed.out
        assert wait_for_holder(me) == holder

        me.hosts.machines[holder].kill()
        me.until(lambda seen: "FM848" in list_codes(seen), "the worker to be missed", 60)
        successor = wait_for_holder(me, but=holder)
        me.does("status")
        logs = {name: me.hosts.machines[name].root / HOME[1:] / "beat.log" for name in MACHINES}
        until_blocking(logs[successor].exists, "the successor's first beat")
        beats = sorted(
            (float(line), name)
            for name, log in logs.items()
            for line in (log.read_text().split() if log.exists() else ())
        )
        moves = [(a[1], b[1]) for a, b in pairwise(beats) if a[1] != b[1]]
        assert moves == [(holder, successor)]
