"""On one real systemd, a replaced worker finishes its task, and the application's /tmp is on the disk."""

import re
from collections.abc import Iterator

import pytest

from flightmode.config import parse_config
from flightmode.model.app import app_paths, app_report
from flightmode.model.app.app_paths import HOME, PRODUCTION
from flightmode.parts.app.machines import disk_scripts
from flightmode.parts.app.machines.sandbox import run_in_sandbox
from flightmode.parts.app.machines.unit_scripts import INSPECT_WORKERS
from flightmode.parts.app.workers import steps
from flightmode.parts.app.workers.replace_workers import MOST_SCOPES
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

CONFIG = parse_config(f"""{TEXT}
[app]
command = "sleep 9999"
run_once = ["serial"]

[app.workers]
plain = "python3 /opt/busy.py plain"
released = "python3 /opt/busy.py released"
wrapped = "python3 /opt/busy.py wrapped; true"
serial = "python3 /opt/busy.py serial celery worker"
""")
BUSY = f"""import os, pathlib, signal, sys, time

signals = []
signal.signal(signal.SIGTERM, lambda *_: signals.append(1))
files = [pathlib.Path(directory, "scratch") for directory in ("/tmp", "/var/tmp")]
for file in files:
    with file.open("x") as scratch:
        scratch.write("kept")
pathlib.Path(f"{HOME}/began.{{sys.argv[1]}}.{{os.getpid()}}").touch()
while not (signals and os.path.exists("{HOME}/may-end")):
    time.sleep(0.1)
print("the task is done", flush=True)
with open(f"{HOME}/ended.{{sys.argv[1]}}", "a") as log:
    print(len(signals), *(file.read_text() for file in files), file=log)
"""
FINISHED = "1 kept kept"
"""It got one signal, and has kept its temporary files."""


@pytest.fixture(scope="module")
def machine() -> Iterator[Hosts]:
    """The worker `released` has the unit of a release whose /tmp was systemd's."""
    host = build_desired_host(CONFIG, "web", BUNDLE)
    with booted({"a": Disk((image_with_packages(),), syncs=False)}) as lab:
        lab.ssh("a", f"useradd -r {app_paths.USER}; install -d -o {app_paths.USER} -m 700 {HOME}")
        lab.ssh("a", f"mkdir -p {app_paths.RELEASES}/r {app_report.LEASES} {PRODUCTION.deploy_dir}")
        lab.ssh("a", f"ln -s releases/r {app_paths.CURRENT}; echo 999999999 nobody > {app_report.LEASES}/serial")
        root = lab.machines["a"].root
        (root / "opt/busy.py").write_text(BUSY)
        for file in (*host.app_files, *(file for file in host.files if "proxy" not in file.path)):
            content = file.content
            if "released" in file.path:
                content = re.sub(rb"(?m)^(CacheDirectory|BindPaths|ExecStopPost).*\n", b"", content)
            path = root / file.path[1:]
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            path.chmod(file.owned.mode)
        lab.ssh("a", "systemctl daemon-reload; [ $(stat -f -c %T /tmp) = tmpfs ] || mount -t tmpfs tmpfs /tmp")
        yield lab


@pytest.fixture
def hosts(machine: Hosts) -> Iterator[Hosts]:
    machine.ssh("a", f"rm -f {HOME}/* /run/{app_report.RUNTIME}/*.*")
    yield machine
    machine.ssh("a", f"touch {HOME}/may-end; systemctl stop 'flightmode-worker-*'")
    print(machine.ssh("a", "journalctl --no-pager --since=-1min -u 'flightmode-*' | tail -n 60"))


def until_begun(hosts: Hosts, name: str, count: int) -> None:
    hosts.until_true("a", f"[ $(ls {HOME} | grep -c '^began.{name}') = {count} ]", within_s=30)


def until_ended(hosts: Hosts, name: str, count: int) -> None:
    hosts.until_true("a", f"[ $(wc -l < {HOME}/ended.{name}) = {count} ]", within_s=30)
    assert hosts.ssh("a", f"cat {HOME}/ended.{name}").splitlines() == [FINISHED] * count


def start_workers(hosts: Hosts, *names: str) -> None:
    hosts.ssh("a", f"systemctl start {' '.join(map(app_paths.worker_unit, names))}")
    for name in names:
        until_begun(hosts, name, 1)


