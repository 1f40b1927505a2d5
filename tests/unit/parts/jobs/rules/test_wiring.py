"""From [jobs] in flightmode.toml to units, and from a bad run to the people."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Any, cast

import pytest

from flightmode.api.server.auth import AccessControl
from flightmode.api.state.offline_alert_files import StewardFiles
from flightmode.cli.commands import jobs as verb
from flightmode.config import parse_config
from flightmode.config.derived.derived_values import jobs_of
from flightmode.daemon.duties.alert_duties import build_alert_duties
from flightmode.daemon.steward import build_duties
from flightmode.errors import ConfigInvalid
from flightmode.model.app.app_paths import JOB_SETTINGS
from flightmode.model.app.jobs import (
    JobHistory,
    JobRun,
    JobRunnerSettings,
    JobRunState,
    JobRunWithOutput,
    JobsReport,
    ScheduledJob,
)
from flightmode.operations.clients.api import ClusterClient, NodeResponse
from flightmode.operations.local.node_addresses import QuickConfig
from flightmode.operations.status import fetch_full_status
from flightmode.parts.app.machines.provision.firewall import GUARD
from flightmode.parts.jobs.hooks.steward import JobAlertSource
from flightmode.parts.jobs.provision import units
from flightmode.parts.jobs.rules.findings import list_job_findings
from flightmode.parts.jobs.steward.job_upkeep_duty import JobsDuty
from flightmode.pki import CertificateAuthority, write_private
from flightmode.provision.facts_with_parts import render_facts_script
from flightmode.provision.uninstall import plan_uninstall
from flightmode.steward.duty import DutyContext, DutyPlacement, DutyReports
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator.jobs import database
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.contract.alerting_setup import no_waiting
from tests.unit.alerts.several_failures_setup import Night
from tests.unit.api.app_setup import NAMES, TOKEN, Face
from tests.unit.api.apps import make_app
from tests.unit.asgi import call
from tests.unit.commands import flightmode
from tests.unit.operations.status_setup import Nodes
from tests.unit.parts.jobs.rules.wiring_setup import APP, JOBS
from tests.unit.provision.plan_setup import TEXT, done, planned, want
from tests.unit.views import STATE, WALL_S

__all__ = ["no_waiting"]
NO_BACKUPS = "\n[backup]\nrequired = false\n"
CONFIG = parse_config(APP + JOBS)


@pytest.mark.parametrize(
    ("text", "told"),
    [
        (TEXT + JOBS, "jobs.mail (line 15): a job runs in your application's release: add [app]"),
        (APP + JOBS.replace("30 4", "30 24"), "its hour is not valid"),
        (APP + JOBS.replace("30 4", "0 30 4"), 'five fields. Type "MINUTE HOUR'),
        (APP + JOBS.replace("4 * *", "4 31 2"), "jobs.mail.schedule (line 18)"),
        (APP + JOBS.replace("send", " "), "jobs.mail.command (line 19): is empty"),
        (APP + JOBS.replace("mail", '"../x"'), "the name must consist of lower-case"),
        (APP + JOBS + 'time_zone = "europe/paris"', 'must be a time zone like "Europe/Paris"'),
        (APP + JOBS + "[proxy.databases.app]", "add [proxy.databases.flightmode_jobs]"),
    ],
)
def test_a_wrong_setting_is_refused_with_what_to_type(text: str, told: str) -> None:
    with pytest.raises(ConfigInvalid) as wrong:
        parse_config(text)
    assert told in str(wrong.value)


def test_only_the_application_s_machines_get_a_runner_and_no_run_restarts_with_it() -> None:
    host = want("web", CONFIG)
    files = {file.path.rpartition("/")[2]: file for file in host.files}
    settings = codec.load(JobRunnerSettings, files["jobs.json"].content)
    assert (settings.machine, settings.jobs) == (
        "web",
        (ScheduledJob("mail", "30 4 * * *", "send"),),
    )
    assert settings.watched == ("/etc/flightmode/app/environment", "/opt/flightmode/current")
    assert files["jobs.json"].restarts == (units.RUNNER,)
    assert host.units[-3:] == (units.SOCKET_UNIT, units.RUNNER, GUARD)
    for unit in (units.RUNNER, units.SUPERVISOR):
        assert b"\nUser=flightmode-app\n" in files[unit].content
    assert units.RUNNER not in want("ams", CONFIG).units
    assert units.RUNNER not in want("web", parse_config(APP)).units
    assert "flightmode-job@*" in plan_uninstall(host).steps[0].command


@pytest.mark.parametrize(("text", "ends_runs"), [(APP + JOBS, []), (APP, [False]), (TEXT, [True])])
def test_the_runner_leaves_with_the_last_job(text: str, ends_runs: list[bool]) -> None:
    steps = planned("web", done(want("web", CONFIG)), parse_config(text)).steps
    assert ["job@*" in x.command for x in steps if "runner of the jobs" in x.title] == ends_runs
    assert JOB_SETTINGS in render_facts_script(want("web", parse_config(text)))


def test_a_copy_of_production_runs_jobs_only_on_request(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def bring(*_: object, **__: object) -> bool:
        return False

    monkeypatch.setattr("flightmode.cli.commands.provision.bring", bring)
    monkeypatch.setattr("flightmode.cli.commands.provision.require_backups_configured", lambda _: None)
    (tmp_path / "flightmode.toml").write_text(APP + JOBS)
    words = ("provision", "--from-backup", "--config", tmp_path / "flightmode.toml")
    ran = flightmode(capsys, *words)
    assert (ran.status, "--run-jobs" in ran.err) == (64, True)
    assert flightmode(capsys, *words, "--run-jobs").status == 0


@pytest.mark.slow
def test_the_leader_s_steward_has_the_duty_and_every_steward_alerts(tmp_path: Path) -> None:
    CertificateAuthority.create("main").issue_node("ams", ["10.0.0.1"]).save(tmp_path / "tls", "node")
    (tmp_path / "secrets").mkdir(mode=0o700)
    write_private(tmp_path / "secrets" / "people-ada", "ntfy://127.0.0.1:1/shop\n")
    places = '[tls]\ndirectory = "tls"\n[secrets]\ndirectory = "secrets"\n[people.ada]\n'
    config, store = (
        parse_config(APP + JOBS + places, base=tmp_path),
        MemoryStore(MemoryCluster()),
    )
    assert [x.where for x in build_duties(config, "ams", store) if x.name == "jobs"] == [DutyPlacement.LEADER]
    assert JobAlertSource in map(type, cast("Any", build_alert_duties(config, "wit", store)[0].work).__self__.sources)


class Table(database.Link):
    """The simulator's table, without its faults."""

    async def ask(self, statement: Callable[[database.Server], database.T]) -> database.T:
        return statement(self.cluster.primary) if not self.is_cut else await self.cluster.ask(statement)

    async def list_runs(self, job: str) -> tuple[JobRunWithOutput, ...]:
        return tuple(replace(x, output="one\n[b]two\x1b\n") for x in await super().list_runs(job))


