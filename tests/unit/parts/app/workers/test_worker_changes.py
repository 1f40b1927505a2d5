"""Tests what keeps a change from losing tasks.  tests/hosts/test_finishing_workers.py has the real systemd."""

import json
import os
import subprocess
import sys
from dataclasses import asdict
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.errors import ReleaseMisconfigured, ReleaseUnhealthy
from flightmode.model.app.app_paths import PRODUCTION
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.releases import ReleasesRecord
from flightmode.parts.app.deploy.lagging_machines import catch_up_machines
from flightmode.parts.app.deploy.migration_steps import run_migration
from flightmode.parts.app.deploy.rules.catch_up import find_catch_up_reason, name_running_release
from flightmode.parts.app.deploy.run import scripts
from flightmode.parts.app.deploy.staging.site_files import derive_site_config
from flightmode.parts.app.machines.provision.units import render_app_units
from flightmode.parts.app.release.archive import PackedRelease
from flightmode.parts.app.release.check.check_release import parse_facts
from flightmode.parts.app.release.check.probe.facts import ReleaseProbeRequest
from flightmode.parts.app.release.check.steps import pack_probe
from flightmode.parts.app.release.source.steps import Build
from flightmode.parts.app.workers.steps import FINISH_TASKS
from flightmode.parts.jobs.provision.units import SUPERVISOR
from flightmode.provision.apt_upgrade import OutdatedSoftware, plan_os_upgrade
from flightmode.provision.desired_with_parts import build_desired_host
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY, Site
from tests.unit.provision.plan_setup import BUNDLE, TEXT

CONFIG = parse_config(f"""{TEXT}
[entry]
domains = ["shop.example.test"]
machines = ["ams", "web"]
certificate = "own"
[app]
command = "serve"
workers = {{ mail = "celery worker" }}
staging = {{ domain = "staging.example.test" }}
[jobs.bills]
schedule = "0 4 * * *"
command = "bill"
""")
PROJECT = {
    "web.py": """import celery
queue = celery.Celery("shop", broker="memory://", include=["tasks"])
queue.conf.beat_schedule = {"nightly": {"task": "tasks.scheduled", "schedule": 60}}
def application(environ, start_response):
    import tasks
    tasks.called.delay()
    queue.send_task("by-name")
""",
    "tasks.py": """from web import queue
@queue.task
def called(): ...
@queue.task
def scheduled(): ...
@queue.task(name="by-name")
def named(): ...
@queue.task
def retired(): ...
""",
    "test_tasks.py": "import tasks\ntasks.retired.delay()\n",
}


def test_a_reboot_first_waits_for_the_tasks() -> None:
    plan = plan_os_upgrade(CONFIG, build_desired_host(CONFIG, "ams", BUNDLE), OutdatedSoftware((), frozenset(), True))
    assert (plan.steps[0].command, plan.steps[0].lasts, plan.steps[-1].reboots) == (FINISH_TASKS, True, True)


def test_workers_that_a_deploy_has_left_paused_cause_a_catch_up() -> None:
    record = ReleasesRecord(deploys=DeployRecord(history=("a",)))
    assert find_catch_up_reason(record, {"ams": name_running_release("a", ["running", "paused"])})
    assert not find_catch_up_reason(record, {"ams": name_running_release("a", ["running", "waiting"])})


def test_all_that_runs_the_application_has_its_tmp_on_the_disk() -> None:
    (job,) = (file for file in build_desired_host(CONFIG, "web", BUNDLE).files if file.path.endswith(SUPERVISOR))
    site = derive_site_config(CONFIG)
    texts = [job.content.decode(), *render_app_units(CONFIG).values(), *render_app_units(site).values()]
    for config in (CONFIG, site):
        run = scripts.OneOffRun(config.app.instance, "a", "token")
        texts += [scripts.start_command(config, run, has_terminal=False)]
        texts += [Build("a").render_change(config), run_migration(config, "a", "a.1")]
    for text in texts:
        instance = site.app.instance if f"User={site.app.instance.user}" in text else PRODUCTION
        assert f"BindPaths={instance.temporary_dir}/" in text


@pytest.mark.slow
def test_the_probe_tells_called_tasks_from_retired_ones(tmp_path: Path) -> None:
    for name, text in PROJECT.items():
        (tmp_path / name).write_text(text)
    (tmp_path / "probe.pyz").write_bytes(pack_probe())
    (tmp_path / "archive").touch()
    request = ReleaseProbeRequest("gunicorn web:application", [], str(tmp_path / "archive"), "5a", False, 60)
    variables = {"PATH": os.defpath, "VIRTUAL_ENV": f"{tmp_path}/.venv", "PWD": str(tmp_path)}
    words = [sys.executable, "probe.pyz", json.dumps(asdict(request))]
    output = subprocess.run(words, cwd=tmp_path, env=variables, capture_output=True, text=True, check=True).stdout
    facts = parse_facts("ams", output)
    assert facts.called_tasks == ["by-name", "tasks.called", "tasks.scheduled"]
    assert facts.tasks == ["by-name", "tasks.called", "tasks.retired", "tasks.scheduled"]

    (tmp_path / "tasks.py").write_text(PROJECT["tasks.py"].replace("def called()", "def called(copies=1)"))
    output = subprocess.run(words, cwd=tmp_path, env=variables, capture_output=True, text=True, check=True).stdout
    assert len(set(parse_facts("ams", output).task_signatures).difference(facts.task_signatures)) == 1


@pytest.mark.slow
async def test_a_task_can_be_removed_only_after_its_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch, f'{WITH_ENTRY}workers = {{ mail = "celery worker" }}')
    site.facts_of = {
        "a": {"tasks": ["mail", "fax"], "called_tasks": ["mail", "fax"]},
        "b": {"tasks": ["mail", "fax"], "called_tasks": ["mail"]},
        "c": {"tasks": ["mail"], "called_tasks": ["mail"]},
    }
    await site.deploy("a")
    with pytest.raises(ReleaseMisconfigured, match="still calls fax,"):
        await site.deploy("c")
    assert site.releases == ["a", "a"]
    await site.deploy("b")
    await site.deploy("c")
    assert (site.releases, site.cautions) == (["c", "c"], "")
    await site.deploy("a")
    await site.deploys().deploy_commit(PackedRelease("c", "c", "", b"source"), despite_findings=True)
    assert (site.releases, "still calls fax" in site.cautions) == (["c", "c"], True)


@pytest.mark.slow
async def test_no_worker_stays_paused_after_a_deploy_a_failure_or_a_catch_up(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch, f'{WITH_ENTRY}workers = {{ mail = "celery worker" }}')
    ams, fra = site.hosts.values()
    ams.workers = fra.workers = "installed"
    await site.deploy("a")
    await site.deploy("b")
    assert "pause fra, b ams" in site.story
    assert "resuming" not in str(site.news)
    site.broken = {"c@fra"}
    with pytest.raises(ReleaseUnhealthy):
        await site.deploy("c")
    assert (site.releases, ams.workers, fra.workers) == (["b", "b"], "installed", "installed")
    fra.workers = "paused"
    assert await catch_up_machines(site.cluster_dir, report=site.news.append, connect=site.connect) == ["fra"]
    assert fra.workers == "installed"