def test_a_successor_starts_while_the_task_finishes_unless_the_worker_runs_once(hosts: Hosts) -> None:
    start_workers(hosts, *CONFIG.app.workers)
    hosts.ssh("a", steps.RESTART_WORKERS, within_s=25)
    for name in ("plain", "released", "wrapped"):
        until_begun(hosts, name, 2)
    hosts.ssh("a", steps.restart_worker(app_paths.worker_unit("serial")), within_s=25)
    until_begun(hosts, "serial", 1)
    hosts.ssh("a", f"touch {HOME}/may-end")
    for name in CONFIG.app.workers:
        until_ended(hosts, name, 1)
    until_begun(hosts, "serial", 2)
    leftovers = f"ls /tmp /var/tmp {PRODUCTION.temporary_dir} | grep {app_report.FINISHING}"
    hosts.until_true("a", f"! {leftovers}", within_s=30)
    hosts.ssh("a", f"! ls /run/{app_report.RUNTIME}/*/{app_report.EXITS} && ! ls /run/systemd/system/*worker*/*")
    log = hosts.ssh("a", f"journalctl -u {app_paths.worker_unit('plain')} -u '{app_report.FINISHING}plain.*.scope'")
    assert "the task is done" in log


def test_finishing_workers_keep_their_release_and_do_not_pile_up(hosts: Hosts) -> None:
    start_workers(hosts, "plain")
    for _ in range(MOST_SCOPES + 2):
        hosts.ssh("a", steps.restart_worker(app_paths.worker_unit("plain")), within_s=25)
    until_begun(hosts, "plain", MOST_SCOPES + 1)
    hosts.ssh("a", f"mkdir {app_paths.RELEASES}/s; ln -sfn {app_paths.RELEASES}/s {app_paths.CURRENT}")
    hosts.ssh("a", f"{disk_scripts.prune_releases(PRODUCTION, ['s'])}\n[ -d {app_paths.RELEASES}/r ]")
    hosts.ssh("a", f"touch {HOME}/may-end")
    until_ended(hosts, "plain", MOST_SCOPES + 1)
    until_begun(hosts, "plain", MOST_SCOPES + 2)


def test_a_paused_worker_starts_only_when_it_is_resumed(hosts: Hosts) -> None:
    start_workers(hosts, "plain", "serial")
    hosts.ssh("a", f"touch {HOME}/may-end\n{steps.PAUSE_WORKERS}")
    assert hosts.ssh("a", INSPECT_WORKERS).splitlines()[-1] == "workers paused"
    for name in ("plain", "serial"):
        until_ended(hosts, name, 1)
        hosts.until_true("a", f"systemctl status {app_paths.worker_unit(name)} | grep 'sleep 0.5$'", within_s=30)
        until_begun(hosts, name, 1)
    hosts.ssh("a", steps.RESUME_WORKERS)
    for name in ("plain", "serial"):
        until_begun(hosts, name, 2)


def test_a_reboot_waits_for_the_tasks_and_no_new_one_begins(hosts: Hosts) -> None:
    start_workers(hosts, "plain", "serial")
    hosts.ssh("a", f"systemd-run --on-active=15 --timer-property=AccuracySec=1 touch {HOME}/may-end")
    hosts.ssh("a", steps.FINISH_TASKS, within_s=60)
    assert hosts.ssh("a", f"cat {HOME}/ended.*").splitlines() == [FINISHED] * 2
    hosts.ssh("a", "! pgrep -f '^python3 /opt/busy.py'")


def test_tmp_is_on_the_disk_and_is_emptied_afterwards(hosts: Hosts) -> None:
    start_workers(hosts, "plain")
    pid = hosts.ssh("a", "pgrep -f '^python3 /opt/busy.py'").strip()
    disk = hosts.ssh("a", "stat -f -c %T /var/cache")
    assert hosts.ssh("a", f"stat -f -c %T /proc/{pid}/root/tmp") == disk != hosts.ssh("a", "stat -f -c %T /tmp")
    script = "touch /tmp/large; stat -f -c %T /tmp"
    hosts.ssh("a", run_in_sandbox(CONFIG, PRODUCTION.build_unit, "r", script, [], ":"))
    assert hosts.ssh("a", f"cat {PRODUCTION.log_file}") == disk
    hosts.until_true("a", f'[ -z "$(find {PRODUCTION.temporary_dir} -name large)" ]', within_s=10)