class Leader(Nodes):
    """A steward with a table, and the API beside it."""

    def __init__(self, room: Path, state: JobRunState) -> None:
        super().__init__([])
        self.store, (job,) = MemoryStore(MemoryCluster()), jobs_of(CONFIG)
        self.table = Table(database.Cluster(job, Random(1), WALL_S))
        self.table.cluster.wall_s = lambda _=None: WALL_S  # type: ignore[method-assign, assignment]
        self.table.cluster.primary.rows["t"] = JobRun(16200, 1, state, "web", 16200, 16203, 3)
        self.watch = JobsDuty([job], self.table, self.drained, room)
        self.app = make_app(Face(), self.store, "main", AccessControl(TOKEN, NAMES), None, StewardFiles(room))
        self.published: list[JobsReport] = []

    async def drained(self) -> tuple[str, ...]:
        return ("fra",)

    async def read_report(self, kind: type, duty: str) -> JobsReport | None:
        return self.published[-1] if self.published else None

    async def publish(self, value: JobsReport) -> None:
        self.published.append(value)
        await self.store.commit((), (Put(keys.duty_report("main", "jobs"), codec.dump(value)),))

    async def round(self) -> JobsReport:
        await self.watch.work(DutyContext("ams", WALL_S, STATE, (), cast("DutyReports", self)))
        return self.published[-1]

    async def get(self, node: str, path: str) -> NodeResponse:
        if not path.startswith("/jobs"):
            return await super().get(node, path)
        reply = await call(self.app, "GET", path, certificate="operator")
        return NodeResponse(node, reply.status, reply.json)

    async def get_best(self, path: str, better: object = None) -> NodeResponse:
        return await self.get("ams", path)


