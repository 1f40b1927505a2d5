"""From [jobs] in flightmode.toml to units, and from a bad run to the people."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Any, cast

import pytest

from flightmode.api.app import Access, make_app
from flightmode.api.state.steward_files import Beside
from flightmode.cli.commands import jobs as verb
from flightmode.config import parse
from flightmode.config.derive import jobs_of
from flightmode.config.plain import plain
from flightmode.daemon.alert_duties import alert_duties
from flightmode.daemon.steward import duties_of
from flightmode.errors import ConfigInvalid
from flightmode.model.jobs import History, Job, JobsReport, KeptRun, Run, RunnerSettings, State
from flightmode.operations.clients.api import Answer, Cluster
from flightmode.operations.local.node_addresses import Glance
from flightmode.operations.status import status_of
from flightmode.parts.app.provision.firewall import GUARD
from flightmode.parts.jobs.provision import units as job_units
from flightmode.parts.jobs.rules.findings import findings_of
from flightmode.parts.jobs.steward.outcomes import WatchJobs
from flightmode.pki import Authority, write_private
from flightmode.provision.facts import script
from flightmode.provision.uninstall import removal
from flightmode.steward.duty import DutyContext, Reports, Where
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator.jobs import database
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.test_app import NAMES, TOKEN, Face
from tests.unit.asgi import call
from tests.unit.commands import flightmode
from tests.unit.operations.test_status import Nodes
from tests.unit.provision.test_plan import TEXT, done, planned, want
from tests.unit.steward.alerts.test_several_failures import Night, no_waiting
from tests.unit.views import STATE, WALL_S

__all__ = ["no_waiting"]

APP = f'{TEXT}[app]\ncommand = "serve"\n'
JOBS = '[jobs.mail]\nschedule = "30 4 * * *"\ncommand = "send"\n'
CONFIG = parse(APP + JOBS)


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
        parse(text)
    assert told in str(wrong.value)


def test_only_the_application_s_machines_get_a_runner_and_no_run_restarts_with_it() -> None:
    host = want("web", CONFIG)
    files = {file.path.rpartition("/")[2]: file for file in host.files}
    settings = codec.load(RunnerSettings, files["jobs.json"].content)
    assert (settings.machine, settings.jobs) == ("web", (Job("mail", "30 4 * * *", "send"),))
    assert settings.watched == ("/etc/flightmode/app/environment", "/opt/flightmode/current")
    assert files["jobs.json"].restarts == (job_units.RUNNER,)
    assert host.units[-3:] == (job_units.SOCKET_UNIT, job_units.RUNNER, GUARD)
    for unit in (job_units.RUNNER, job_units.SUPERVISOR):
        assert b"\nUser=flightmode-app\n" in files[unit].content
    assert job_units.RUNNER not in want("ams", CONFIG).units
    assert job_units.RUNNER not in want("web", parse(APP)).units
    assert "flightmode-job@*" in removal(host).steps[0].command


@pytest.mark.parametrize(("text", "ends_runs"), [(APP + JOBS, []), (APP, [False]), (TEXT, [True])])
def test_the_runner_leaves_with_the_last_job(text: str, ends_runs: list[bool]) -> None:
    steps = planned("web", done(want("web", CONFIG)), parse(text)).steps
    assert ["job@*" in x.command for x in steps if "runner of the jobs" in x.title] == ends_runs
    assert job_units.SETTINGS in script(want("web", parse(text)))


def test_a_copy_of_production_runs_jobs_only_on_request(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def bring(*_: object, **__: object) -> bool:
        return False

    monkeypatch.setattr("flightmode.cli.commands.provision.bring", bring)
    monkeypatch.setattr("flightmode.cli.commands.provision.check_configured", lambda _: None)
    (tmp_path / "flightmode.toml").write_text(APP + JOBS)
    words = ("provision", "--from-backup", "--config", tmp_path / "flightmode.toml")
    ran = flightmode(capsys, *words)
    assert (ran.status, "--run-jobs" in ran.err) == (64, True)
    assert flightmode(capsys, *words, "--run-jobs").status == 0


def test_the_leader_s_steward_has_the_duty_and_every_steward_alerts(tmp_path: Path) -> None:
    Authority.create("main").issue_node("ams", ["10.0.0.1"]).save(tmp_path / "tls", "node")
    (tmp_path / "secrets").mkdir(mode=0o700)
    write_private(tmp_path / "secrets" / "people-ada", "ntfy://127.0.0.1:1/shop\n")
    places = '[tls]\ndirectory = "tls"\n[secrets]\ndirectory = "secrets"\n[people.ada]\n'
    config, store = plain(parse(APP + JOBS + places, base=tmp_path)), MemoryStore(MemoryCluster())
    assert [x.where for x in duties_of(config, "ams", store) if x.name == "jobs"] == [Where.LEADER]
    assert cast("Any", alert_duties(config, "wit", store)[0].work).__self__.has_jobs


class Table(database.Link):
    """The simulator's table, without its faults."""

    async def ask(self, statement: Callable[[database.Server], database.T]) -> database.T:
        return (
            statement(self.cluster.primary)
            if not self.is_cut
            else await self.cluster.ask(statement)
        )

    async def runs(self, job: str) -> tuple[KeptRun, ...]:
        return tuple(replace(x, output="one\n[b]two\x1b\n") for x in await super().runs(job))


