"""On one cluster, with nobody typing: a stalled worker, a queue that falls behind, and a task that exhausts the memory.

Each has its own worker and queue, so they happen at the same time.  The longest is the backlog, with eleven minutes.
"""

import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psutil
import pytest
import tomlkit

from flightmode.model.app.app_paths import HOME, worker_unit
from flightmode.model.app.app_report import STALL_RUNTIME
from flightmode.parts.app.workers.stall_guard import WATCH_FILE
from flightmode.pki import write_private
from hosts.prebuilt import copy_library
from tests.hosts.machines import founder, missing
from tests.hosts.release_lab import APPS, DOMAIN, ReleaseLab, pages_stay_fast
from tests.hosts.shop_lab import make_wheels_layer
from tests.memory_limit import VERSION_1, limit_memory
from tests.unit.parts.app.project.projects import commit
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

MEMORY_MB = 200
STATUS_EVERY_S = 10
"""`status` without a pause would take a core from the pages."""
TASKS = f"""import os, time, celery

app = celery.Celery("tasks", broker=os.environ["QUEUE_URL"])
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True, worker_prefetch_multiplier=1)

@app.task
def note(name):
    open(f"{HOME}/{{name}}.done", "w").close()

@app.task
def export():
    time.sleep(3)
    b"x" * ({2 * MEMORY_MB} << 20)

@app.task
def crawl():
    time.sleep(40)
"""
UNUSUAL = f"""import os, celery

app = celery.Celery("unusual", broker=os.environ["QUEUE_URL"].rpartition("/")[0] + "/1")
app.conf.update(
    broker_transport_options={{"priority_steps": list(range(10)), "sep": ":", "global_keyprefix": "shop-"}},
    imports=["unusual"],
    task_default_queue="orders",
    worker_pool_start_method="spawn",
)

@app.task
def ship():
    open("{HOME}/shipped.done", "w").close()
"""
SITE = """def application(environ, start_response):
    start_response("200 OK", [])
    return [b"shop"]
"""
MISHAPS = """import time, tasks, unusual
for _ in range(2000):
    tasks.crawl.apply_async(queue="slow")
tasks.export.apply_async(queue="exports", task_id="the-big-export")
for number in range(20):
    tasks.note.apply_async([f"export{number}"], queue="exports")
assert len(unusual.app.control.cancel_consumer("orders", reply=True, limit=2, timeout=60)) == 2
time.sleep(2)  # Their last BRPOP waits for a second.
unusual.ship.apply_async(priority=7)
"""
OPTIONS = "--concurrency 1 --without-mingle --without-gossip"
WORKERS = {
    "orders": f"celery -A unusual worker {OPTIONS}",
    "slow": f"celery -A tasks worker --queues slow {OPTIONS}",
    "exports": f"celery -A tasks worker --queues exports {OPTIONS}",
    "own": "exec tail -f /dev/null",
}


def describe_site(lab: ReleaseLab) -> None:
    me = lab.me
    wheels = make_wheels_layer(more=("celery", "packaging"))
    for name in APPS:
        shutil.copytree(wheels, me.hosts.machines[name].root, dirs_exist_ok=True)
    copy_library(me.hosts)
    me.begins()
    settings = {
        "entry": {"domains": [DOMAIN], "machines": list(APPS), "certificate": "own"},
        "databases": {"app": {}},
        "app": {"command": "gunicorn shop:application --bind 127.0.0.1:$PORT --threads 4", "workers": WORKERS},
        "cache": {"memory_mb": 64},
    }
    me.toml.write_text(f"{me.toml.read_text()}\n{tomlkit.dumps(settings)}")
    pair = lab.seller.issue_peer("shop", (DOMAIN,))
    write_private(me.home / "secrets" / "entry-certificate", pair.certificate + pair.key)
    write_private(me.home / "secrets" / "entry-ca", lab.seller.pem)
    requirements = "gunicorn\ncelery\npackaging\nredis\n"
    commit(lab.project, {"requirements.txt": requirements, "tasks.py": TASKS, "unusual.py": UNUSUAL, "shop.py": SITE})


