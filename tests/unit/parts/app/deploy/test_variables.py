"""Tests `flightmode env`.  A real shell changes the machines' files, and the rest of them is in memory."""

import asyncio
import io
import os
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from flightmode.cli.commands import env
from flightmode.config import parse_config
from flightmode.config.text.machine_logins import render_config_files
from flightmode.errors import AppChangeFailed, HostUnreachable, ReleaseMisconfigured, RequestWrong
from flightmode.model.app.app_paths import DIRECTORY
from flightmode.model.web.entry_overview import DRAIN_PATH
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.app.deploy.provision import check_settings
from flightmode.parts.app.deploy.variables import rollout
from flightmode.parts.app.machines import deploy_machines
from flightmode.parts.app.machines.provision.environment import build_app_environment, render_environment_file
from flightmode.parts.app.machines.provision.units import render_app_units
from flightmode.parts.app.release.check.rules.finding import ReleaseFinding
from flightmode.pki.private_files import write_private
from flightmode.provision.desired.desired_state import TOML
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.remote.port import RemoteCommandResult
from tests.unit.commands import Ran, flightmode
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY, Host, Killed, Site
from tests.unit.parts.app.machines.scratch import Scratch
from tests.unit.provision.plan_setup import BUNDLE

SETTINGS = f'{WITH_ENTRY}secrets_file = "secrets/app.env"\n[app.environment]\nMODE = "old"  # why\n'
SECRETS = "# Signs the cookies\nSIGNER=first-secret\n"
TURNS = "drain ams, restart ams, undrain ams, drain fra, restart fra, undrain fra"


class Machine(Host):
    """It is unhealthy while its environment has BREAKS with its own name, or with `all`."""

    def __init__(self, name: str, site: Site, home: Path) -> None:
        super().__init__(name, site)
        self.disk = Scratch(home / name)
        self.toml = home / name / "flightmode.toml"
        self.environment = home / name / "etc/environment"
        self.commands = list[str]()
        self.disk.program("bin/systemctl", "#!/bin/sh")
        # A flush of the whole file system would wait for the other tests.
        self.disk.program("bin/sync", "#!/bin/sh")

    @property
    def is_up(self) -> bool:
        text = self.environment.read_text() if self.environment.exists() else ""
        return super().is_up and f'BREAKS="{self.name}"' not in text and 'BREAKS="all"' not in text

    async def run(self, command: str, stdin: bytes | None = None, **_: object) -> RemoteCommandResult:
        self.commands.append(command)
        if TOML not in command and f"{DIRECTORY}/before" not in command and f"{DIRECTORY}/environment~" not in command:
            return await super().run(command, stdin)
        script = command.partition("exit 75\n")[2] or command
        result = self.disk.sh(script.replace(TOML, str(self.toml)), stdin or b"")
        if "systemctl restart" in command:
            self.site.gaps += self.name not in self.site.drained
            self.site.happened(f"restart {self.name}")
        return result


