"""Tests that changed settings are checked before they are installed, with the real scripts, probe and Flask."""

import sys
import tarfile
from dataclasses import dataclass, field, replace
from os.path import basename
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from flightmode.config import parse_config
from flightmode.errors import ReleaseMisconfigured, UploadsBucketUnfit
from flightmode.health.finding import alarm
from flightmode.model.cluster.signing_keys import ORDER_KEY
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import News
from flightmode.operations.rollout.hooks import Rollout
from flightmode.parts.app.deploy.provision import app_update
from flightmode.parts.app.hooks.rollout import HOOKS
from flightmode.parts.app.machines import deploy_machines
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT, parse_unit_command, render_app_units
from flightmode.pki.passwords import create_missing_secrets
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.step import AppWork, HostPlan
from flightmode.remote.ssh import SshHost
from tests.unit.commands import flightmode
from tests.unit.parts.app.deploy.two_machines import WITHOUT_ENTRY
from tests.unit.parts.app.machines.scratch import Scratch
from tests.unit.provision.plan_setup import BUNDLE

SYSTEMD_RUN = """#!/bin/sh
while [ "${1#--}" != "$1" ]; do
    case $1 in --property=EnvironmentFile=*) variables=${1##*=};; --property=StandardOutput=*) log=${1#*:};; esac
    shift
done
stat -c %a $variables >> $MACHINE/probes
set -a
. $variables
exec "$@" >> $log 2>&1 9>&-
"""
WEB = """import os, flask
if os.environ.get("CRASH"):
    os._exit(1)
app = flask.Flask("shop")
app.secret_key = os.environ["SIGNER"]
if os.environ.get("HAS_TASKS"):
    import celery
    tasks = celery.Celery("shop", broker="memory://")
"""
SIGNER = "5f0c1e7a9b3d4c68a2e1"
WORKER = '[app.workers]\nmail = "celery --app web:tasks worker"\n'


class RestartedError(Exception):
    """The change has come as far as the first restart."""


@dataclass
class Settings:
    variables: dict[str, str] = field(default_factory=dict)
    command: str = "flask --app web run"
    more_toml: str = ""

    def describe_host(self, home: Path) -> tuple[ClusterDir, DesiredHost]:
        config = parse_config(WITHOUT_ENTRY.replace('"serve"', f'"{self.command}"') + self.more_toml, name="it")
        bundle = replace(BUNDLE, environment={"SIGNER": SIGNER, **self.variables})
        return ClusterDir(config, home / "flightmode.toml"), build_desired_host(config, "ams", bundle)


class Machine(Scratch):
    """Has the release `a`."""

    def __init__(self, home: Path) -> None:
        super().__init__(home)
        self.news = list[News]()
        for folder in ("releases/a/.venv/bin", "built", "archives"):
            (self.root / folder).mkdir(parents=True)
        (self.root / "releases/a/web.py").write_text(WEB)
        (self.root / "built/a").touch()
        (self.root / "current").symlink_to(self.root / "releases/a")
        with tarfile.open(self.root / "archives/a", "w:gz") as archive:
            archive.add(self.root / "releases/a/web.py", "web.py")
        self.program("app/releases/a/.venv/bin/python", f'#!/bin/sh\nexec {sys.executable} "$@"')
        self.program("bin/systemd-run", SYSTEMD_RUN)
        self.program("bin/systemctl", "#!/bin/sh\necho inactive")
        self.program("etc/run", RUN_SCRIPT)
        (home / "probes").touch()

    def install(self, settings: Settings, folder: str = "") -> None:
        for file in settings.describe_host(self.home)[1].app_files:
            place = self.home / (folder or ("units" if file.path.endswith(".service") else "etc"))
            place.mkdir(exist_ok=True)
            (place / basename(file.path)).write_bytes(file.content)

    async def provision(self, settings: Settings, *, despite_findings: bool = False) -> None:
        cluster_dir, host = settings.describe_host(self.home)
        planned = [(host, HostPlan("ams", (), (), app=AppWork.RESTART))]
        await HOOKS.update_services(
            Rollout(cluster_dir, planned, 1, self.news.append, ["fra"], despite_findings=despite_findings)
        )

    def list_probed_modes(self) -> list[str]:
        """Return the mode of each probe's environment file."""
        return (self.home / "probes").read_text().split()


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    ams = Machine(tmp_path)
    create_missing_secrets(tmp_path / "secrets", (ORDER_KEY,))
    monkeypatch.setattr(SshHost, "connect", AsyncMock(return_value=ams))
    monkeypatch.setattr(deploy_machines, "fetch_cluster_record", AsyncMock(return_value=None))
    monkeypatch.setattr(app_update, "restart_drained", AsyncMock(side_effect=RestartedError))
    return ams


