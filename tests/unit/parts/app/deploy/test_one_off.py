"""`flightmode run` with a real shell.  tests/hosts/test_run_and_logs.py has the real systemd."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock, call

import pytest

from flightmode.errors import CommandCutOff, CommandNotStarted, HostUnreachable, NoMachineToRunOn
from flightmode.model.app.app_paths import PRODUCTION, STAGING
from flightmode.model.app.deploy_record import DeployDrain, DeployRecord
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.operations.local.progress_events import News
from flightmode.parts.app.deploy.rules import next_step
from flightmode.parts.app.deploy.rules.next_step import DeployStepKind
from flightmode.parts.app.deploy.run import command as run_module
from flightmode.parts.app.deploy.run import scripts
from flightmode.parts.app.deploy.run.command import run_command
from flightmode.parts.app.deploy.run.placement import OneOffCandidate, choose_machine
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT, render_sandbox
from flightmode.parts.app.machines.state import DeployMachineState, Problem
from flightmode.remote.local import LocalHost
from flightmode.remote.port import CommandStreams, InteractiveHost, RemoteCommandResult
from flightmode.store import codec
from tests.unit.commands import flightmode
from tests.unit.parts.app.deploy.one_off_setup import STAGING_TABLES, TOML
from tests.unit.parts.app.machines.scratch import Scratch
from tests.wait import until

Capfd = pytest.CaptureFixture[bytes]
SYSTEMD_RUN = r"""#!/bin/bash
printf '%s\n' "$@" >> "$MACHINE/asked"
while [[ $1 == --* ]]; do
    [[ $1 != --property=RuntimeDirectory=* ]] || mkdir "$MACHINE/${1##*=}"
    [[ $1 != --property=BindsTo=* || ! -e $MACHINE/refuses ]] || exit 226
    shift
