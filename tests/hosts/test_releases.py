"""The cluster carries out releases, and takes a bad one back, while customers use the site.

The first test is long.  It begins with the last release, and each step starts from the state
that the previous step left.  It asserts outcomes, and prints the times.
"""

import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace

import pytest
import tomlkit

from flightmode.health.release_finding_codes import ReleaseWentBack
from flightmode.model.app.app_paths import HOME, WEB_UNIT, worker_unit
from flightmode.model.app.releases import ARCHIVES_PATH, ORDERS_PATH, PATH, OrderKind, OrderOutcome
from flightmode.parts.app.machines.runner.serve import IDLE_S
from flightmode.parts.app.machines.trusted_digests import compute_digest
from hosts.prebuilt import copy_new_release, reuse_old_release
from tests.hosts.idle_memory import Memory, describe_memory, measure_memory
from tests.hosts.machines import founder, missing
from tests.hosts.release_lab import APPS, PATIENCE_S, WORKERS, ReleaseLab
from tests.hosts.released import environment_of
from tests.integration.object_storage import ObjectStorage
from tests.tiers.release import LAST_RELEASE
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.long,
    pytest.mark.timeout(4200),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

RESTED_S = IDLE_S + 10
"""By then, the runners of a deploy have exited."""
FINDING_S = 15.0
"""The findings come from a copy of the releases' record, which an agent reads every 5 s."""
MEMORY_NOISE = 0.02
GONE_WITHIN_S = 180.0
SAMPLE_DELAYS_S = (0, 7, 14, 21, 28)
STALL = """from tasks import app, work
assert len(app.control.cancel_consumer("mail", reply=True, limit=4, timeout=60)) == 4
for number in range(10):
    work.apply_async([f"mail{number}"], queue="mail")
for name in ["long"] * 30 + ["last-report"]:
    work.apply_async([name], queue="reports")
"""


def measure_between_stall_checks(lab: ReleaseLab, machine: str) -> Memory:
    """A timer starts the stall guard for a moment.  It must exit again, and so is no part of the idle memory."""
    return until_blocking(
        lambda: measure_memory(lab.me, machine),
        "the stall guard has exited",
        PATIENCE_S,
        holds=lambda units: "stall-guard" not in units,
    )


def sum_anonymous_mb(units: Memory) -> float:
    return sum(unit.anonymous for unit in units.values())