@dataclass
class Reported:
    """The reports of a quiet cluster, and that on the jobs."""

    others: DutyReports
    jobs: JobsReport

    async def read_report(self, kind: type, duty: str) -> object:
        return self.jobs if duty == "jobs" else await self.others.read_report(kind, duty)

    def __getattr__(self, name: str) -> object:
        return getattr(self.others, name)


@pytest.mark.parametrize(
    ("state", "code", "words"),
    [
        (JobRunState.FAILED, "FM770", "failed with exit status 3 on web"),
        (JobRunState.TIMED_OUT, "FM770", "was stopped at its time limit"),
        (JobRunState.RUNNING, "FM771", "was cut off on web. It may have done a part"),
        (JobRunState.MISSED, "FM772", "was missed. It has not run since"),
    ],
)
async def test_a_bad_run_shows_in_status_and_is_an_alert(
    tmp_path: Path, state: JobRunState, code: str, words: str
) -> None:
    leader, night = Leader(tmp_path, state), Night(tmp_path)
    await leader.round()
    report = await leader.round()
    assert leader.table.cluster.history.drained == ("fra",)
    (tmp_path / "toml").write_text(APP + NO_BACKUPS + JOBS)
    seen = await fetch_full_status(QuickConfig(tmp_path / "toml"), cast("ClusterClient", leader))
    assert (seen["green"], [each["code"] for each in seen["findings"]]) == (False, [code])
    one = night.steward()
    one.sources = [JobAlertSource()]
    for _ in range(2):
        scene = night.cluster.scene()
        await one.work(replace(scene, reports=cast("DutyReports", Reported(scene.reports, report))))
    (note,) = night.jo.notes
    assert f"The job mail, due 1970-01-01 04:30 UTC, {words}" in repr(note)


async def test_a_look_that_fails_becomes_unknown_and_no_news_is_not_published(
    tmp_path: Path,
) -> None:
    leader = Leader(tmp_path, JobRunState.SUCCEEDED)
    assert await leader.round() is await leader.round()
    leader.table.is_cut, leader.table.cluster.reached = True, None
    report = await leader.round()
    assert list_job_findings(report, WALL_S + 60) == []
    assert [(x.code, "no primary" in x.what) for x in list_job_findings(report, WALL_S + 181)] == [("FM773", True)]


