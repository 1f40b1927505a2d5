"""A backlog fills the queue's memory, and then workers flood the database.  Pages stay fast, and the workers get on."""

import itertools
import os
import shutil
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import tomlkit

from flightmode.health.finding_codes import ClientsTurnedAway
from flightmode.model.app.app_paths import HOME
from flightmode.pki import write_private
from hosts.prebuilt import copy_library
from tests.hosts.machines import founder, missing
from tests.hosts.release_lab import APPS, DOMAIN, ReleaseLab, Visit, pages_stay_fast
from tests.hosts.shop_lab import make_wheels_layer
from tests.unit.parts.app.project.projects import commit
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

POOL_SIZE = 20
CUSTOMERS = 3
"""At each entry.  Each asks for up to five pages a second."""
CALM_S = 10
FLOOD_S = 90
# The page answers with the number of tasks that the database is running.
SITE = """import os, psycopg, kombu.exceptions
from mails import send

def application(environ, start_response):
    tasks = 0
    if environ["PATH_INFO"].startswith("/mail/"):
        try:
            send.apply_async([environ["PATH_INFO"][6:], "x" * 100_000], retry=False)
        except kombu.exceptions.OperationalError as error:
            start_response("409 Conflict", [])
            return [str(error).encode()]
    if environ["PATH_INFO"] == "/products":
        with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as database:
            database.execute("SELECT count(*) FROM generate_series(1, 20000)")
            running = "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE '% AS ' || 'task'"
            (tasks,) = database.execute(running).fetchone()
    start_response("200 OK", [])
    return [str(tasks).encode()]
"""
WORKER = f"""import os, threading, time, psycopg

def work():
    while not os.path.exists("{HOME}/flood"):
        time.sleep(0.5)
    while True:
        try:
            with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as database:
                database.execute("SELECT count(*) FROM (SELECT generate_series(1, 3000000)) AS task")
            outcome = "done"
        except psycopg.Error as error:
            outcome = repr(error)
        with open("{HOME}/tasks.log", "a") as log:
            log.write(outcome + "\\n")

for _ in range({2 * POOL_SIZE}):
    threading.Thread(target=work).start()
"""
MAILS = f"""import os, time, celery

app = celery.Celery("mails", broker=os.environ["QUEUE_URL"])

@app.task
def send(name, attachment):
    if not os.path.exists("{HOME}/provider-is-fast"):
        time.sleep(2)
    with open("{HOME}/mails.log", "a") as log:
        print(name, file=log)
"""


def deploy_site(lab: ReleaseLab) -> None:
    me = lab.me
    for name in APPS:
        shutil.copytree(
            make_wheels_layer(more=("celery", "packaging")), me.hosts.machines[name].root, dirs_exist_ok=True
        )
    copy_library(me.hosts)
    me.begins()
    settings = {
        "entry": {"domains": [DOMAIN], "machines": list(APPS), "certificate": "own"},
        "databases": {"app": {}},
        "app": {
            "command": "gunicorn shop:application --bind 127.0.0.1:$PORT --threads 8",
            "workers": {"reports": "python reports.py", "mails": "celery -A mails worker -c 1 --without-mingle"},
        },
        "cache": {"memory_mb": 32},
    }
    me.toml.write_text(f"{me.toml.read_text()}\n{tomlkit.dumps(settings)}")
    pair = lab.seller.issue_peer("shop", (DOMAIN,))
    write_private(me.home / "secrets" / "entry-certificate", pair.certificate + pair.key)
    write_private(me.home / "secrets" / "entry-ca", lab.seller.pem)
    me.does("provision", within_s=900)
    requirements = "gunicorn\npsycopg[binary]\ncelery\npackaging\nredis\n"
    commit(lab.project, {"requirements.txt": requirements, "shop.py": SITE, "reports.py": WORKER, "mails.py": MAILS})
    me.does("deploy", str(lab.project))


def visit_pages(lab: ReleaseLab, for_s: float) -> list[tuple[Visit, float]]:
    """Return each visit with its duration."""
    until_s = time.monotonic() + for_s

    def keep_visiting(customer: int) -> list[tuple[Visit, float]]:
        visits = []
        while time.monotonic() < until_s:
            visit = lab.visit(APPS[customer % len(APPS)], "/products", 1 + customer)
            visits.append((visit, time.monotonic() - visit.at_s))
            time.sleep(0.2)
        return visits

    customers = range(CUSTOMERS * len(APPS))
    with ThreadPoolExecutor(len(customers)) as threads:
        return [visit for visits in threads.map(keep_visiting, customers) for visit in visits]