@pytest.mark.slow
async def test_debug_is_refused_before_any_restart(machine: Machine) -> None:
    machine.install(Settings())
    with pytest.raises(ReleaseMisconfigured, match=r"(?s)DEBUG is on.*provision --despite-findings"):
        await machine.provision(Settings({"FLASK_DEBUG": "1"}))
    assert machine.list_probed_modes() == ["600", "600"]
    assert not (machine.home / "run/environment").exists()
    assert "DEBUG" not in (machine.home / "etc/environment").read_text()
    with pytest.raises(RestartedError):
        await machine.provision(Settings({"FLASK_DEBUG": "1"}), despite_findings=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "finding"),
    [
        (Settings(), Settings({"SIGNER": "change-me"}), "is a placeholder"),
        (Settings(), Settings(command="FLASK_DEBUG=1 flask --app web run"), "DEBUG is on"),
        (Settings({"HAS_TASKS": "1"}, more_toml=WORKER), Settings({"HAS_TASKS": "1"}), "tasks for celery"),
        (Settings({"FLASK_DEBUG": "1"}), Settings({"FLASK_DEBUG": "1", "SIGNER": "change-me"}), "is a placeholder"),
    ],
)
async def test_other_new_faults_are_refused(machine: Machine, old: Settings, new: Settings, finding: str) -> None:
    machine.install(old)
    with pytest.raises(ReleaseMisconfigured, match=finding):
        await machine.provision(new)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "probes", "warning"),
    [
        ({}, {"COLOR": "red"}, 1, ""),
        ({"FLASK_DEBUG": "1"}, {"FLASK_DEBUG": "1", "COLOR": "red"}, 2, "DEBUG is on"),
        ({"FLASK_DEBUG": "1", "CRASH": "1"}, {"FLASK_DEBUG": "1"}, 2, "previous settings could not be checked"),
        ({}, {"CRASH": "1"}, 1, "did not load"),
    ],
)
async def test_a_sound_change_a_known_fault_and_a_repair_go_on(
    machine: Machine, old: dict[str, str], new: dict[str, str], probes: int, warning: str
) -> None:
    machine.install(Settings(old))
    with pytest.raises(RestartedError):
        await machine.provision(Settings(new))
    assert len(machine.list_probed_modes()) == probes
    assert warning in str(machine.news)


@pytest.mark.slow
async def test_a_previous_command_that_cannot_be_followed_stops_nothing(machine: Machine) -> None:
    machine.install(Settings({"FLASK_DEBUG": "1"}, command="serve"))
    with pytest.raises(RestartedError):
        await machine.provision(Settings({"FLASK_DEBUG": "1"}))
    assert "previous settings could not be checked" in str(machine.news)


@pytest.mark.slow
async def test_a_probe_that_cannot_start_stops_nothing(machine: Machine) -> None:
    machine.install(Settings())
    machine.program("bin/systemd-run", "#!/bin/sh\nexit 1")
    with pytest.raises(RestartedError):
        await machine.provision(Settings({"COLOR": "red"}))
    assert "the check gave no answer" in str(machine.news)


def with_passwords(database: str, cache: str) -> Settings:
    urls = {"DATABASE_URL": f"postgresql://app:{database}@127.0.0.1/app", "CACHE_URL": f"redis://:{cache}@127.0.0.1/0"}
    return Settings({**urls, "PGPASSWORD": database, "QUEUE_URL": f"redis://queue:{cache}@127.0.0.1/15"})


@pytest.mark.parametrize(
    ("old", "new"), [(Settings(), Settings()), (with_passwords("Old1", "Old2"), with_passwords("New1", "New2"))]
)
async def test_a_plain_restart_and_a_password_change_load_nothing(
    machine: Machine, old: Settings, new: Settings
) -> None:
    machine.install(old)
    with pytest.raises(RestartedError):
        await machine.provision(new)
    assert machine.list_probed_modes() == []


@pytest.mark.slow
async def test_going_back_after_an_interrupted_change_loads_nothing(machine: Machine) -> None:
    machine.install(Settings())
    machine.install(Settings({"FLASK_DEBUG": "1"}), "etc/before")
    with pytest.raises(RestartedError):
        await machine.provision(Settings({"FLASK_DEBUG": "1"}))
    assert machine.list_probed_modes() == []


@pytest.mark.parametrize(
    "command", ["serve", "{cmd}", 'A="b c" run --port $PORT $$ 5% %%', "a \\\n b\\x0a\t'é'", "a;b"]
)
def test_a_unit_gives_its_command_back(command: str) -> None:
    config = parse_config(WITHOUT_ENTRY, name="it")
    app = config.app.model_copy(update={"command": command, "workers": {"beat": command}, "run_once": ("beat",)})
    units = render_app_units(config.model_copy(update={"app": app}))
    assert [parse_unit_command(text) for text in units.values()] == [command, command]


@pytest.mark.parametrize("flags", [(), ("--despite-findings",)])
def test_both_commands_pass_the_flag_on(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, flags: tuple[str, ...]
) -> None:
    work = AsyncMock(side_effect=ReleaseMisconfigured("DEBUG is on"))
    monkeypatch.setattr("flightmode.cli.commands.provision.bring", work)
    monkeypatch.setattr("flightmode.cli.commands.config_certs_passwords.apply_settings", work)
    monkeypatch.setattr("flightmode.cli.commands.config_certs_passwords.require_no_flight", AsyncMock())
    toml = tmp_path / "flightmode.toml"
    toml.write_text(WITHOUT_ENTRY)
    for verb in (("provision",), ("config", "apply")):
        assert flightmode(capsys, *verb, "--config", toml, *flags).status == 65
    assert [call.kwargs["despite_findings"] for call in work.call_args_list] == [bool(flags)] * 2


@pytest.mark.slow
async def test_only_a_new_key_for_uploads_is_checked(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    findings = [alarm("it reaches the backups", "")]
    monkeypatch.setattr("flightmode.parts.app.deploy.provision.check_settings.check_bucket", lambda *_: findings)
    key = {"AWS_S3_SECRET_ACCESS_KEY": "old"}
    machine.install(Settings(key))
    with pytest.raises(UploadsBucketUnfit, match="it reaches the backups"):
        await machine.provision(Settings({"AWS_S3_SECRET_ACCESS_KEY": "new"}))
    with pytest.raises(RestartedError):
        await machine.provision(Settings(key | {"COLOR": "blue"}))