def measure_idle_memory(lab: ReleaseLab, deployed_s: float) -> dict[str, Memory]:
    """Measure both machines of the application, at fixed times after a deploy.

    The median counts, because a unit may run a short-lived process just then.
    """
    samples: dict[str, list[Memory]] = {machine: [] for machine in APPS}
    for delay_s in SAMPLE_DELAYS_S:
        time.sleep(max(0.0, deployed_s + RESTED_S + delay_s - time.monotonic()))
        for machine in APPS:
            samples[machine].append(measure_between_stall_checks(lab, machine))
    print({machine: [round(sum_anonymous_mb(units)) for units in samples[machine]] for machine in APPS})
    memory = {machine: sorted(samples[machine], key=sum_anonymous_mb)[len(SAMPLE_DELAYS_S) // 2] for machine in APPS}
    for machine, units in memory.items():
        assert "proxy" in units
        assert "release-runner" not in units
        print(f"{machine}: {describe_memory(units)}")
    return memory


def idle_memory_has_not_grown(before: Mapping[str, Memory], after: Mapping[str, Memory]) -> None:
    for machine in APPS:
        assert sum_anonymous_mb(after[machine]) <= sum_anonymous_mb(before[machine]) * (1 + MEMORY_NOISE), machine


def open_with_the_older_release(lab: ReleaseLab, storage: ObjectStorage) -> None:
    then = replace(lab.me, environment=environment_of(LAST_RELEASE))
    lab.describe(then, storage)
    with reuse_old_release(then.hosts, LAST_RELEASE):
        then.does("provision", within_s=900.0)
    lab.deploy("first", then)
    lab.deploy("second", then)


def upgrade_and_roll_back(lab: ReleaseLab) -> None:
    began_s = time.monotonic()
    copy_new_release(lab.me.hosts)
    lab.me.does("upgrade", within_s=1500.0)
    settings = tomlkit.parse(lab.me.toml.read_text())
    settings.setdefault("alerts", {})["rollback"] = "always"
    lab.me.toml.write_text(tomlkit.dumps(settings))
    lab.me.does("config", "apply")
    lab.until_settled("second")
    lab.me.does("rollback")
    assert lab.list_running() == {"first"}
    assert lab.read_record().outcomes[-1].order.request.kind is OrderKind.ROLLBACK
    assert lab.list_failures(began_s) == []


def a_deploy_disturbs_nobody(lab: ReleaseLab) -> None:
    began_s = time.monotonic()
    lab.deploy("new", celery=True)
    assert lab.list_running() == {"new"}
    assert lab.read_record().outcomes[-1].order.request.kind is OrderKind.DEPLOY
    assert lab.list_failures(began_s) == []
    assert {lab.visit(machine, "/static/new.css", 1).release for machine in APPS} == {"new"}


def the_other_parts_work(lab: ReleaseLab) -> None:
    """The job reaches the cache, a backup can be restored, and the errors of the bot have caused an alert."""
    logs = [lab.me.hosts.machines[machine].root / HOME[1:] / "job.log" for machine in APPS]
    until_blocking(lambda: any(log.exists() and "new" in log.read_text() for log in logs), "the job runs", PATIENCE_S)
    lab.me.does("backup", "now")
    lab.me.does("backup", "rehearse")
    until_blocking(lambda: any("Your customers get errors" in alert for alert in lab.alerts), "an alert", PATIENCE_S)
    lab.me.until_whole()


@contextmanager
def only_the_stalled_worker_is_restarted(lab: ReleaseLab) -> Iterator[None]:
    """Tasks wait for `mail`, which no longer consumes, and for `reports`, which is busy.

    The guard needs three to four minutes.  The block runs meanwhile, and must restart no worker.
    """
    stalled = lab.read_pids(worker_unit("mail"))
    busy = lab.read_pids(worker_unit("reports"))
    assert lab.me.types("run", "--config", str(lab.me.toml), "--", "python", "-c", STALL).status == 0
    stalled_s = time.monotonic()
    until_blocking(lambda: all(lab.has_file(machine, "long.begun") for machine in APPS), "both run a long task")
    yield
    until_blocking(lambda: any(lab.has_file(name, "mail9.done") for name in APPS), "the mail is sent", 2 * PATIENCE_S)
    print(f"the stalled worker's tasks are done after {time.monotonic() - stalled_s:.0f} s")
    assert lab.read_pids(worker_unit("mail")) != stalled
    lab.me.until(lambda status: "took no tasks from the queue mail" in json.dumps(status), "a finding", PATIENCE_S)
    # After a SIGTERM, Celery would finish its task and take no other.
    lab.set_flag("long-may-end", is_set=True)
    until_blocking(lambda: any(lab.has_file(name, "last-report.done") for name in APPS), "the reports are made")
    until_blocking(lambda: all(lab.has_file(machine, "long.done") for machine in APPS), "both long tasks have ended")
    assert lab.read_pids(worker_unit("reports")) == busy


def a_broken_page_stops_the_deploy(lab: ReleaseLab) -> None:
    before = lab.list_running()
    began_s = time.monotonic()
    lab.commit("broken", breaks="at once")
    ran = lab.me.types("deploy", str(lab.project), "--config", str(lab.me.toml))
    assert ran.status != 0
    assert "fails for customers" in ran.out
    assert ran.out.count(": starting ") == 1
    assert lab.list_running() == before
    print(f"a broken page during the deploy: {len(lab.list_failures(began_s))} requests failed")


def wait_for_trial(lab: ReleaseLab, since_wall_s: float) -> OrderOutcome:
    def find_trial() -> OrderOutcome | None:
        outcomes = (outcome for outcome in lab.read_record().outcomes if outcome.wall_s > since_wall_s)
        return next((outcome for outcome in outcomes if outcome.order.request.kind is OrderKind.TRIAL), None)

    trial = until_blocking(find_trial, "the trial has ended", PATIENCE_S)
    print(f"the trial has ended after {trial.wall_s - since_wall_s:.0f} s: {trial.seen}")
    return trial


def find_rollback(lab: ReleaseLab) -> OrderOutcome | None:
    trials = (outcome for outcome in lab.read_record().outcomes if outcome.order.request.kind is OrderKind.TRIAL)
    return next((trial for trial in trials if trial.result is not None), None)


def a_release_that_breaks_later_goes_back(lab: ReleaseLab) -> None:
    before = lab.list_running()
    lab.until_calm()
    lab.deploy("late", breaks="later")
    assert "watched" in lab.me.types("preflight", "--config", str(lab.me.toml)).out
    broken_wall_s = time.time()
    lab.set_flag("later", is_set=True)
    assert wait_for_trial(lab, broken_wall_s).result is not None
    assert lab.list_running() == before
    lab.set_flag("later", is_set=False)
    lab.me.until(lambda status: ReleaseWentBack.code in json.dumps(status), "the rollback is a finding", FINDING_S)


def a_good_release_stays(lab: ReleaseLab) -> None:
    """Through a failover, and then through a third party's outage.  The bot asks all the time."""
    lab.until_calm()
    lab.deploy("good")
    deployed_wall_s = time.time()
    lab.me.hosts.ssh(lab.me.primary, "pkill -KILL -o -x postgres")
    lab.me.until_whole()
    assert lab.list_running() == {"good"}
    lab.set_flag("provider-is-down", is_set=True)
    assert wait_for_trial(lab, deployed_wall_s).error is not None
    lab.set_flag("provider-is-down", is_set=False)
    lab.until_settled("good")


def old_code_without_its_column_is_not_kept(lab: ReleaseLab) -> None:
    lab.until_calm()
    lab.column = "id"
    lab.deploy("narrow", migration="ALTER TABLE products DROP COLUMN IF EXISTS price")
    outage_wall_s = time.time()
    lab.set_flag("provider-is-down", is_set=True)
    assert wait_for_trial(lab, outage_wall_s).error is not None
    lab.set_flag("provider-is-down", is_set=False)
    lab.until_settled("narrow")


@contextmanager
def deploy_until(lab: ReleaseLab, name: str, line: str) -> Iterator[None]:
    """Start a deploy, and kill the command when it has printed this.  The block runs at that moment."""
    lab.commit(name)
    argv = [*lab.me.program, "deploy", str(lab.project), "--config", str(lab.me.toml)]
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "env": lab.me.environment, "cwd": "/"}
    with subprocess.Popen(argv, text=True, start_new_session=True, **options) as command:
        has_printed = any(line in printed for printed in command.stdout)
        os.killpg(command.pid, signal.SIGKILL)
    assert has_printed
    yield


def the_laptop_and_the_steward_are_lost(lab: ReleaseLab) -> None:
    began_s = time.monotonic()
    for number, line in enumerate((": building", ": migrating", ": draining", ": starting", ": undrained")):
        with deploy_until(lab, f"orphan{number}", line):
            node = lab.read_record().order.node
            lab.me.hosts.ssh(node, "systemctl kill --signal=KILL flightmode-steward")
        lab.until_settled(f"orphan{number}")
    assert lab.list_failures(began_s) == []


def a_lost_machine_catches_up_before_its_workers_start(lab: ReleaseLab) -> None:
    with deploy_until(lab, "missed", "fra: undrained"):
        lab.me.hosts.machines["web"].kill()
    until_blocking(lambda: lab.read_record().order is None, "the order has ended", PATIENCE_S)
    assert lab.list_running(("fra",)) == {"missed"}
    lab.me.does("switchover", "--yes")
    worker_log = lab.me.hosts.machines["web"].root / HOME[1:] / "mail.log"
    worker_log.unlink()
    lab.me.hosts.boot("web")
    lab.until_settled("missed")
    until_blocking(worker_log.exists, "the worker has started")
    assert {line for line in worker_log.read_text().splitlines() if line.startswith("NAME")} == {"NAME = 'missed'"}


def ci_deploys_until_it_is_revoked(lab: ReleaseLab) -> None:
    argv = [*lab.me.program, "ci", "add", "github", "--config", str(lab.me.toml)]
    secret = subprocess.run(argv, stdout=subprocess.PIPE, text=True, env=lab.me.environment, check=True).stdout
    in_ci = {**lab.me.environment, "FLIGHTMODE_DEPLOY_SECRET": secret}
    before = lab.list_running()
    lab.commit("from-ci")
    assert lab.me.types("deploy", str(lab.project), environment=in_ci).status == 0
    assert lab.list_running() == {"from-ci"}
    assert "github" in lab.read_record().outcomes[-1].order.by
    assert "fra" in lab.me.types("status", environment=in_ci).out
    assert lab.me.types("switchover", "--yes", environment=in_ci).status != 0
    assert lab.me.types("rollback", environment=in_ci).status == 0
    assert lab.list_running() == before
    lab.me.does("ci", "remove", "github")
    assert lab.me.types("deploy", str(lab.project), environment=in_ci).status != 0
    assert lab.list_running() == before


def an_application_machine_orders_nothing(lab: ReleaseLab) -> None:
    root = lab.me.hosts.machines["web"].root
    pairs = [
        key.with_suffix("") for key in (root / "etc/flightmode").rglob("*.key") if key.with_suffix(".crt").exists()
    ]
    assert pairs
    for pair in pairs:
        assert lab.ask_api("ams", ORDERS_PATH, {"id": "a1", "kind": "rollback"}, pair=pair)[0] == 403
        assert lab.ask_api("ams", PATH, pair=pair)[0] == 403


def a_deputy_restarts_and_goes_back_once(lab: ReleaseLab) -> None:
    (before,) = lab.list_running()
    lab.deploy("unwanted")
    began_s = time.monotonic()
    assert lab.ask_api("ams", "/desk", pair=lab.deputy)[0] == 200
    for label, unit in (("Restart the application", WEB_UNIT), ("Restart the worker mail", worker_unit("mail"))):
        pids = lab.read_pids(unit)
        others = lab.read_pids(worker_unit("reports"))
        assert lab.press_as_deputy(label).error is None
        assert lab.read_pids(unit).isdisjoint(pids)
        assert lab.read_pids(worker_unit("reports")) == others
    outcome = lab.press_as_deputy("Go back one release")
    assert outcome.error is None
    assert "deputy" in outcome.order.by
    assert lab.list_running() == {before}
    assert lab.list_failures(began_s) == []


def a_deputy_can_do_no_more(lab: ReleaseLab) -> None:
    before = lab.read_record()
    restarts = {"Restart the application", *(f"Restart the worker {name}" for name in WORKERS)}
    until_blocking(lambda: set(lab.read_deputy_buttons()), "the page offers only restarts", equals=restarts)
    release, digest = next(iter(before.deploys.digests.items()))
    for order in ({"kind": "rollback"}, {"kind": "deploy", "release": release, "digest": digest}):
        assert lab.ask_api("ams", ORDERS_PATH, {"id": "d1", **order}, pair=lab.deputy)[0] == 403
    upload = f"{ARCHIVES_PATH}/{compute_digest(b'code')}?offset=0&size=4"
    assert lab.ask_api("ams", upload, b"code", pair=lab.deputy)[0] == 403
    assert lab.ask_api("ams", upload, b"code", pair=lab.me.home / "operator" / "client")[0] == 200
    assert lab.read_record() == before


def a_rollback_without_the_nodes_is_accepted(lab: ReleaseLab) -> None:
    (before,) = lab.list_running()
    lab.deploy("last")
    for node in ("ams", "wit"):
        lab.me.hosts.ssh(node, "systemctl stop flightmode-etcd")
    lab.me.does("rollback")
    for node in ("ams", "wit"):
        lab.me.hosts.ssh(node, "systemctl start flightmode-etcd")
    lab.me.until_whole(PATIENCE_S)
    wanted = lab.read_record().outcomes[-1].result.previous
    until_blocking(lambda: lab.read_record().deploys.good == wanted, "the nodes accept it", PATIENCE_S)
    lab.until_settled(before)


def test_the_cluster_carries_out_releases_and_takes_a_bad_one_back() -> None:
    with founder(release=False) as me, (lab := ReleaseLab(me)).outside_services() as storage:
        open_with_the_older_release(lab, storage)
        with lab.customers():
            old_memory = measure_idle_memory(lab, time.monotonic())
            upgrade_and_roll_back(lab)
            a_deploy_disturbs_nobody(lab)
            deployed_s = time.monotonic()
            with only_the_stalled_worker_is_restarted(lab):
                new_memory = measure_idle_memory(lab, deployed_s)
                the_other_parts_work(lab)
                an_application_machine_orders_nothing(lab)
            a_broken_page_stops_the_deploy(lab)
            a_release_that_breaks_later_goes_back(lab)
            a_good_release_stays(lab)
            old_code_without_its_column_is_not_kept(lab)
            the_laptop_and_the_steward_are_lost(lab)
            a_lost_machine_catches_up_before_its_workers_start(lab)
            ci_deploys_until_it_is_revoked(lab)
            a_deputy_restarts_and_goes_back_once(lab)
            a_deputy_can_do_no_more(lab)
            a_rollback_without_the_nodes_is_accepted(lab)
        idle_memory_has_not_grown(old_memory, new_memory)


@pytest.mark.parametrize(("breaks", "symptom"), [("speed", "took over"), ("tasks", "the task tasks.work failed")])
def test_a_slow_release_and_one_whose_tasks_fail_are_gone_within_three_minutes(breaks: str, symptom: str) -> None:
    has_tasks = breaks == "tasks"
    with founder() as me, (lab := ReleaseLab(me, imports_tasks=has_tasks)).outside_services() as storage:
        lab.describe(me, storage)
        me.does("provision", within_s=900.0)
        lab.deploy("good", celery=has_tasks)
        with lab.customers(("/enqueue", "/about", "/about", "/about") if has_tasks else ("/products", "/about")):
            until_blocking(lambda: len(lab.visits) > 200, "the pages' usual speed is known", PATIENCE_S)
            lab.deploy("bad", breaks=breaks, celery=has_tasks)
            deployed_s = time.monotonic()
            trial = until_blocking(lambda: find_rollback(lab), "a trial has succeeded", 2 * GONE_WITHIN_S)
        print(*(f"{outcome.order.request.reason}: {outcome.seen}" for outcome in lab.read_record().outcomes), sep="\n")
        last_bad_s = max(visit.at_s for visit in lab.visits if visit.release == "bad")
        print(f"customers last got the release {last_bad_s - deployed_s:.0f} s after its deploy")
        assert symptom in trial.order.request.reason
        assert lab.list_running() == {"good"}
        assert last_bad_s - deployed_s < GONE_WITHIN_S
        me.until(lambda status: ReleaseWentBack.code in json.dumps(status), "the rollback is a finding", FINDING_S)
