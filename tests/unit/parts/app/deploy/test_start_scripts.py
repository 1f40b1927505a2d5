"""An image's ENTRYPOINT or start script may migrate: when a deploy lets it run, and what runs beside it."""

import asyncio
import json
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from flightmode.config import parse_config
from flightmode.daemon.jobs import has_usable_release
from flightmode.errors import ReleaseMisconfigured, ReleaseUnhealthy
from flightmode.model.app.app_paths import PRODUCTION
from flightmode.model.app.app_report import RUNTIME
from flightmode.model.app.jobs import JobRunnerSettings
from flightmode.model.app.releases import OrderOutcome
from flightmode.parts.app.deploy.steps import Switch, switch_release
from flightmode.parts.app.machines.health_check import UNHEALTHY
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT
from flightmode.parts.app.machines.steps import MachineStep
from flightmode.parts.app.release.check import check_release
from flightmode.parts.app.release.check.probe.facts import MARK
from flightmode.parts.app.release.check.steps import ProbeRelease
from flightmode.remote.port import RemoteCommandResult
from tests.unit.parts.app.deploy.conducted_cluster import Runner
from tests.unit.parts.app.deploy.image_cluster import ImageCluster, make_image, make_image_cluster, store_image
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY
from tests.unit.parts.app.machines.scratch import Scratch

DEBUG = {"is_debug": True}
DIRECT = {"needs_entrypoint": True, "is_exact": False}


@dataclass
class Starts:
    """Answers the probes of `cluster`, and notes each step that runs an ENTRYPOINT."""

    cluster: ImageCluster
    direct: dict[str, bool] = field(default_factory=lambda: dict(DIRECT))
    prepared: dict[str, dict[str, bool] | None] = field(default_factory=dict)
    """By release.  None: the ENTRYPOINT does not start the probe."""
    failed_start: str = ""
    events: list[str] = field(default_factory=list)

    async def answer(self, name: str, step: MachineStep) -> RemoteCommandResult | None:
        match step:
            case ProbeRelease(release, request) if request.runs_entrypoint:
                self.events.append(f"check {release} {name}")
                await asyncio.sleep(0)
                self.events.append("done")
                facts = self.prepared.get(release, {})
                return RemoteCommandResult(0, "refused" if facts is None else MARK + json.dumps(facts), "")
            case ProbeRelease():
                return RemoteCommandResult(0, MARK + json.dumps(self.direct), "")
            case Switch(release, _, is_first_start):
                self.events.append(f"{'first' if is_first_start else 'start'} {release} {name}")
                if is_first_start and self.failed_start:
                    return RemoteCommandResult(UNHEALTHY, self.failed_start, "")
        return None

    async def deploy(self, release: str, *volumes: str) -> OrderOutcome:
        self.events.clear()
        self.cluster.cluster.events.clear()
        image = replace(make_image(b"base"), entrypoint=("/entry.sh",), volumes=volumes)
        return await self.cluster.deploy(release, image, b"base", stops=True)


@pytest.fixture
def starts(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Starts:
    made = Starts(make_image_cluster(monkeypatch, tmp_path))
    perform = Runner.perform

    async def perform_and_note(
        runner: Runner, step: MachineStep, token: str, stdin: bytes | None = None
    ) -> RemoteCommandResult:
        return await made.answer(runner.host.name, step) or await perform(runner, step, token, stdin)

    monkeypatch.setattr(Runner, "perform", perform_and_note)
    return made


@pytest.mark.slow
async def test_the_first_run_of_each_script_ends_before_another_begins(starts: Starts) -> None:
    starts.direct |= DEBUG
    for release in "ab":
        assert (await starts.deploy(release)).error is None
        checks = [f"check {release} ams", "done", f"check {release} fra", "done"]
        assert starts.events == [*checks, f"first {release} ams", f"start {release} fra"]


@pytest.mark.slow
async def test_a_fault_behind_the_entrypoint_stops_a_deploy_before_app_migrate(starts: Starts) -> None:
    await starts.deploy("a")
    starts.prepared["b"] = DEBUG
    error = (await starts.deploy("b")).error
    assert error is not None
    assert (error.code, "Its ENTRYPOINT has run" in error.message) == (ReleaseMisconfigured.code, True)
    assert "the running release can't restart" in error.message
    assert starts.cluster.cluster.story == "build ams, build fra"


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("old", "is_excused"), [(DEBUG, True), ({}, False), (None, False)])
async def test_only_a_fault_behind_the_old_entrypoint_excuses_a_new_one(
    starts: Starts, old: dict[str, bool] | None, is_excused: bool
) -> None:
    await starts.deploy("a")
    starts.direct |= DEBUG
    starts.prepared = {"a": old, "b": DEBUG}
    assert ((await starts.deploy("b")).error is None) == is_excused


