"""The tasks of real workers, with their default settings, are counted from a real journal."""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from flightmode.machine import count_tasks
from flightmode.parts.app.workers.rules.task_results import parse_task_result
from flightmode.shell_template import sh
from tests.wait import until_blocking

JOURNALD = "/lib/systemd/systemd-journald"
pytestmark = [
    pytest.mark.timeout(120),
    pytest.mark.skipif(os.geteuid() != 0 or not shutil.which(JOURNALD), reason="needs root and journald"),
    pytest.mark.slow,
]

SHOP = """import os, celery, redis, rq

app = celery.Celery("shop", broker=f"redis+socket://{os.environ['SOCKET']}")

def send(fails):
    if fails:
        raise RuntimeError("the password is hunter2")

mail = app.task(name="shop.send")(send)

def enqueue_for_rq():
    for fails in (True, True, False, True):
        rq.Queue(connection=redis.Redis(unix_socket_path=os.environ["SOCKET"])).enqueue(send, fails)

def enqueue_for_celery():
    mail.delay(False)
    app.send_task("shop.unknown")
    for _ in range(3):
        mail.delay(True)
"""
SERVICES = """mount -t tmpfs tmpfs /run && mount -t tmpfs tmpfs /var/log && mkdir -p /run/systemd/journald.conf.d
printf '[Journal]\\nReadKMsg=no\\nAudit=no\\n' > /run/systemd/journald.conf.d/test.conf
cat /proc/sys/kernel/random/uuid | tr -d - > /run/machine-id && mount --bind /run/machine-id /etc/machine-id
redis-server --port 0 --unixsocket "$SOCKET" --save '' > /dev/null &
"""


class Machine:
    """Namespaces with a journal and a Redis of their own."""

    def __init__(self, directory: Path, pid: int) -> None:
        self.directory = directory
        self.enter = ["nsenter", f"--mount=/proc/{pid}/ns/mnt", f"--pid=/proc/{pid}/ns/pid_for_children"]
        self.enter.append(f"--wd={directory}")

    def count(self) -> dict[str, tuple[int, int]]:
        link = self.directory / "current"
        result = self.directory / "counts.json"
        program = [sys.executable, "-I", "-S", count_tasks.__file__, link, result, "--identifier=worker"]
        subprocess.run([*self.enter, *program], check=True)
        text = result.read_text()
        assert "hunter2" not in text
        report = parse_task_result(text, link.lstat().st_mtime, json.loads(text)["at_s"])
        assert report is not None
        return {task.name: (task.succeeded, task.failed) for task in report.tasks}


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Machine]:
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "current").symlink_to("r2")
    monkeypatch.setenv("SOCKET", "/run/redis.sock")
    command = ["unshare", "--mount", "--net", "--pid", "--mount-proc", "--kill-child", "sh", "-ec"]
    with subprocess.Popen([*command, f"{SERVICES}exec {JOURNALD}"]) as services:
        try:
            run = Path(f"/proc/{services.pid}/root/run")
            sockets = (run / "redis.sock", run / "systemd/journal/stdout")
            until_blocking(lambda: all(path.exists() for path in sockets), "the services listen")
            yield Machine(tmp_path, services.pid)
        finally:
            # The workers end with the namespace's first process.
            services.kill()


@pytest.mark.parametrize(
    ("library", "options", "expected"),
    [
        ("rq", "worker --url unix:///run/redis.sock", {"shop.send": (1, 3)}),
        ("celery", "-A shop worker -c 1", {"shop.send": (0, 3), "shop.unknown": (0, 1)}),
        ("celery", "-A shop worker -c 1 -l info", {"shop.send": (1, 3), "shop.unknown": (0, 1)}),
    ],
)
def test_each_task_counts_once_and_only_for_its_release(
    machine: Machine, library: str, options: str, expected: dict[str, tuple[int, int]]
) -> None:
    enqueue = [sys.executable, "-c", f"import shop; shop.enqueue_for_{library}()"]
    worker = [Path(sys.executable).with_name(library), *options.split()]
    script = sh(t"{enqueue} && PYTHONUNBUFFERED=1 systemd-cat --identifier=worker {worker} &")
    subprocess.run([*machine.enter, "sh", "-c", script], check=True)
    until_blocking(machine.count, "the tasks are counted", 90.0, equals=expected)

    os.utime(machine.directory / "current", (time.time(), time.time()), follow_symlinks=False)
    assert machine.count() == {}
    assert json.loads((machine.directory / "counts.json").read_text())["earlier"]["shop.send"][0] == 3
