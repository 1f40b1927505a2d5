"""Real Celery loses no task in a deploy, a rollback, `provision` and a reboot, while customers queue tasks."""

import shutil
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import tomlkit

from flightmode.model.app import app_report
from flightmode.model.app.app_paths import HOME
from flightmode.pki import write_private
from hosts.prebuilt import copy_library
from tests.hosts.machines import MACHINES, founder, missing
from tests.hosts.release_lab import APPS, DOMAIN, ReleaseLab, visiting_in_turn
from tests.hosts.shop_lab import make_wheels_layer
from tests.unit.parts.app.project.projects import commit
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

LONG_S = 45
TASKS = f"""import os, tempfile, time, celery

app = celery.Celery("tasks", broker=os.environ["QUEUE_URL"])

def note(line):
    with open("{HOME}/tasks.log", "a") as log:
        print(line, file=log)

@app.task
def report(name):
    with tempfile.NamedTemporaryFile() as draft:
        note(f"begun-{{name}}")
        while not os.path.exists(f"{HOME}/{{name}}.may-end"):
            time.sleep(0.2)
        os.stat(draft.name)
    note(name)
"""
TASK = """
@app.task
def {name}(order):
    note(order)
"""
SITE = """import socket, tasks

def application(environ, start_response):
    kind, _, name = environ["PATH_INFO"][1:].partition("/")
    if kind == "order":
        tasks.{called}.delay(name)
    if kind == "report":
        tasks.report.apply_async([name], queue=socket.gethostname())
    start_response("200 OK", [])
    return [b"{called}"]
"""
WORKER = "celery -A tasks worker --concurrency 2 --queues celery,$HOSTNAME --without-mingle --without-gossip"


def describe_site(lab: ReleaseLab) -> None:
    me = lab.me
    for name in APPS:
        wheels = make_wheels_layer(more=("celery", "packaging"))
        shutil.copytree(wheels, me.hosts.machines[name].root, dirs_exist_ok=True)
    copy_library(me.hosts)
    me.begins()
    settings = {
        "entry": {"domains": [DOMAIN], "machines": list(APPS), "certificate": "own"},
        "databases": {"app": {}},
        "app": {
            "command": "gunicorn shop:application --bind 127.0.0.1:$PORT --threads 4",
            "workers": {"celery": WORKER},
            "environment": {"EDITION": "first"},
        },
        "cache": {"memory_mb": 64},
    }
    me.toml.write_text(f"{me.toml.read_text()}\n{tomlkit.dumps(settings)}")
    pair = lab.seller.issue_peer("shop", (DOMAIN,))
    write_private(me.home / "secrets" / "entry-certificate", pair.certificate + pair.key)
    write_private(me.home / "secrets" / "entry-ca", lab.seller.pem)


def commit_release(lab: ReleaseLab, *tasks: str) -> None:
    """An order calls the last of the tasks."""
    files = {
        "requirements.txt": "gunicorn\ncelery\npackaging\nredis\n",
        "tasks.py": TASKS + "".join(TASK.format(name=name) for name in tasks),
        "shop.py": SITE.format(called=tasks[-1]),
    }
    commit(lab.project, files)


def count_done(lab: ReleaseLab) -> Counter[str]:
    logs = (lab.me.hosts.machines[name].root / HOME[1:] / "tasks.log" for name in APPS)
    return Counter(line for log in logs if log.exists() for line in log.read_text().split())


@contextmanager
def customers_order(lab: ReleaseLab, occasion: str, called: set[str], orders: set[str]) -> Iterator[None]:
    """Customers order at both entries.  The orders that were accepted join `orders`."""
    accepted = dict[str, str]()

    def order(number: int, machine: str) -> None:
        visit = lab.visit(machine, f"/order/{occasion}{number}", 1)
        if visit.status == 200:
            accepted[f"{occasion}{number}"] = visit.release

    with visiting_in_turn(0.15, order):
        yield
    assert set(accepted.values()) == called
    orders.update(accepted)
    print(f"{occasion}: customers have queued {Counter(accepted.values())}")


def begin_report(lab: ReleaseLab, machine: str, name: str) -> None:
    request = f"import urllib.request; urllib.request.urlopen('http://127.0.0.1:8000/report/{name}')"
    lab.me.hosts.ssh(machine, f'python3 -c "{request}"')
    until_blocking(lambda: count_done(lab)[f"begun-{name}"], f"the report {name} has begun", 60)


@contextmanager
def long_tasks_finish(lab: ReleaseLab, occasion: str) -> Iterator[None]:
    """Each machine has a task that ends only after the block, and at least `LONG_S` after its worker was replaced."""
    names = [f"{occasion}-{machine}" for machine in APPS]
    for machine, name in zip(APPS, names, strict=True):
        begin_report(lab, machine, name)
    yield
    for machine, name in zip(APPS, names, strict=True):
        timer = f"--on-active={LONG_S} --timer-property=AccuracySec=1"
        lab.me.hosts.ssh(machine, f"systemd-run {timer} touch {HOME}/{name}.may-end")


def each_is_done_once(lab: ReleaseLab, names: set[str]) -> None:
    """A finishing Celery returns the calls that it has reserved only when it exits."""
    until_blocking(lambda: names - count_done(lab).keys(), "all tasks are done", 120, holds=lambda left: not left)
    done = count_done(lab)
    assert {done[name] for name in names} == {1}
    print(f"all {len(names)} tasks are done")


def a_reboot_waits_for_the_task(lab: ReleaseLab) -> None:
    hosts = lab.me.hosts
    for name in MACHINES:
        # Installing Debian's updates would take minutes.
        hosts.ssh(name, "dpkg-query -W -f '${Package} hold\\n' | dpkg --set-selections")
    begin_report(lab, "fra", "reboot")
    is_due = f"ls /run/{app_report.RUNTIME}/*{app_report.REBOOTING}"
    script = f"until {is_due}; do sleep 1; done; sleep {LONG_S}; touch {HOME}/reboot.may-end"
    hosts.ssh("fra", f"touch /run/reboot-required; systemd-run sh -c '{script}'")
    lab.me.does("upgrade", "--system", within_s=900)
    hosts.ssh("fra", "test ! -e /run/reboot-required")
    assert count_done(lab)["reboot"] == 1


def test_no_task_is_discarded_or_killed() -> None:
    with founder() as me:
        lab = ReleaseLab(me)
        describe_site(lab)
        me.does("provision", within_s=900)
        commit_release(lab, "mail")
        me.does("deploy", str(lab.project))

        orders = set[str]()
        commit_release(lab, "mail", "invoice")
        with long_tasks_finish(lab, "deploy"), customers_order(lab, "deploy", {"mail", "invoice"}, orders):
            me.does("deploy", str(lab.project))
        commit_release(lab, "mail")
        refused = me.types("deploy", str(lab.project), "--config", str(me.toml))
        assert refused.status != 0
        assert "still calls tasks.invoice" in " ".join(refused.out.split())
        with customers_order(lab, "rollback", {"invoice", "mail"}, orders):
            me.does("rollback")
        me.edits('EDITION = "first"', 'EDITION = "second"')
        with long_tasks_finish(lab, "provision"), customers_order(lab, "provision", {"mail"}, orders):
            me.does("provision")
        reports = {f"{occasion}-{machine}" for occasion in ("deploy", "provision") for machine in APPS}
        each_is_done_once(lab, orders | reports)
        a_reboot_waits_for_the_task(lab)
