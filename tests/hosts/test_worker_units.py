"""The units of the workers on one real systemd.  The test writes the lease in the proxy's place."""

import json
from collections.abc import Iterator

import pytest

from flightmode.config import parse_config
from flightmode.model.app import app_paths, app_report
from flightmode.parts.app.deploy.steps import switch_release
from flightmode.parts.app.workers.provision.monitoring import REMOVAL
from flightmode.parts.app.workers.rules.crashes import parse_exits
from flightmode.provision.desired_with_parts import build_desired_host
from hosts.image import image_with_packages
from hosts.lab import Hosts
from hosts.machine import Disk
from tests.hosts.machines import booted, missing
from tests.unit.provision.plan_setup import BUNDLE, TEXT

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(600),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

APP = """
[app]
command = "sleep 9999"
run_once = ["beat"]

[app.workers]
send-mail = "trap 'exit 1' TERM; while :; do sleep 0.1; done"
quick = "true"
beat = "trap '' TERM; echo 1 > $CELERY_BEAT_SCHEDULE; exec sleep 7777"
"""
BEAT, MAIL = app_paths.worker_unit("beat"), app_paths.worker_unit("send-mail")
RUNS = "pgrep -xf 'sleep 7777'"
ROOM = f"/run/{app_report.RUNTIME}/flightmode-worker-"


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    """The hooks come after the workers have started, as in an upgrade."""
    host = build_desired_host(parse_config(TEXT + APP), "web", BUNDLE)
    with booted({"a": Disk((image_with_packages(),), syncs=False)}) as lab:
        lab.ssh(
            "a",
            f"useradd -r {app_paths.USER}; install -d -o {app_paths.USER} -m 700 {app_paths.HOME}",
        )
        lab.ssh(
            "a",
            f"mkdir -p {app_paths.RELEASES}/r {app_report.LEASES}; ln -s releases/r {app_paths.CURRENT}",
        )
        early = [each for each in host.files if each.path == app_paths.RUN]
        late = [each for each in host.files if "proxy" not in each.path]
        for files in ((*host.app_files, *early), late):
            for file in files:
                path = lab.machines["a"].root / file.path[1:]
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(file.content)
                path.chmod(file.owned.mode)
            lab.ssh("a", f"systemctl daemon-reload; systemctl start {MAIL}")
        yield lab


def grant_lease(hosts: Hosts, for_s: int) -> None:
    ends = f"$(($(cut -d . -f 1 /proc/uptime) + {for_s}))"
    line = f'"{ends} elsewhere"'
    hosts.ssh("a", f"cd {app_report.LEASES}; echo {line} > draft; mv draft beat")


def list_exits(hosts: Hosts, name: str) -> list[str]:
    text = hosts.ssh("a", f"cat {ROOM}{name}/exits 2>/dev/null || :")
    return [f"{each.result} {each.status}" for each in parse_exits(text)]


def test_each_exit_is_recorded_but_no_restart_that_was_asked_for(hosts: Hosts) -> None:
    hosts.ssh("a", f"systemctl kill --signal=KILL --kill-who=main {MAIL}")
    hosts.until_true("a", f"grep -q KILL {ROOM}send-mail/exits", within_s=30)
    assert list_exits(hosts, "send-mail") == ["signal KILL"]
    hosts.until_true("a", f"systemctl is-active {MAIL}", within_s=30)
    hosts.ssh("a", f"systemctl restart {MAIL}")
    assert list_exits(hosts, "send-mail") == []
    hosts.ssh("a", f"systemctl start {app_paths.worker_unit('quick')}")
    hosts.until_true("a", f"[ $(wc -l < {ROOM}quick/exits) -ge 3 ]", within_s=30)
    hosts.ssh("a", f"systemctl stop {app_paths.worker_unit('quick')}")


@pytest.mark.parametrize("fault", ["lease", "KILL", "STOP"])
def test_a_worker_that_ignores_sigterm_ends_with_its_lease_or_its_guard(hosts: Hosts, fault: str) -> None:
    grant_lease(hosts, -1)
    hosts.ssh("a", f"systemctl restart {BEAT}")
    hosts.until_true("a", f"systemctl status {BEAT} | grep 'lease: elsewhere'", within_s=30)
    hosts.ssh("a", f"! {RUNS} && [ ! -e {ROOM}beat/celerybeat-schedule ]")
    grant_lease(hosts, 999)
    hosts.until_true("a", f"{RUNS} && [ -s {ROOM}beat/celerybeat-schedule ]", within_s=30)
    pid = hosts.ssh("a", RUNS).strip()
    if fault == "lease":
        grant_lease(hosts, -1)
    else:
        guard = hosts.ssh("a", f"pgrep -P 1 -f '^/bin/sh {app_report.SCRIPT} once'").strip()
        hosts.ssh("a", f"kill -{fault} {guard}")
    hosts.until_true("a", f"[ ! -e /proc/{pid} ]", within_s=30)
    hosts.until_true("a", f"systemctl is-active {BEAT}", within_s=30)
    assert list_exits(hosts, "beat") == ([] if fault == "lease" else ["watchdog KILL"])


def test_after_a_boot_the_workers_wait_but_no_command_does(hosts: Hosts) -> None:
    hold_file = app_paths.BOOT_HOLD
    mail_runs = "pgrep -f '^/bin/bash .*while :'"
    proxy_user = build_desired_host(parse_config(TEXT + APP), "web", BUNDLE).proxy_user
    hosts.ssh("a", f"id {proxy_user} || useradd -r {proxy_user}; systemctl enable {MAIL} {BEAT}")
    hosts.ssh("a", f"systemd-tmpfiles --create {app_report.LEASES_AT_BOOT} && [ ! -e {hold_file} ] && sync")
    hosts.cut_power("a")
    hosts.boot("a")
    hosts.until_true("a", f"systemctl is-active multi-user.target {MAIL} | grep -cx active | grep 2", within_s=30)
    hosts.ssh("a", f"setpriv --reuid {proxy_user} sh -c '[ -e {hold_file} ] && echo behind > {hold_file}'")
    hosts.ssh("a", f"systemctl restart {MAIL} {BEAT}", within_s=20)
    hosts.until_true("a", f"systemctl status {BEAT} | grep 'lease: unknown'", within_s=30)
    hosts.until_true("a", f"systemctl status {MAIL} | grep '/bin/sleep 1$'", within_s=30)
    hosts.ssh("a", f"! {mail_runs}")
    assert list_exits(hosts, "send-mail") == []
    switch = switch_release(parse_config(TEXT + APP), "r")
    hosts.ssh("a", switch.partition("if ! $starts_alone")[0])
    hosts.until_true("a", mail_runs, within_s=30)


def test_the_timer_scans_the_home_without_the_secrets_and_can_be_removed(hosts: Hosts) -> None:
    result = f"/run/{app_report.SCAN_RUNTIME}/{app_report.SCAN}"
    hosts.ssh("a", f"echo 1 > {app_paths.HOME}/a.jpg; systemctl start flightmode-files.timer")
    hosts.until_true("a", f"test -e {result}", within_s=60)
    assert json.loads(hosts.ssh("a", f"cat {result}"))["count"] == 1
    shown = "systemctl show --value -p EnvironmentFiles -p ReadWritePaths flightmode-files"
    assert hosts.ssh("a", shown).strip() == ""
    hosts.ssh("a", f"{REMOVAL}! systemctl is-active flightmode-files.timer")