done
for word; do [[ ${word//\$\$/} != *\$* ]] || { echo "systemd would expand $word"; exit 1; }; done
exec "${@//\$\$/\$}"
"""


class ScratchShell(LocalHost):
    """A machine in a directory, on which `release` is the current one."""

    def __init__(self, home: Path, release: str, record: DeployRecord) -> None:
        super().__init__(home.name)
        self.scratch = Scratch(home)
        self.scratch.program("bin/systemd-run", SYSTEMD_RUN)
        self.scratch.program("bin/systemctl", "#!/bin/sh\n")
        self.scratch.program("etc/run", RUN_SCRIPT)
        (self.scratch.root / "releases" / release).mkdir(parents=True)
        (self.scratch.root / "current").symlink_to(self.scratch.root / "releases" / release)
        (self.scratch.root / "deploys.json").write_bytes(codec.dump(record))
        self.before_lease: Callable[[], object] = lambda: None
        self.is_lost_afterwards = False
        self.lease = Mock()

    def _move(self, command: str) -> str:
        user, home = PRODUCTION.user, self.scratch.home
        for old in (f"-o {user} ", f"chown {user} "):
            command = command.replace(old, old.replace(user, str(os.geteuid())))
        command = self.scratch.moved(command.replace("install -m 400", "install -m 600"))
        return f"export MACHINE={home} PATH={home}/bin:/usr/bin:/bin\n{command}"

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 60) -> RemoteCommandResult:
        is_health_check = "python3" in command
        return await super().run("true" if is_health_check else self._move(command))

    @asynccontextmanager
    async def open_command_streams(self, command: str) -> AsyncIterator[CommandStreams]:
        self.before_lease()
        async with super().open_command_streams(self._move(command)) as dialogue:
            self.lease = Mock(wraps=dialogue)
            yield self.lease

    async def run_attached(self, command: str, interrupt: Callable[[], None]) -> None:
        await super().run_attached(self._move(command), interrupt)
        if self.is_lost_afterwards:
            raise HostUnreachable("lost")


class TwoShells:
    """`ams` has missed the deploy of b."""

    def __init__(self, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        (home / "flightmode.toml").write_text(TOML)
        self.cluster_dir = load_cluster_dir(home / "flightmode.toml")
        self.news = list[News]()
        self.ams = ScratchShell(home / "ams", "a", DeployRecord(1, ("a",)))
        self.fra = ScratchShell(home / "fra", "b", DeployRecord(2, ("a", "b")))
        self.up = {"ams": self.ams, "fra": self.fra}
        on = {"a": self.ams.scratch.home, "b": self.fra.scratch.home}
        directory = property(lambda run: str(on[run.release] / run.lease))
        monkeypatch.setattr(scripts.OneOffRun, "directory", directory)

    async def run(self, *words: str, machine: str | None = None) -> int:
        async def connect(_: ClusterDir, name: str) -> InteractiveHost:
            if name not in self.up:
                raise HostUnreachable(f"{name} is off")
            return self.up[name]

        return await run_command(self.cluster_dir, words, machine, self.news.append, connect)


@pytest.fixture
def two(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> TwoShells:
    return TwoShells(tmp_path, monkeypatch)


@pytest.mark.slow
async def test_words_stay_words_and_the_streams_stay_apart(two: TwoShells, capfdbinary: Capfd) -> None:
    words = ["$HOME", "%n", "a 'b' \"c\"", "", "*", "x\ny", "\\", "`id`", os.fsdecode(b"\xff")]
    script = 'printf "%s\\0" "$@"; basename "$PWD" >&2; exit 69'
    assert await two.run("sh", "-c", script, "sh", *words) == 69
    output = capfdbinary.readouterr()
    assert (output.out, output.err) == (b"".join(os.fsencode(word) + b"\0" for word in words), b"b\n")
    asked = (two.fra.scratch.home / "asked").read_text()
    for line in render_sandbox(two.cluster_dir.config).splitlines():
        assert two.fra.scratch.moved(f"--property={line}\n") in asked
    assert "--property=BindsTo=flightmode-lease-" in asked
    assert "`id`" not in asked


@pytest.mark.slow
async def test_a_killed_or_missing_program_has_the_status_that_a_shell_gives(
    two: TwoShells, capfdbinary: Capfd
) -> None:
    assert await two.run("sh", "-c", "kill $$") == 128 + signal.SIGTERM
    assert capfdbinary.readouterr().err == b""
    assert await two.run("A=1", "true") == 127


@pytest.mark.slow
async def test_the_lease_is_renewed_for_as_long_as_the_command_runs(
    two: TwoShells, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run_module, "_RENEW_S", 0.01)
    script = f"until [ -e {tmp_path}/done ]; do sleep 0.01; done"
    running, renewal = asyncio.create_task(two.run("sh", "-c", script)), call(scripts.RENEW)
    try:
        await until(lambda: two.fra.lease.write.call_args_list.count(renewal) > 2, "three renewals")
    finally:
        (tmp_path / "done").touch()
        status = await running
    assert status == 0


@pytest.mark.slow
async def test_a_command_that_systemd_stops_is_no_success(two: TwoShells) -> None:
    with pytest.raises(CommandCutOff):
        await two.run("sh", "-c", "kill $PPID; exit 0")


async def test_after_a_lost_connection_the_command_is_not_repeated(two: TwoShells, tmp_path: Path) -> None:
    two.fra.is_lost_afterwards = True
    with pytest.raises(CommandCutOff, match="some or all of its work"):
        await two.run("sh", "-c", f"echo ran >> {tmp_path}/runs")
    assert (tmp_path / "runs").read_text() == "ran\n"


@pytest.mark.slow
async def test_a_failure_of_systemd_is_not_the_command_s(two: TwoShells) -> None:
    (two.fra.scratch.home / "refuses").touch()
    with pytest.raises(CommandNotStarted, match="systemd on fra"):
        await two.run("true")


@pytest.mark.slow
async def test_a_release_that_a_deploy_may_be_deleting_is_not_entered(two: TwoShells) -> None:
    two.fra.before_lease = (two.fra.scratch.root / "current").unlink
    with pytest.raises(CommandNotStarted, match="a deploy has just changed the release"):
        await two.run("true")


@pytest.mark.slow
async def test_a_machine_that_is_off_is_named(two: TwoShells) -> None:
    del two.up["ams"]
    assert await two.run("true") == 0
    assert "ams is off" in str(two.news)
    del two.up["fra"]
    with pytest.raises(NoMachineToRunOn, match="fra is off"):
        await two.run("true")


@pytest.mark.slow
async def test_the_user_may_name_the_machine(two: TwoShells, capfdbinary: Capfd) -> None:
    assert await two.run("pwd", machine="ams") == 0
    assert capfdbinary.readouterr().out.endswith(b"/ams/app/releases/a\n")


def fail_first_deploy(two: TwoShells, release: str, step: DeployStepKind = DeployStepKind.MIGRATE) -> None:
    """Leave what a failed first deploy leaves.  `ams` has built a, and `fra` has built b."""
    begun = next_step.begin_deploy(DeployRecord(3), release, is_rollback=False)
    memory = next_step.DeployProgress(failure=next_step.DeployFailure(step, "fra", Problem("it fails")))
    for shell, built in ((two.ams, "a"), (two.fra, "b")):
        (shell.scratch.root / "current").unlink(missing_ok=True)
        (shell.scratch.root / "deploys.json").write_bytes(codec.dump(next_step.end_deploy(begun, [], memory)))
        markers = Path(shell.scratch.moved(PRODUCTION.built_markers_dir))
        markers.mkdir(exist_ok=True)
        (markers / built).touch()


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("step", "machine"), [(DeployStepKind.MIGRATE, None), (DeployStepKind.SWITCH, "fra")])
async def test_after_a_failed_first_deploy_its_release_is_used(
    two: TwoShells, capfdbinary: Capfd, step: DeployStepKind, machine: str | None
) -> None:
    fail_first_deploy(two, "b", step)
    assert await two.run("pwd", machine=machine) == 0
    assert capfdbinary.readouterr().out.endswith(b"/fra/app/releases/b\n")
    assert "in release b, whose deploy has not succeeded" in str(two.news)


async def test_after_a_failed_first_build_the_user_is_told_to_deploy(two: TwoShells) -> None:
    fail_first_deploy(two, "c", DeployStepKind.BUILD)
    with pytest.raises(NoMachineToRunOn, match="Deploy first") as raised:
        await two.run("true")
    assert raised.value.hint_text == "flightmode deploy"


@pytest.mark.slow
async def test_a_failed_release_is_not_entered_once_the_next_deploy_has_begun(two: TwoShells) -> None:
    fail_first_deploy(two, "b")
    two.fra.before_lease = lambda: fail_first_deploy(two, "c")
    with pytest.raises(CommandNotStarted, match="a deploy has just changed the release"):
        await two.run("true")


def test_a_failed_release_is_never_chosen_once_a_deploy_has_succeeded() -> None:
    record = next_step.begin_deploy(DeployRecord(2, ("a",)), "b", is_rollback=False)
    assert (
        choose_machine([OneOffCandidate(DeployMachineState("new", built=frozenset("b")), record, True, True)]) is None
    )


def test_the_best_machine_with_the_good_release_is_chosen() -> None:
    record = DeployRecord(2, ("a", "b"))

    def offer(name: str, release: str = "b", of: DeployRecord = record) -> OneOffCandidate:
        return OneOffCandidate(DeployMachineState(name, release, has_passed=True), of, True, True)

    def choose(*candidates: OneOffCandidate) -> str | None:
        chosen = choose_machine(candidates)
        return None if chosen is None else chosen.name

    old, sick = offer("old", "a", DeployRecord(1, ("a",))), replace(offer("sick"), is_healthy=False)
    assert choose(old, sick) == "sick"
    assert choose(sick, offer("well")) == "well"
    assert choose(replace(offer("cut"), has_proxy=False), sick) == "sick"
    drains = replace(record, serial=3, drains=(DeployDrain("drained", 0),))
    assert choose(offer("drained", of=drains), offer("well")) == "well"
    deploying = replace(record, serial=3, target="c")
    new = offer("new", "c", deploying)
    assert (choose(new, sick), choose(new, old)) == ("sick", "new")
    assert choose(replace(new, machine=DeployMachineState("new", "c")), old) is None
    assert choose(offer("bare", "", DeployRecord())) is None


@pytest.mark.parametrize("words", [(), ("--no-such-option", "true"), ("--machine", "wit", "--", "true", "--json")])
def test_our_own_failures_have_one_status(
    two: TwoShells, capsys: pytest.CaptureFixture[str], words: tuple[str, ...]
) -> None:
    result = flightmode(capsys, "run", "--config", two.cluster_dir.path, *words)
    assert (result.status, result.out) == (125, "")
    assert not result.err.startswith("{")


def test_the_command_s_status_2_is_no_usage_error(
    two: TwoShells, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def exit_with_2(*_: object) -> int:
        return 2

    monkeypatch.setattr("flightmode.cli.commands.run.run_command", exit_with_2)
    assert flightmode(capsys, "run", "--config", two.cluster_dir.path, "true").status == 2


def test_staging_is_never_production(
    two: TwoShells, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    started = list[str]()

    async def note_start(here: ClusterDir, *_: object) -> int:
        run = scripts.OneOffRun(here.config.app.instance, "a", "1")
        started.append(scripts.start_command(here.config, run, has_terminal=False))
        return 0

    monkeypatch.setattr("flightmode.cli.commands.run.run_command", note_start)
    words = ("run", "--config", two.cluster_dir.path, "--staging", "true")
    assert "has no staging site" in flightmode(capsys, *words).err
    two.cluster_dir.path.write_text(TOML + STAGING_TABLES)
    assert flightmode(capsys, *words).status == 0
    (command,) = started
    assert f"EnvironmentFile={STAGING.environment_file} " in command
    assert f"{STAGING.run_script} {STAGING.releases_dir}/a " in command


def test_one_machine_s_record_does_not_choose_the_release_on_another() -> None:
    forged = DeployRecord(10**15, target="b", attempt="a.1")
    fra = DeployMachineState("fra", "b", has_passed=True, built=frozenset("ab"))
    candidates = [
        OneOffCandidate(DeployMachineState("ams"), forged, has_proxy=True, is_healthy=True),
        OneOffCandidate(fra, DeployRecord(2, ("a", "b")), has_proxy=True, is_healthy=True),
    ]
    assert run_module._choose_and_report_machine(candidates, {}, print, "", is_named=False) == (fra, "b")