def read_log(lab: ReleaseLab, machine: str, name: str) -> list[str]:
    log = lab.me.hosts.machines[machine].root / HOME[1:] / name
    return log.read_text().splitlines() if log.exists() else []


def fill_and_drain_queue(lab: ReleaseLab) -> None:
    """A mail provider is slow for a while, so the tasks come faster than they go."""
    numbers = itertools.count()
    accepted = set[str]()

    def order_mail() -> int:
        number = next(numbers)
        visit = lab.visit(APPS[number % len(APPS)], f"/mail/{number}", 1)
        assert visit.status == 200 or "explain FM857" in visit.release, visit
        if visit.status == 200:
            accepted.add(str(number))
        return visit.status

    def list_sent() -> set[str]:
        return {line for machine in APPS for line in read_log(lab, machine, "mails.log")}

    def fill_queue() -> None:
        assert any(order_mail() != 200 for _ in range(2000)), "no task was refused"

    def list_codes() -> list[str]:
        return [finding["code"] for finding in (lab.me.status() or {}).get("findings", ())]

    with pages_stay_fast(lab):
        until_blocking(lambda: fill_queue() or "FM857" in list_codes(), "the alarm rings", 120)
        goal = len(list_sent()) + 20
        until_blocking(lambda: fill_queue() or len(list_sent()) >= goal, "the workers go on", 120)
        print(f"{len(accepted) - len(list_sent())} tasks wait in the full queue, and {len(list_sent())} are done")
        for machine in APPS:
            lab.me.hosts.ssh(machine, f"touch {HOME}/provider-is-fast")
        until_blocking(order_mail, "new tasks are taken again", 60, equals=200)
        until_blocking(lambda: accepted ^ list_sent(), "exactly the accepted tasks are done", 180, equals=set())
    print(f"all {len(accepted)} accepted tasks are done")


def give_database_one_core(lab: ReleaseLab) -> None:
    """All hosts share this machine.  A flood on every core would also starve the web servers and the customers."""
    core = min(os.sched_getaffinity(0))
    lab.me.hosts.ssh(lab.me.primary, f"for pid in $(pgrep -x postgres); do taskset -p -c {core} $pid || :; done")


def flood_database(lab: ReleaseLab) -> None:
    me = lab.me
    give_database_one_core(lab)
    calm_s = statistics.median(took_s for _, took_s in visit_pages(lab, CALM_S))
    for name in APPS:
        me.hosts.ssh(name, f"touch {HOME}/flood")
    visits = visit_pages(lab, FLOOD_S)
    status = me.status()

    in_time = sum(visit.status == 200 and took_s <= 2 for visit, took_s in visits)
    durations_s = [took_s for _, took_s in visits]
    running = [int(visit.release) for visit, _ in visits if visit.status == 200]
    logs = {name: read_log(lab, name, "tasks.log") for name in APPS}
    print(f"{in_time} of {len(visits)} pages within 2 s, and the slowest in {max(durations_s):.2f} s")
    first_s = min(visit.at_s for visit, _ in visits)
    print("late pages began at", sorted(round(visit.at_s - first_s) for visit, took_s in visits if took_s > 2), "s")
    print(f"the median page took {statistics.median(durations_s):.3f} s, and {calm_s:.3f} s before the flood")
    print(f"{statistics.median(running)} tasks ran at once, and at most {max(running)}")
    print({name: len(log) for name, log in logs.items()}, "tasks have ended")
    assert in_time >= 0.99 * len(visits)
    assert 1 <= statistics.median(running) < POOL_SIZE
    assert all(set(log) == {"done"} for log in logs.values()), logs
    assert status is not None
    assert not [finding for finding in status["findings"] if finding["code"] == ClientsTurnedAway.code]


def test_a_full_queue_drains_and_pages_go_before_workers_that_flood_the_database() -> None:
    with founder() as me:
        lab = ReleaseLab(me)
        deploy_site(lab)
        fill_and_drain_queue(lab)
        flood_database(lab)