def test_the_command_shows_the_runs_with_their_output(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    @asynccontextmanager
    async def by_operator(*_: object) -> AsyncIterator[Leader]:
        leader = Leader(tmp_path, JobRunState.FAILED)
        await leader.round()
        yield leader

    monkeypatch.setattr(verb, "operator_client", by_operator)
    monkeypatch.setattr(QuickConfig, "find_operator_cert", lambda *_: None)
    (toml := tmp_path / "flightmode.toml").write_text(APP + JOBS)
    ran = flightmode(capsys, "jobs", "--config", toml)
    assert ran.status == 1
    assert "mail (30 4 * * *) is next due" in ran.out
    assert "04:30 UTC: failed with exit status 3 (on web, 3.0 s)\n    | one\n    | [b]two\\" in ran.out
    (job,) = flightmode(capsys, "jobs", "mail", "--json", "--config", toml).json["jobs"]
    assert [(x["state"], x["output"]) for x in job["runs"]] == [("failed", "one\n[b]two\x1b\n")]
    ran = flightmode(capsys, "jobs", "mial", "--config", toml)
    assert (ran.status, "the jobs are mail" in ran.err) == (64, True)
    toml.write_text(APP)
    assert "There are no jobs" in flightmode(capsys, "jobs", "--config", toml).out


async def test_a_job_that_waits_for_a_wrong_clock_is_a_finding(tmp_path: Path) -> None:
    leader = Leader(tmp_path, JobRunState.SUCCEEDED)
    cluster, ahead_s = leader.table.cluster, int(WALL_S) + 30 * 86400
    cluster.primary.rows["t"] = JobRun(ahead_s, 1, JobRunState.SUCCEEDED, "web", ahead_s, ahead_s)
    report = await leader.round()
    (found,) = list_job_findings(report, WALL_S)
    assert (found.code, "does not run before" in found.what) == ("FM772", True)
    assert report.jobs[0].next_wall_s > ahead_s


async def test_a_run_that_is_due_when_the_schedule_changes_is_missed(tmp_path: Path) -> None:
    leader = Leader(tmp_path, JobRunState.SUCCEEDED)
    cluster = leader.table.cluster
    cluster.history = JobHistory("* * * * * UTC", WALL_S - 60)
    assert [x.code for x in list_job_findings(await leader.round(), WALL_S)] == ["FM772"]


@pytest.mark.parametrize(("away_s", "codes"), [(60, []), (3600, ["FM770"])])
async def test_a_run_that_failed_while_etcd_was_away_is_still_reported(
    tmp_path: Path, away_s: int, codes: list[str]
) -> None:
    leader, now_s = Leader(tmp_path, JobRunState.SUCCEEDED), int(WALL_S)
    leader.table.cluster.primary.rows = {
        state: JobRun(due_s, 1, state, "web", due_s, due_s, 1)
        for state, due_s in (
            (JobRunState.FAILED, now_s - 1800),
            (JobRunState.SUCCEEDED, now_s - 60),
        )
    }
    leader.published.append(JobsReport("ams", WALL_S - away_s))
    for _ in range(2):
        assert [x.code for x in list_job_findings(await leader.round(), WALL_S)] == codes


async def test_status_is_not_green_while_the_nodes_lack_a_job(tmp_path: Path) -> None:
    leader = Leader(tmp_path, JobRunState.SUCCEEDED)
    leader.table.cluster.primary.rows.clear()
    await leader.round()
    (tmp_path / "toml").write_text(APP + NO_BACKUPS + JOBS + JOBS.replace("mail", "bills"))
    seen = await fetch_full_status(QuickConfig(tmp_path / "toml"), cast("ClusterClient", leader))
    assert (seen["green"], [each["code"] for each in seen["findings"]]) == (False, ["FM773"])


async def test_status_is_not_green_when_the_steward_has_stopped_looking(tmp_path: Path) -> None:
    leader = Leader(tmp_path, JobRunState.SUCCEEDED)
    leader.table.cluster.primary.rows.clear()
    await leader.publish(replace(await leader.round(), wall_s=WALL_S - 600))
    (tmp_path / "toml").write_text(APP + NO_BACKUPS + JOBS)
    seen = await fetch_full_status(QuickConfig(tmp_path / "toml"), cast("ClusterClient", leader))
    assert [(each["code"], "last looked" in each["what"]) for each in seen["findings"]] == [("FM773", True)]


async def test_a_failed_run_says_since_when(tmp_path: Path) -> None:
    report = await Leader(tmp_path, JobRunState.FAILED).round()
    assert (run := report.jobs[0].trouble) is not None
    assert [each.since_wall_s for each in list_job_findings(report, WALL_S)] == [run.seen_wall_s]