@pytest.mark.slow
async def test_an_old_entrypoint_that_is_killed_does_not_excuse_a_new_one(
    starts: Starts, monkeypatch: pytest.MonkeyPatch
) -> None:
    await starts.deploy("a")
    monkeypatch.setattr(check_release, "time", SimpleNamespace(monotonic=iter(range(0, 9999, 120)).__next__))
    starts.prepared = {"a": None, "b": None}
    assert (await starts.deploy("b")).error is not None


async def test_the_entrypoint_of_a_refused_image_does_not_run(starts: Starts) -> None:
    error = (await starts.deploy("a", "/data")).error
    assert error is not None
    assert ("It was not migrated" in error.message, starts.events) == (True, [])


@pytest.mark.slow
async def test_an_entrypoint_that_the_probe_has_followed_is_not_run(starts: Starts) -> None:
    starts.direct = {}
    await starts.deploy("a")
    assert starts.events == ["first a ams", "start a fra"]


@pytest.mark.slow
async def test_an_entrypoint_that_fails_stops_nothing_but_one_that_is_killed_does(
    starts: Starts, monkeypatch: pytest.MonkeyPatch
) -> None:
    starts.prepared = {"a": None, "b": None}
    assert (await starts.deploy("a")).error is None
    monkeypatch.setattr(check_release, "time", SimpleNamespace(monotonic=iter(range(0, 9999, 120)).__next__))
    starts.prepared["a"] = {}
    error = (await starts.deploy("b")).error
    assert error is not None
    assert "[app] start_s =" in error.message


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("output", "advice"),
    [
        ("after 60 s, GET / fails: Connection refused", "Raise start_s in [app]"),
        ("it keeps exiting\nCan't locate revision identified by 'f00'", "move the migration to app.migrate"),
    ],
)
async def test_a_start_that_a_migration_has_failed_names_the_remedy(starts: Starts, output: str, advice: str) -> None:
    starts.failed_start = output
    error = (await starts.deploy("a")).error
    assert error is not None
    assert (error.code, advice in error.message) == (ReleaseUnhealthy.code, True)
    assert "fra" not in starts.events[-1]


async def test_a_server_that_answers_with_an_error_was_not_migrating(starts: Starts) -> None:
    starts.failed_start = "after 60 s, GET / at 127.0.0.1:8000 (Host: a) answers 500"
    error = (await starts.deploy("a")).error
    assert error is not None
    assert "start_s" not in error.message


@pytest.mark.slow
@pytest.mark.parametrize("is_healthy", [True, False])
def test_workers_and_jobs_wait_for_the_first_start_of_the_web_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_healthy: bool
) -> None:
    machine = Scratch(tmp_path)
    marker = machine.moved(PRODUCTION.first_start_marker)
    note = f'echo "$* $(! test -e {marker} || echo held)" >> $MACHINE/calls'
    machine.program("bin/systemctl", f'#!/bin/sh\n[ "$1" != restart ] || {note}')
    machine.program("bin/note", f"#!/bin/sh\n{note}")
    machine.program("bin/nft", "#!/bin/sh")
    monkeypatch.setattr("flightmode.parts.app.deploy.steps.check_health", lambda *_, **__: "note check; $HEALTHY")
    monkeypatch.setattr("flightmode.parts.app.deploy.steps.RESTART_WORKERS", "note workers")
    store_image(machine, "image", b"base")
    (tmp_path / "run").mkdir()
    (machine.root / "releases/image").mkdir()

    def switch(*, is_first_start: bool, is_healthy: bool) -> list[str]:
        (tmp_path / "calls").write_text("")
        script = switch_release(parse_config(WITH_ENTRY), "image", is_first_start=is_first_start)
        assert (machine.sh(f"set -e\nHEALTHY={str(is_healthy).lower()}\n{script}").status == 0) == is_healthy
        return [line.strip() for line in (tmp_path / "calls").read_text().splitlines()]

    alone = [f"restart {PRODUCTION.web_unit} held", "check held"]
    assert switch(is_first_start=True, is_healthy=is_healthy) == alone + ["workers", "check"] * is_healthy
    jobs = JobRunnerSettings("web", (), str(tmp_path), "")
    assert has_usable_release(jobs, first_start_marker=marker) == is_healthy
    # A worker that systemd starts meanwhile waits.  Here its first nap ends it.
    machine.program("etc/run", machine.moved(RUN_SCRIPT).replace("/bin/sleep", "exit 9;"))
    worker = machine.sh(f"RUNTIME_DIRECTORY=/run/{RUNTIME}/mail {PRODUCTION.run_script} / true")
    assert worker.status == (0 if is_healthy else 9)
    assert switch(is_first_start=False, is_healthy=True) == ["workers", f"restart {PRODUCTION.web_unit}", "check"]
