"""Slow pages and failing tasks always raise the alarm, but get a trial only if that is safe and likely to help."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from flightmode.model.app.app_report import AppReport
from flightmode.model.app.release_watch import PageBaseline, ReleaseWatch, RollbackRisk, Suspicion, Symptom
from flightmode.model.app.releases import OrderKind, ReleasesRecord
from flightmode.model.app.task_counts import TaskCounts, TaskReport
from flightmode.model.monitoring.status import StatusAppMachine
from flightmode.model.web.page_answers import SlowAnswers
from flightmode.parts.app.deploy.rules import bad_release_findings
from flightmode.parts.app.deploy.rules.suspicions import find_suspicion
from flightmode.parts.app.release.check.probe.facts import ReleaseFacts
from flightmode.parts.app.release.check.rules.release_findings import find_task_risk
from tests.unit.parts.app.deploy import conducted_cluster
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY
from tests.unit.parts.app.deploy.watched_site import FAILING, PAGE, STATUS, WORKING, build_overview, build_status
from tests.unit.views import WALL_S

WATCH = ReleaseWatch("r2", "r1", WALL_S - 70, baseline=(PageBaseline(PAGE, 300, 0.0, 400),), started_wall_s=WALL_S - 60)
SLOW = replace(WORKING, slow=SlowAnswers((300,) * 4, (1,) * 4, (0xFFF,) * 4))
FAILURES = TaskCounts("mail", failed=30, failed_slices=0xFFF)


def list_tried_symptoms(watch: ReleaseWatch, machines: int = 2) -> set[Symptom]:
    """Show each symptom by itself."""
    tried = set()
    for minute, tasks in ((FAILING, ()), (SLOW, ()), (WORKING, (FAILURES,))):
        app = (StatusAppMachine(name, True, "r2", (), None, TaskReport(60.0, tasks)) for name in ("web2", "web1"))
        status = replace(STATUS, app=tuple(app)[:machines])
        if suspicion := find_suspicion(watch, build_overview(minute), status, WALL_S):
            tried.add(suspicion.symptom)
    return tried


@pytest.mark.parametrize(
    ("rollback_risk", "machines", "tried"),
    [
        (None, 1, set(Symptom)),
        (RollbackRisk.SCHEMA, 2, {Symptom.ERRORS}),
        (RollbackRisk.NEW_TASKS, 2, {Symptom.ERRORS}),
        (RollbackRisk.UNKNOWN_TASKS, 2, {Symptom.ERRORS, Symptom.SLOW_PAGES}),
        (RollbackRisk.UNKNOWN_TASKS, 1, {Symptom.ERRORS}),
    ],
)
def test_no_trial_for_speed_or_tasks_runs_code_that_may_not_fit(
    rollback_risk: RollbackRisk | None, machines: int, tried: set[Symptom]
) -> None:
    assert list_tried_symptoms(replace(WATCH, rollback_risk=rollback_risk), machines) == tried


@pytest.mark.parametrize("started_wall_s", [WALL_S - 120, 0.0], ids=["late", "stored by an older node"])
def test_slow_pages_and_failing_tasks_get_a_trial_only_soon_after_the_start(started_wall_s: float) -> None:
    assert list_tried_symptoms(replace(WATCH, started_wall_s=started_wall_s)) == {Symptom.ERRORS}


@pytest.mark.parametrize("rollback_risk", RollbackRisk)
def test_the_alarm_is_raised_without_a_trial_and_says_what_a_rollback_risks(rollback_risk: RollbackRisk) -> None:
    findings = build_status(ReleasesRecord(watch=replace(WATCH, rollback_risk=rollback_risk)), SLOW).findings
    (finding,) = (finding for finding in findings if finding.code == "FM875")
    assert "took over 0.4 s" in finding.what
    assert "Note that r1 " in finding.what


def test_tasks_that_fail_again_long_after_their_trial_raise_the_alarm(monkeypatch: pytest.MonkeyPatch) -> None:
    report = AppReport("r2", tasks=TaskReport(60.0, (replace(FAILURES, earlier_failed=30.0),)))
    monkeypatch.setattr(bad_release_findings, "list_app_machines", lambda _: [SimpleNamespace(report=report)])
    suspicion = Suspicion(Symptom.FAILED_TASKS, "mail failed", tasks=("mail",), failures_per_minute=30.0)
    watch = replace(WATCH, suspicion=suspicion, awaits_repeat=True, started_wall_s=WALL_S - 300)
    assert "FM875" in {finding.code for finding in build_status(ReleasesRecord(watch=watch)).findings}


@pytest.mark.parametrize(
    ("new", "running", "workers", "rollback_risk"),
    [
        ([1], [1, 2], ["celery worker"], None),
        ([1, 2], [1], ["celery worker"], RollbackRisk.NEW_TASKS),
        ([1], None, ["celery worker"], RollbackRisk.UNKNOWN_TASKS),
        (None, None, ["rq worker", "python manage.py rqworker"], None),
        (None, None, ["rq worker", "sh worker.sh"], RollbackRisk.UNKNOWN_TASKS),
    ],
)
def test_only_a_listing_or_rq_shows_that_old_workers_discard_nothing(
    new: list[int] | None, running: list[int] | None, workers: list[str], rollback_risk: RollbackRisk | None
) -> None:
    answers = [ReleaseFacts(task_signatures=new)]
    assert find_task_risk(answers, ReleaseFacts(task_signatures=running), workers) == rollback_risk


@pytest.mark.slow
async def test_each_deploy_stores_its_own_rollback_risk(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(conducted_cluster, "WITH_ENTRY", f'{WITH_ENTRY}workers = {{ mail = "celery worker" }}')
    cluster = conducted_cluster.Cluster(monkeypatch, tmp_path)
    cluster.facts = {"tasks": ["fax", "mail"], "task_signatures": [1, 2]}
    cluster.facts_of = {"a": {"tasks": ["mail"], "task_signatures": [1]}}
    await cluster.deploy("a")
    risks = []
    for release, change in (("b", ""), ("c", "drops a column"), ("d", "")):
        cluster.incompatible_change = change
        assert (await cluster.order(OrderKind.DEPLOY, release)).error is None
        risks.append((await cluster.read()).watch.rollback_risk)
    assert risks == [RollbackRisk.NEW_TASKS, RollbackRisk.SCHEMA, None]