class Leader(Nodes):
    """A steward with a table, and the API beside it."""

    def __init__(self, room: Path, state: State) -> None:
        super().__init__([])
        self.store, (job,) = MemoryStore(MemoryCluster()), jobs_of(CONFIG)
        self.table = Table(database.Cluster(job, Random(1), WALL_S))
        self.table.cluster.wall_s = lambda _=None: WALL_S  # type: ignore[method-assign, assignment]
        self.table.cluster.primary.rows["t"] = Run(16200, 1, state, "web", 16200, 16203, 3)
        self.watch = WatchJobs([job], self.table, self.drained, room)
        self.app = make_app(Face(), self.store, "main", Access(TOKEN, NAMES), None, Beside(room))
        self.published: list[JobsReport] = []

    async def drained(self) -> tuple[str, ...]:
        return ("fra",)

    async def report(self, kind: type, duty: str) -> JobsReport | None:
        return self.published[-1] if self.published else None

    async def publish(self, value: JobsReport) -> None:
        self.published.append(value)
        await self.store.commit((), (Put(keys.report("main", "jobs"), codec.dump(value)),))

    async def round(self) -> JobsReport:
        await self.watch.work(DutyContext("ams", WALL_S, STATE, (), cast("Reports", self)))
        return self.published[-1]

    async def get(self, node: str, path: str) -> Answer:
        if not path.startswith("/jobs"):
            return await super().get(node, path)
        reply = await call(self.app, "GET", path, certificate="operator")
        return Answer(node, reply.status, reply.json)

    async def best(self, path: str, better: object = None) -> Answer:
        return await self.get("ams", path)


@dataclass
class Reported:
    """The reports of a quiet cluster, and that on the jobs."""

    others: Reports
    jobs: JobsReport

    async def report(self, kind: type, duty: str) -> object:
        return self.jobs if duty == "jobs" else await self.others.report(kind, duty)

    def __getattr__(self, name: str) -> object:
        return getattr(self.others, name)


@pytest.mark.parametrize(
    ("state", "code", "words"),
    [
        (State.FAILED, "FM770", "failed with exit status 3 on web"),
        (State.TIMED_OUT, "FM770", "was stopped at its time limit"),
        (State.RUNNING, "FM771", "was cut off on web. It may have done a part"),
        (State.MISSED, "FM772", "was missed. It has not run since"),
    ],
)
async def test_a_bad_run_shows_in_status_and_is_an_alert(
    tmp_path: Path, state: State, code: str, words: str
) -> None:
    leader, night = Leader(tmp_path, state), Night(tmp_path)
    await leader.round()
    report = await leader.round()
    assert leader.table.cluster.history.drained == ("fra",)
    (tmp_path / "toml").write_text(APP + JOBS)
    seen = await status_of(Glance(tmp_path / "toml"), cast("Cluster", leader))
    assert (seen["green"], [each["code"] for each in seen["findings"]]) == (False, [code])
    one = night.steward()
    one.has_jobs = True
    for _ in range(2):
        scene = night.cluster.scene()
        await one.work(replace(scene, reports=cast("Reports", Reported(scene.reports, report))))
    (note,) = night.jo.notes
    assert f"The job mail, due 1970-01-01 04:30 UTC, {words}" in repr(note)