@contextmanager
def limit_exports(lab: ReleaseLab, machine: str) -> Iterator[None]:
    """With the first version of cgroups, a host's systemd can't limit memory."""
    hosts = lab.me.hosts
    unit = worker_unit("exports")
    if not VERSION_1.exists():
        hosts.ssh(machine, f"systemctl set-property --runtime {unit} MemoryMax={MEMORY_MB}M MemorySwapMax=0")
        yield
        return
    namespace = hosts.ssh(machine, "readlink /proc/self/ns/pid").strip()
    processes = (
        process for process in psutil.process_iter(["cmdline"]) if "exports" in (process.info["cmdline"] or ())
    )
    pids = [process.pid for process in processes if str(Path(f"/proc/{process.pid}/ns/pid").readlink()) == namespace]
    assert pids
    with limit_memory(pids, MEMORY_MB):
        yield


def list_unwatched(lab: ReleaseLab) -> list[list[str]]:
    machines = (lab.me.status() or {}).get("app", ())
    return [[worker["name"] for worker in machine["workers"] if worker["unwatched"]] for machine in machines]


def until_queues_are_known(lab: ReleaseLab) -> None:
    """The guard asks a new worker at its next look.  A stall before that would only be named in the status."""
    count = f'grep -o \'"library":"celery"\' /run/{STALL_RUNTIME}/{WATCH_FILE} | wc -l'
    for machine in APPS:
        lab.me.hosts.until_true(machine, f'[ "$({count})" = 3 ]', within_s=150)


def until_findings(lab: ReleaseLab, expected: set[tuple[str, str]], within_s: float) -> None:
    """Wait until the status has had each code with that text, at some time."""
    began_s = time.monotonic()
    missing_findings = set(expected)

    def list_missing() -> set[tuple[str, str]]:
        time.sleep(STATUS_EVERY_S)
        for finding in (lab.me.status() or {}).get("findings", ()):
            for code, text in sorted(missing_findings):
                if finding["code"] == code and text in finding["what"]:
                    print(f"after {time.monotonic() - began_s:.0f} s: {code} {finding['what']}")
                    missing_findings.remove((code, text))
        return missing_findings

    until_blocking(list_missing, "all findings have come", within_s, holds=lambda left: not left)


def is_done(lab: ReleaseLab, name: str) -> bool:
    return any(lab.has_file(machine, f"{name}.done") for machine in APPS)


def test_background_work_recovers_or_rings_by_itself() -> None:
    with founder() as me, ExitStack() as stack:
        lab = ReleaseLab(me)
        describe_site(lab)
        me.does("provision", within_s=900)
        me.does("deploy", str(lab.project))
        until_queues_are_known(lab)
        for machine in APPS:
            stack.enter_context(limit_exports(lab, machine))
        untouched = {name: lab.read_pids(worker_unit(name)) for name in ("slow", "exports")}

        with pages_stay_fast(lab):
            assert me.types("run", "--config", str(me.toml), "--", "python", "-c", MISHAPS).status == 0
            export = "the task tasks.export (the-big-export) of the queue exports was killed when memory ran out"
            expected = {
                ("FM881", "took no tasks from the queue orders"),
                ("FM897", "the queue slow falls behind"),
                ("FM898", f"{export}: Flightmode has set it aside"),
                ("FM898", f"{export}: Flightmode has tried it again"),
            }
            until_findings(lab, expected, within_s=900)

        assert is_done(lab, "shipped")
        assert all(is_done(lab, f"export{number}") for number in range(20))
        assert {name: lab.read_pids(worker_unit(name)) for name in untouched} == untouched
        assert list_unwatched(lab) == [["own"], ["own"]]