class Shop:
    """A provisioned cluster with the release `a`, and its owner's directory."""

    def __init__(self, toml: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
        self.toml = toml
        self.secrets = toml.parent / "secrets/app.env"
        self.site = Site(monkeypatch, SETTINGS)
        self.machines = {name: Machine(name, self.site, toml.parent.parent) for name in ("ams", "fra", "wit")}
        self.site.hosts = {name: self.machines[name] for name in ("ams", "fra")}
        self.check = AsyncMock(return_value=[])
        self.flight = AsyncMock()
        self._capsys = capsys
        self._monkeypatch = monkeypatch
        monkeypatch.setattr(env, "change_variables", partial(rollout.change_variables, connect=self.connect))
        monkeypatch.setattr(rollout, "require_no_flight", self.flight)
        monkeypatch.setattr(check_settings, "_find_new_faults", self.check)
        monkeypatch.setattr(deploy_machines, "fetch_cluster_record", AsyncMock(return_value=None))
        toml.write_text(SETTINGS)
        write_private(self.secrets, SECRETS)
        asyncio.run(self.site.deploy("a"))
        self.provision()

    async def connect(self, cluster_dir: object, name: str) -> Machine:
        if self.machines[name].is_off:
            raise HostUnreachable(f"{name} can't be reached")
        return self.machines[name]

    def list_wanted_files(self) -> dict[Path, bytes]:
        """Return what `provision` would install."""
        config = load_cluster_dir(self.toml).config
        toml = render_config_files(self.toml.read_text())["flightmode.toml"]
        files = {machine.toml: toml for machine in self.machines.values()}
        for machine in (self.machines["ams"], self.machines["fra"]):
            files[machine.environment] = render_environment_file(build_app_environment(config, self.toml.parent))
            files |= {machine.disk.home / "units" / n: text.encode() for n, text in render_app_units(config).items()}
        return files

    def provision(self) -> None:
        for path, content in self.list_wanted_files().items():
            path.write_bytes(content)
            path.chmod(0o640 if path.suffix == ".toml" else 0o600)
            os.utime(path, (1000, 1000))

    def list_work_for_provision(self) -> list[str]:
        differing = [path for path, content in self.list_wanted_files().items() if path.read_bytes() != content]
        unfinished = self.toml.parent.parent.glob("*/etc/before")
        return sorted(str(path.relative_to(self.toml.parent.parent)) for path in (*differing, *unfinished))

    @property
    def is_untouched(self) -> bool:
        has_old_files = (self.toml.read_text(), self.secrets.read_text()) == (SETTINGS, SECRETS)
        return has_old_files and not self.list_work_for_provision() and not self.site.drained

    def types(self, *words: str, stdin: bytes = b"") -> Ran:
        self.site.events.clear()
        self._monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        ran = flightmode(self._capsys, "env", *words, "--config", self.toml)
        return replace(ran, err=" ".join(ran.err.split()))


@pytest.fixture
def shop(toml: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Shop:
    return Shop(toml, capsys, monkeypatch)


@pytest.mark.slow
def test_variables_and_a_secret_take_one_restart_and_leave_provision_nothing(shop: Shop) -> None:
    words = ("set", "MODE=a=b", "EMPTY=", "DB_PASSWORD={database.password}", "--secret", "SIGNER", "--json")
    ran = shop.types(*words, stdin=b'hunter2 "${X}"\nline\n')
    assert (ran.json["restarted"], shop.site.story, shop.site.gaps) == (["ams", "fra"], TURNS, 0)
    assert shop.list_work_for_provision() == []
    assert 'MODE = "a=b"  # why\nEMPTY = ""\n' in shop.toml.read_text()
    ams = shop.machines["ams"]
    assert 'SIGNER="hunter2 \\"\\${X}\\"\nline"\n' in ams.environment.read_text()
    assert [path.stat().st_mode & 0o777 for path in (shop.secrets, ams.environment, ams.toml)] == [0o600, 0o600, 0o640]
    assert {machine.toml.stat().st_mtime for machine in shop.machines.values()} == {1000}
    assert shop.check.call_args.args[3].environment == ams.environment.read_bytes()
    listed = shop.types("list")
    assert {"MODE=a=b", "SIGNER (secret)", "PORT (set by Flightmode)"} <= {*listed.out.splitlines()}
    public = (ran, listed, shop.types("list", "--json"), ams.commands, ams.toml.read_text(), shop.toml.read_text())
    assert "hunter2" not in str(public)
    assert (shop.types("set", "MODE=a=b").out, shop.site.story) == ("MODE: set on ams and fra already\n", "")


@pytest.mark.slow
def test_unset_removes_from_both_files_and_names_a_typo(shop: Shop) -> None:
    ran = shop.types("unset", "MODE", "SIGNER", "MOED")
    assert (ran.status, shop.site.story, shop.list_work_for_provision()) == (0, TURNS, [])
    assert "do not set MOED" in ran.err
    assert ("MODE" in shop.toml.read_text(), shop.secrets.read_text()) == (False, "# Signs the cookies\n")


@pytest.mark.slow
def test_a_variable_becomes_a_secret_and_back_only_on_purpose(shop: Shop) -> None:
    assert shop.types("set", "--secret", "MODE", "--secret", "OTHER", stdin=b"old\r\ntwo\r\n").status == 0
    assert ("MODE" in shop.toml.read_text(), shop.secrets.read_text()) == (False, f"{SECRETS}MODE=old\nOTHER=two\n")
    assert "MODE is a secret" in shop.types("set", "MODE=old").err
    assert shop.types("set", "MODE=old", "--not-secret").status == 0
    assert (shop.site.story, "MODE" in shop.secrets.read_text(), shop.list_work_for_provision()) == ("", False, [])


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("words", "stdin", "refusal"),
    [
        (["API_TOKEN=hunter2"], b"", "looks like a secret"),
        (["MAIL=smtp://jo:hunter2@mail"], b"", "looks like a secret"),
        (["--secret", "KEY=hunter2"], b"", "takes only a name"),
        (["--secret", "KEY", "hunter2"], b"", "must be NAME=VALUE"),
        (["hunter2/x=="], b"", "a name must begin"),
        (["A=1", "--secret", "A"], b"hunter2", "given twice"),
        (["PORT=1"], b"", "sets PORT itself"),
        (["--secret", "DATABASE_URL"], b"hunter2", "sets DATABASE_URL itself"),
        (["DATABASE_URL=postgres://jo:hunter2@db/app"], b"", "only its scheme"),
        (["A=hunter2\nb"], b"", "line break"),
        (["A={database.hots}"], b"", "did you mean {database.host}"),
        (["--secret", "KEY"], b"\n", "is empty"),
        (["--secret", "KEY"], b"hunter2\xff", "base64"),
        (["--secret", "KEY"], b"hunter2" * 20000, "128 kB"),
        (["--secret", "A", "--secret", "B"], b"hunter2\n", "one line for each"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_mistake_is_refused_without_its_value(shop: Shop, words: list[str], stdin: bytes, refusal: str) -> None:
    ran = shop.types("set", *words, stdin=stdin)
    assert (ran.status, refusal in ran.err, "hunter2" in ran.err, shop.is_untouched) == (64, True, False, True), ran.err


def test_a_prompt_hides_the_secret_and_takes_no_part_of_a_key(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    answers = iter(["hunter2", "-----BEGIN PRIVATE KEY-----", "k" * 4095])
    monkeypatch.setattr("getpass.getpass", lambda _: next(answers))
    assert env._read_secrets(["KEY"]) == {"KEY": "hunter2"}
    with pytest.raises(RequestWrong, match="takes one line"):
        env._read_secrets(["KEY"])
    with pytest.raises(RequestWrong, match="may have cut"):
        env._read_secrets(["KEY"])


@pytest.mark.slow
def test_an_edit_during_the_prompt_stays_pending(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    def read_secrets(names: list[str]) -> dict[str, str]:
        shop.toml.write_text(SETTINGS.replace('"old"', '"pending"'))
        return {"KEY": "one"}

    monkeypatch.setattr(env, "_read_secrets", read_secrets)
    assert ("also differ in MODE" in shop.types("set", "--secret", "KEY").err, shop.site.story) == (True, "")


def test_a_secret_that_is_replaced_during_the_login_does_not_get_its_old_value_back(shop: Shop) -> None:
    def replace_secret(*_: object, **__: object) -> None:
        write_private(shop.secrets, "SIGNER=second\n")
        shop.provision()

    shop.flight.side_effect = replace_secret
    assert "was edited during this command" in shop.types("set", "MODE=new").err
    assert (shop.site.story, shop.list_work_for_provision()) == ("", [])


@pytest.mark.slow
def test_an_environment_that_a_broken_connection_has_cut_is_not_installed(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    ams = shop.machines["ams"]
    installed = ams.environment.read_bytes()
    run = ams.run
    monkeypatch.setattr(ams, "run", lambda command, stdin=None, **_: run(command, stdin and stdin[:40]))
    assert shop.types("set", "MODE=new").status != 0
    assert ams.environment.read_bytes() == installed


@pytest.mark.slow
def test_the_user_s_drain_of_the_other_machine_stops_the_change_before_it_begins(shop: Shop) -> None:
    asyncio.run(shop.site.post_to("wit", DRAIN_PATH, {"machine": "fra"}))
    assert "you have drained fra" in shop.types("set", "MODE=new").err
    assert (shop.site.story, shop.toml.read_text(), shop.list_work_for_provision()) == ("", SETTINGS, [])


@pytest.mark.slow
def test_a_worker_that_crashes_with_any_values_does_not_stop_the_way_back(shop: Shop) -> None:
    settings = f'{SETTINGS}[app.workers]\nmail = "send"\n'
    shop.toml.write_text(settings)
    shop.provision()
    shop.site.crashing_workers = "a"
    shop.machines["ams"].disk.program("bin/systemctl", "#!/bin/sh\necho MainPID=0")
    assert shop.types("set", "MODE=new").status == AppChangeFailed.exit_status
    # Customers return during the workers' check, but the next machine waits for it.
    assert shop.site.story == "drain ams, restart ams, undrain ams, drain ams, restart ams, undrain ams"
    assert (shop.toml.read_text(), shop.list_work_for_provision(), shop.site.drained) == (settings, [], set())


def test_a_failure_on_the_second_machine_takes_both_machines_and_both_files_back(shop: Shop) -> None:
    ran = shop.types("set", "BREAKS=fra", "--secret", "SIGNER", stdin=b"second")
    assert (ran.status, "ImportError" in ran.err) == (AppChangeFailed.exit_status, True)
    back = "restart fra, undrain fra, drain ams, restart ams, undrain ams"
    assert shop.site.story == f"drain ams, restart ams, undrain ams, drain fra, restart fra, {back}"
    assert (shop.is_untouched, shop.site.gaps) == (True, 0)


@pytest.mark.slow
def test_a_machine_that_fails_with_the_old_values_too_goes_first_and_the_other_serves_on(shop: Shop) -> None:
    shop.site.broken = {"fra"}
    assert "Going back has failed too" in shop.types("set", "MODE=new").err
    assert (shop.site.story, shop.toml.read_text()) == ("drain fra, restart fra, restart fra", SETTINGS)


@pytest.mark.slow
def test_a_failed_way_back_names_the_machine_that_keeps_the_new_values(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    happened = shop.site.happened

    def break_at_restart(event: str) -> None:
        shop.site.broken |= {"fra"} if event == "restart fra" else set()
        happened(event)

    monkeypatch.setattr(shop.site, "happened", break_at_restart)
    assert "ams still has the new values" in shop.types("set", "MODE=new").err


@pytest.mark.slow
def test_a_finding_and_a_flight_stop_the_change_before_any_file_is_written(shop: Shop) -> None:
    finding = AsyncMock(ReleaseFinding, format_as_item=lambda: "- DEBUG is on")
    shop.check.return_value = [finding]
    ran = shop.types("set", "DEBUG=1")
    assert (ran.status, "DEBUG is on" in ran.err, shop.is_untouched) == (ReleaseMisconfigured.exit_status, True, True)
    shop.flight.side_effect = RequestWrong("jo is flying")
    assert "jo is flying" in shop.types("set", "DEBUG=1", "--despite-findings").err
    assert shop.is_untouched
    shop.flight.side_effect = None
    assert shop.types("set", "DEBUG=1", "--despite-findings", "--during-flight").status == 0
    assert shop.flight.call_args.kwargs == {"during_flight": True}


def test_a_refused_drain_leaves_the_files(shop: Shop) -> None:
    shop.site.etcd_answers = False
    assert shop.types("set", "MODE=new").status != 0
    assert (shop.site.story, shop.toml.read_text()) == ("", SETTINGS)


@pytest.mark.slow
@pytest.mark.parametrize("lives", range(1, 15, 2))
def test_a_killed_command_is_finished_by_its_repetition(shop: Shop, lives: int) -> None:
    shop.site.lives = lives
    with pytest.raises(Killed):
        shop.types("set", "MODE=new")
    assert shop.types("set", "MODE=new").status == 0
    assert (shop.list_work_for_provision(), shop.site.drained, shop.site.gaps) == ([], set(), 0)
    assert 'MODE="new"' in shop.machines["fra"].environment.read_text()


@pytest.mark.slow
def test_other_edits_stay_pending_or_are_refused(shop: Shop) -> None:
    shop.toml.write_text(SETTINGS.replace('"serve"', '"serve --fast"') + '[app.workers]\nmail = "send"\n')
    assert shop.types("set", "MODE=new").status == 0
    assert shop.machines["wit"].toml.read_text() == SETTINGS.replace('"old"', '"new"')
    assert [path.name for path in (shop.machines["ams"].disk.home / "units").iterdir()] == ["flightmode-app.service"]
    assert "flightmode-worker-mail" not in "".join(each for each in shop.machines["ams"].commands if "healthy" in each)
    write_private(shop.secrets, "SIGNER=edited-by-hand\n")
    ran = shop.types("set", "MODE=newer")
    assert ("also differ in SIGNER" in ran.err, "by-hand" in ran.err, shop.site.story) == (True, False, "")
    shop.toml.write_text(SETTINGS.replace("[entry]\n", '[entry]\nmachines = ["ams"]\n'))
    assert "not yet set up on exactly ams" in shop.types("set", "MODE=newer").err


def test_a_new_scheme_does_not_bring_a_pending_database() -> None:
    installed, before, after = (f'DATABASE_URL="{url}"\n'.encode() for url in ("a://one", "a://two", "b://two"))
    assert rollout.list_other_differences(installed, before, after, ["DATABASE_URL"]) == ["DATABASE_URL"]
    assert rollout.list_other_differences(before, before, after, ["DATABASE_URL"]) == []


@pytest.mark.slow
def test_the_application_s_machines_must_answer_but_not_the_witness(shop: Shop) -> None:
    shop.machines["fra"].is_off = True
    ran = shop.types("set", "MODE=new")
    assert ("provision --only=ams" in ran.err, shop.is_untouched) == (True, True)
    shop.machines["fra"].is_off = False
    shop.machines["wit"].is_off = True
    ran = shop.types("set", "MODE=new")
    assert (ran.status, "wit keeps its copy" in ran.err) == (0, True)
    assert shop.list_work_for_provision() == ["wit/flightmode.toml"]


@pytest.mark.slow
def test_a_lost_secrets_file_is_not_replaced_but_a_first_one_is_made(shop: Shop) -> None:
    shop.secrets.unlink()
    assert "restore the file" in shop.types("set", "--secret", "KEY", stdin=b"one").err
    assert not shop.secrets.exists()
    shop.toml.write_text(WITH_ENTRY)
    shop.provision()
    assert shop.types("set", "BREAKS=all", "--secret", "KEY", stdin=b"one").status == AppChangeFailed.exit_status
    assert (shop.secrets.exists(), shop.toml.read_text()) == (False, WITH_ENTRY)
    assert shop.types("set", "--secret", "KEY", stdin=b"one").status == 0
    assert (shop.secrets.read_text(), shop.list_work_for_provision()) == ("KEY=one\n", [])


@pytest.mark.slow
def test_before_the_first_deploy_nothing_restarts_and_before_provision_only_the_files_change(shop: Shop) -> None:
    for machine in shop.machines.values():
        machine.current = ""
    assert shop.types("set", "MODE=new").status == 0
    assert (shop.site.story, shop.list_work_for_provision()) == ("", [])
    for machine in shop.machines.values():
        machine.toml.unlink()
    assert "No machine is set up yet" in shop.types("set", "MODE=newer").out
    assert "newer" in shop.toml.read_text()


@pytest.mark.slow
def test_a_link_and_the_line_ends_of_windows_stay(shop: Shop) -> None:
    target = shop.toml.with_name("linked.env")
    write_private(target, SECRETS.replace("\n", "\r\n"))
    shop.secrets.unlink()
    shop.secrets.symlink_to(target)
    assert shop.types("set", "--secret", "KEY", stdin=b"one").status == 0
    assert target.read_bytes() == f"{SECRETS}KEY=one\n".replace("\n", "\r\n").encode()


@pytest.mark.slow
def test_a_variable_that_would_restart_the_cache_is_left_to_provision(shop: Shop) -> None:
    shop.toml.write_text(f"{SETTINGS}[cache]\nmemory_mb = 64\n")
    assert "would restart the cache" in shop.types("set", "REDIS_URL={cache.url}").err


@pytest.mark.parametrize("name", ["ams", "wit"])
def test_no_other_file_of_a_host_depends_on_the_variables(name: str) -> None:
    """Otherwise `provision` would have work after `flightmode env`.  The bundle has the two files that do."""
    before, after = (build_desired_host(parse_config(text), name, BUNDLE) for text in (WITH_ENTRY, SETTINGS))
    assert before == after