async def test_a_look_that_fails_becomes_unknown_and_no_news_is_not_published(
    tmp_path: Path,
) -> None:
    leader = Leader(tmp_path, State.SUCCEEDED)
    assert await leader.round() is await leader.round()
    leader.table.is_cut, leader.table.cluster.reached = True, None
    report = await leader.round()
    assert findings_of(report, WALL_S + 60) == []
    assert [(x.code, "no primary" in x.text) for x in findings_of(report, WALL_S + 181)] == [
        ("FM773", True)
    ]


def test_the_command_shows_the_runs_with_their_output(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    @asynccontextmanager
    async def by_operator(*_: object) -> AsyncIterator[Leader]:
        leader = Leader(tmp_path, State.FAILED)
        await leader.round()
        yield leader

    monkeypatch.setattr(verb, "by_operator", by_operator)
    monkeypatch.setattr(Glance, "tls", lambda *_: None)
    (toml := tmp_path / "flightmode.toml").write_text(APP + JOBS)
    ran = flightmode(capsys, "jobs", "--config", toml)
    assert ran.status == 1
    assert "mail (30 4 * * *) is next due" in ran.out
    assert (
        "04:30 UTC: failed with exit status 3 (on web, 3.0 s)\n    | one\n    | [b]two\\" in ran.out
    )
    (job,) = flightmode(capsys, "jobs", "mail", "--json", "--config", toml).json["jobs"]
    assert [(x["state"], x["output"]) for x in job["runs"]] == [("failed", "one\n[b]two\x1b\n")]
    ran = flightmode(capsys, "jobs", "mial", "--config", toml)
    assert (ran.status, "the jobs are mail" in ran.err) == (64, True)
    toml.write_text(APP)
    assert "There are no jobs" in flightmode(capsys, "jobs", "--config", toml).out


async def test_a_job_that_waits_for_a_wrong_clock_is_a_finding(tmp_path: Path) -> None:
    leader = Leader(tmp_path, State.SUCCEEDED)
    cluster, ahead_s = leader.table.cluster, int(WALL_S) + 30 * 86400
    cluster.primary.rows["t"] = Run(ahead_s, 1, State.SUCCEEDED, "web", ahead_s, ahead_s)
    report = await leader.round()
    (found,) = findings_of(report, WALL_S)
    assert (found.code, "does not run before" in found.text) == ("FM772", True)
    assert report.jobs[0].next_wall_s > ahead_s


async def test_a_run_that_is_due_when_the_schedule_changes_is_missed(tmp_path: Path) -> None:
    leader = Leader(tmp_path, State.SUCCEEDED)
    cluster = leader.table.cluster
    cluster.history = History("* * * * * UTC", WALL_S - 60)
    assert [x.code for x in findings_of(await leader.round(), WALL_S)] == ["FM772"]


@pytest.mark.parametrize(("away_s", "codes"), [(60, []), (3600, ["FM770"])])
async def test_a_run_that_failed_while_etcd_was_away_is_still_reported(
    tmp_path: Path, away_s: int, codes: list[str]
) -> None:
    leader, now_s = Leader(tmp_path, State.SUCCEEDED), int(WALL_S)
    leader.table.cluster.primary.rows = {
        state: Run(due_s, 1, state, "web", due_s, due_s, 1)
        for state, due_s in ((State.FAILED, now_s - 1800), (State.SUCCEEDED, now_s - 60))
    }
    leader.published.append(JobsReport("ams", WALL_S - away_s))
    for _ in range(2):
        assert [x.code for x in findings_of(await leader.round(), WALL_S)] == codes


async def test_status_is_not_green_while_the_nodes_lack_a_job(tmp_path: Path) -> None:
    leader = Leader(tmp_path, State.SUCCEEDED)
    leader.table.cluster.primary.rows.clear()
    await leader.round()
    (tmp_path / "toml").write_text(APP + JOBS + JOBS.replace("mail", "bills"))
    seen = await status_of(Glance(tmp_path / "toml"), cast("Cluster", leader))
    assert (seen["green"], [each["code"] for each in seen["findings"]]) == (False, ["FM773"])
