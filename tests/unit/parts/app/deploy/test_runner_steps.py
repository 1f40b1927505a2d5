"""A runner takes typed steps, and nothing in them becomes a command of root."""

import json
from pathlib import Path
from typing import Any

import pytest

from flightmode.config import parse_config
from flightmode.model.app.app_paths import ENVIRONMENT, WEB_UNIT
from flightmode.parts.app.deploy.migration_steps import ChangeHold, GrantHold, Migrate, ReadMigrationEvents, StopTasks
from flightmode.parts.app.deploy.orders.runner_steps import REFUSED, encode_step, execute_step, render_request
from flightmode.parts.app.deploy.steps import RestartUnit, Switch
from flightmode.parts.app.machines import steps
from flightmode.parts.app.project.rules.build_plan import BuildPlan, PackageInstaller
from flightmode.parts.app.project.rules.python_version import PythonRange
from flightmode.parts.app.release.check.probe.facts import ReleaseProbeRequest
from flightmode.parts.app.release.check.steps import ProbeRelease
from flightmode.parts.app.release.source.steps import Build, SurveyWheels
from flightmode.parts.app.release.static.steps import CollectStaticFiles, InstallStaticCatalog, TransferStaticFiles
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY

CONFIG = parse_config(WITH_ENTRY)
TOKEN = "order-7"
PLAN = BuildPlan("uv.lock", PythonRange(">=3.12", ".python-version"), PackageInstaller.UV_SYNC, additions=("gunicorn",))
WITH_FIELDS = [
    steps.AcquireLock("jo's laptop"),
    steps.FindChangedFiles({ENVIRONMENT: "0" * 64}),
    steps.SaveRecord("""{"history":["it's $(x)"]}"""),
    steps.ForgetBuild("a"),
    steps.ReceiveArchive("a", "0" * 64),
    steps.FreeDiskSpace(("a", "b"), 100),
    Build("a", PLAN),
    Build("a"),
    SurveyWheels("a", PLAN),
    Migrate("a", "a.17"),
    Migrate("a", "a.17", "0123abcd"),
    Migrate("a", "a.17", is_paused=True),
    ReadMigrationEvents("0123abcd", 120),
    GrantHold("0123abcd", -1),
    StopTasks(),
    ChangeHold("hold", 1.0),
    ChangeHold("end", resumes_workers=True),
    Switch("a", ends_hold=True),
    CollectStaticFiles(("a",), ("a", "b"), "b"),
    TransferStaticFiles("pack"),
    steps.CheckHealth(10.0, is_steady=True, units=(WEB_UNIT,)),
    steps.CheckHealth(10.0, is_steady=False),
    RestartUnit("flightmode-worker-mail.service"),
]


def send(step: steps.MachineStep, **changed: Any) -> dict[str, Any]:
    return json.loads(json.dumps(encode_step(step, TOKEN, {}))) | changed


@pytest.mark.parametrize("step", WITH_FIELDS, ids=lambda step: type(step).__name__)
def test_a_runner_renders_what_ssh_would_run(step: steps.MachineStep) -> None:
    assert render_request(send(step), CONFIG) == step.render(CONFIG, TOKEN)


def test_a_probe_keeps_its_request() -> None:
    request = ReleaseProbeRequest("serve", ["shop.example"], "/archive", "salt", is_alone=True, load_s=30.0)
    assert "shop.example" in render_request(send(ProbeRelease("a", request)), CONFIG)


def test_an_order_may_bring_its_own_migration() -> None:
    request = send(Migrate("a", "a.1"), settings={"migrate": "alembic upgrade head", "check_path": None})
    assert "alembic upgrade head" in render_request(request, CONFIG)


@pytest.mark.parametrize(
    "request_",
    [
        send(steps.RunScript("id")),
        send(Switch("a; id")),
        send(Switch("a\n")),
        send(steps.SendArchive("../../../etc/shadow")),
        send(steps.PruneReleases(("a", "$(id)"))),
        send(steps.ReceiveArchive("a", '"; id; "')),
        send(Migrate("a", "a.1 b")),
        send(Migrate("a", "a.1", "*")),
        send(ReadMigrationEvents("../other", 0)),
        send(ReadMigrationEvents("0123abcd", -1)),
        send(GrantHold("../other", 1)),
        send(GrantHold("0123abcd", 1), fields={"guard": "0123abcd", "number": "one"}),
        send(ChangeHold("hold"), fields={"action": "stay"}),
        send(ChangeHold("hold", 86400.0)),
        send(InstallStaticCatalog("../x")),
        send(steps.FindChangedFiles({"/etc/shadow": "0" * 64})),
        send(RestartUnit("flightmode-agent.service")),
        send(steps.CheckHealth(1.0, is_steady=False, units=("ssh.service",))),
        send(TransferStaticFiles("pack"), fields={"action": "install"}),
        send(steps.RenewLock(), token="x'; id; '"),
        send(steps.Inspect(), settings={"command": "id"}),
        send(steps.Inspect(), settings={"static": {"/etc/": "../../../etc"}}),
        {"name": "Inspect"},
    ],
    ids=lambda request: request["name"],
)
async def test_anything_else_is_refused(tmp_path: Path, request_: dict[str, Any]) -> None:
    toml = tmp_path / "flightmode.toml"
    toml.write_text(WITH_ENTRY)
    result = await execute_step(request_, None, toml)
    assert (result.status, result.out) == (REFUSED, "")
    assert result.err.startswith("the runner refuses the step: ")


async def test_a_step_runs_in_a_shell(tmp_path: Path) -> None:
    toml = tmp_path / "flightmode.toml"
    toml.write_text(WITH_ENTRY)
    result = await execute_step(send(steps.Inspect()), None, toml)
    assert result.status == 0
    assert result.out.startswith("now ")
