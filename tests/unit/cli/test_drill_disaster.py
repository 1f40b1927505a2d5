"""`flightmode drill disaster` on machines in memory."""

import json
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
import typer
from typer.testing import CliRunner

from flightmode.backups.pgbackrest.ancestry import dump_ancestry
from flightmode.cli.commands.drill_disaster import disaster
from flightmode.errors import (
    DisasterDrillFailed,
    DrillCopyNotRemoved,
    HostUnfit,
    HostUnreachable,
    NodeUnreachable,
    NotASpare,
    NotConfirmed,
    RequestWrong,
    StepFailed,
)
from flightmode.errors.base import ErrorCase
from flightmode.model.backups.stanza import ClusterOrigin
from flightmode.model.drills.drill import DrillKind, DrillResultRecord, DrillVerdict
from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.model.monitoring.status import Status
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Report
from flightmode.operations.rollout.provision import Amend
from flightmode.parts.drills.disaster import copy_dir, machine_access_interface
from flightmode.parts.drills.disaster.provision_steps import RESTORE
from flightmode.parts.drills.disaster.spare_checks import MARK
from flightmode.pki import CertificateAuthority
from flightmode.provision.desired.desired_state import AUTHORITY, FENCE, DesiredHost
from flightmode.provision.step import HostPlan, ProvisionStep
from flightmode.remote.port import RemoteCommandResult, RemoteHost
from tests.unit.provision.disaster.production import HOSTS, TOML
from tests.unit.statuses import status_of

SECRETS = {"backup-passphrase": "open-1", "backup-key-id": "open-2", "backup-key": "open-3"}


@dataclass
class Spare:
    """A machine that knows its mark, and whether it has data."""

    host: str
    facts: str = ""
    mark: str = ""
    has_data: bool = False
    keeps_data: bool = False
    authority: str = ""
    committed: dict[str, Any] = field(default_factory=dict)
    changes: int = 0

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 0) -> RemoteCommandResult:
        if "boot_id" in command:
            mark = f"mark {self.mark}\ntrace /etc/flightmode\n" if self.mark else ""
            data = "trace /srv/data\n" if self.has_data else ""
            return RemoteCommandResult(0, f"boot {self.host}\n{self.facts}{mark}{data}end\n", "")
        if command.endswith(f"cat {AUTHORITY}"):
            return RemoteCommandResult(0, self.authority, "")
        self.changes += 1
        if f"> {MARK}" in command:
            self.mark = command.split()[4]
        elif "--one-file-system" in command:
            self.has_data = self.keeps_data
        elif " /etc/flightmode " in command:
            self.mark = ""
        return RemoteCommandResult(0, json.dumps(self.committed) if "psql" in command else "", "")

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        raise AssertionError(path)

    async def close(self) -> None:
        """There is no connection to close."""


@dataclass
class Site:
    """The spares, and production as far as a drill sees it."""

    toml: Path
    spares: dict[str, Spare]
    alive: set[str]
    away: set[str] = field(default_factory=set)
    failure: BaseException | None = None
    restores: bool = True
    answers: bool = True
    own: machine_access_interface.ProductionBackups = field(
        default_factory=lambda: machine_access_interface.ProductionBackups("main--1", 1000.0, "71")
    )
    stored: list[DrillResultRecord] = field(default_factory=list)
    sent: bytes = b""

    @asynccontextmanager
    async def connect_to_hosts(
        self, copy: ClusterDir, hosts: Sequence[DesiredHost]
    ) -> AsyncIterator[Mapping[str, RemoteHost]]:
        if away := self.away & {each.host for each in hosts}:
            raise HostUnreachable(f"{away} can't be reached")
        yield {each.name: self.spares[each.host] for each in hosts}

    uses_second = False

    async def provision_copy(self, copy: ClusterDir, amend: Amend, _: float, report: Report) -> None:
        assert {each.mark for each in self.spares.values()} == {copy.config.cluster.name}
        for each in self.spares.values():
            each.has_data = True
        if self.failure is not None:
            raise self.failure
        (plan,) = amend([HostPlan("spare1", (), (ProvisionStep(f"start {FENCE}", starts=FENCE),))])
        step = plan.steps[plan.step_titles.index(RESTORE)]
        self.sent = step.stdin
        births = (
            ClusterOrigin("main"),
            ClusterOrigin("main--1"),
            ClusterOrigin("main--2", 1100.0, 1000.0, parent_identifier="71", used_second=self.uses_second),
        )
        said = f"1042.0\n{dump_ancestry(births)}\nthe log\n" if self.restores else ""
        report(
            ProvisionProgress("spare1", 1, 1, "any title", True, 0.0, said, ended_s=time.monotonic(), case=step.case)
        )

    async def fetch_copy_status(self, copy: ClusterDir) -> Status:
        nodes = [
            {"name": name, "kind": each.kind.value} | dict.fromkeys(("heard", "streaming", "sync"), name in self.alive)
            for name, each in copy.config.nodes.items()
        ]
        return status_of({"writes": "spare1", "store_reachable": True, "nodes": nodes})

    async def fetch_backup_info(self, production: ClusterDir) -> machine_access_interface.ProductionBackups:
        return self.own if self.answers else machine_access_interface.ProductionBackups()

    async def store_result(self, production: ClusterDir, result: DrillResultRecord) -> None:
        assert production.path == self.toml
        if not self.answers:
            raise NodeUnreachable("no node answers")
        self.stored.append(result)

    def types(self, *words: str, typed: str = "") -> Any:
        app = typer.Typer()
        app.command()(disaster)
        return CliRunner().invoke(app, [*words, "--config", str(self.toml)], input=typed)

    def drills(self, *words: str) -> Any:
        return self.types("--on", *HOSTS, "--yes", *words)

    @property
    def with_data(self) -> list[str]:
        return [host for host, each in self.spares.items() if each.has_data]

    @property
    def is_untouched(self) -> bool:
        changed = any(each.changes for each in self.spares.values())
        return not (changed or self.stored or copy_dir.list_leftover_copies())


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    home = tmp_path / "cluster"
    (home / "secrets").mkdir(parents=True)
    (home / "flightmode.toml").write_text(TOML)
    (home / "known_hosts").write_text("10.0.0.1 ssh-ed25519 AMS\n")
    for name, value in {**SECRETS, "heartbeat-url": "open-4"}.items():
        (home / "secrets" / name).write_text(value)
        (home / "secrets" / name).chmod(0o600)
    spares = {host: Spare(host) for host in HOSTS}
    spares[HOSTS[0]].committed = {"standbys": ["flightmode_spare2"], "databases": {"shop": 8000}}
    found = Site(home / "flightmode.toml", spares, {"spare1", "spare2", "spare3"})
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(machine_access_interface, "NETWORK", found)
    return found


def contents(home: Path) -> dict[Path, bytes]:
    return {each: each.read_bytes() for each in home.rglob("*") if each.is_file()}


def test_a_drill_reports_records_and_removes_and_leaves_the_directory_alone(site: Site) -> None:
    before = contents(site.toml.parent)
    ran = site.types("--on", *HOSTS, typed="main\n")
    assert ran.exception is None
    assert "It restored the backups of main--1 up to the commit at " in ran.stdout
    assert "would have lost at most the 42 s after that commit" in ran.stdout
    assert "its synchronous standby spare2 had it" in ran.stdout
    assert "backups are late" not in ran.stdout
    (result,) = site.stored
    assert (result.kind, result.verdict) == (DrillKind.DISASTER, DrillVerdict.PASSED)
    assert result.figures.whole_after_s is not None
    assert (site.with_data, copy_dir.list_leftover_copies()) == ([], [])
    assert contents(site.toml.parent) == before
    assert [each for each in range(1, 5) if f"open-{each}".encode() in site.sent] == [1, 2, 3]


@pytest.mark.slow
def test_it_passes_while_production_is_down_and_says_that_nothing_was_stored(site: Site) -> None:
    site.answers = False
    ran = site.drills("--json")
    said = json.loads(ran.stdout)
    assert (ran.exit_code, said["recorded"], said["removed"]) == (0, False, True)
    assert (said["restored_wall_s"], said["lost_s"]) == (1000.0, 42.0)
    assert list(said["phases_s"]) == ["check", "install", "restore", "standby", "commit"]
    assert min(said["phases_s"].values()) >= 0
    assert "Production did not confirm" in ran.stderr


@pytest.mark.slow
def test_the_passphrase_can_come_from_the_copy_that_is_kept_elsewhere(site: Site) -> None:
    assert site.drills("--passphrase-file", f"{site.toml.parent}/secrets/heartbeat-url").stdout
    assert (b"open-4" in site.sent, b"open-1" in site.sent) == (True, False)


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (["--on", *HOSTS], NotConfirmed),
        (["--on", *HOSTS[:2], "10.0.0.3", "--yes"], NotASpare),
        (["--on", *HOSTS[:2], "spare.example", "--yes"], RequestWrong),
        (["--on", *HOSTS[:2], HOSTS[0], "--yes"], RequestWrong),
        (["--remove", "../../../cluster"], RequestWrong),
    ],
)
def test_a_wrong_request_touches_nothing(site: Site, words: list[str], error: type) -> None:
    assert isinstance(site.types(*words, typed="yes\n").exception, error)
    assert site.is_untouched


@pytest.mark.slow_but_first
@pytest.mark.parametrize("facts", ["key AMS\n", "address 10.0.0.2\n", "server postgres\n"])
def test_one_machine_of_production_keeps_all_from_being_changed(site: Site, facts: str) -> None:
    site.spares[HOSTS[2]].facts = facts
    assert isinstance(site.drills().exception, NotASpare)
    assert site.is_untouched


@pytest.mark.slow_but_first
@pytest.mark.parametrize("flaw", ["restore", "no proof", "unhealthy", "no standby", "database missing"])
def test_a_copy_with_a_flaw_fails_the_drill_and_is_removed(site: Site, flaw: str) -> None:
    committed = site.spares[HOSTS[0]].committed
    site.failure = StepFailed("spare1: damaged", case=ErrorCase.RESTORE) if flaw == "restore" else None
    site.restores = flaw != "no proof"
    site.alive -= {"spare3"} if flaw == "unhealthy" else set()
    committed |= {"standbys": ["a_subscriber"]} if flaw == "no standby" else {}
    committed |= {"databases": {"postgres": 1}} if flaw == "database missing" else {}
    ran = site.drills()
    assert isinstance(ran.exception, DisasterDrillFailed)
    assert "passed" not in ran.stdout
    assert [each.verdict for each in site.stored] == [DrillVerdict.FAILED]
    assert (site.with_data, copy_dir.list_leftover_copies()) == ([], [])


@pytest.mark.slow
@pytest.mark.parametrize(
    "failure",
    [HostUnfit("too small"), StepFailed("apt")],
)
def test_other_trouble_raises_no_alarm_in_production(site: Site, failure: HostUnfit) -> None:
    site.failure = failure
    assert site.drills().exception is failure
    assert failure.hint_text == "flightmode drill disaster --help"
    assert (site.stored, site.with_data) == ([], [])


@pytest.mark.slow
def test_an_interrupted_drill_says_what_is_left_and_that_can_be_removed(site: Site) -> None:
    site.failure = KeyboardInterrupt()
    ran = site.drills()
    (name,) = copy_dir.list_leftover_copies()
    assert f"The copy {name} is left on {', '.join(HOSTS)}" in ran.stderr
    assert ran.stderr.count(f"flightmode drill disaster --remove {name}") == 2
    assert site.types("--remove", name).exit_code == 0
    assert (site.with_data, copy_dir.list_leftover_copies(), site.stored) == ([], [], [])


@pytest.mark.slow
def test_a_kept_copy_has_no_key_and_its_removal_goes_as_far_as_it_can(site: Site) -> None:
    assert site.drills("--keep").exit_code == 0
    (name,) = copy_dir.list_leftover_copies()
    assert site.with_data == list(HOSTS)
    assert not any(b"open-" in each for each in contents(copy_dir.copies_root_dir()).values())
    site.away = {HOSTS[1]}
    assert isinstance(site.types("--remove", name).exception, DrillCopyNotRemoved)
    assert (site.with_data, copy_dir.list_leftover_copies()) == ([HOSTS[1]], [name])
    site.away = set()
    assert site.types("--remove", name).exit_code == 0
    assert (site.with_data, copy_dir.list_leftover_copies()) == ([], [])


@pytest.mark.slow
def test_data_that_survives_the_removal_is_an_error(site: Site) -> None:
    site.spares[HOSTS[0]].keeps_data = True
    ran = site.drills()
    assert isinstance(ran.exception, DrillCopyNotRemoved)
    assert "are deleted" not in ran.stdout
    (name,) = copy_dir.list_leftover_copies()
    assert isinstance(site.types("--remove", name).exception, DrillCopyNotRemoved)


def test_the_removal_spares_machines_that_have_got_another_job(site: Site) -> None:
    site.drills("--keep")
    (name,) = copy_dir.list_leftover_copies()
    site.spares[HOSTS[0]].mark = "drill-20200101-0000-0000"
    site.spares[HOSTS[1]].authority = CertificateAuthority.create("main").pem.decode()
    site.types("--remove", name)
    assert site.with_data == list(HOSTS[:2])


def test_the_backups_of_another_cluster_do_not_pass_for_production_s(site: Site) -> None:
    site.own = machine_access_interface.ProductionBackups("main--7")
    assert isinstance(site.drills("--backups-of", "main--1").exception, RequestWrong)
    assert site.is_untouched
    assert isinstance(site.drills().exception, DisasterDrillFailed)
    assert [each.verdict for each in site.stored] == [DrillVerdict.FAILED]


@pytest.mark.slow
def test_the_backups_of_a_cluster_with_the_same_name_do_not_pass(site: Site) -> None:
    site.own = machine_access_interface.ProductionBackups("main--1", 1000.0, "72")
    assert "another cluster with this name" in str(site.drills().exception)
    assert [each.verdict for each in site.stored] == [DrillVerdict.FAILED]


@pytest.mark.slow
def test_the_backups_in_a_storage_that_production_has_left_do_not_pass(site: Site) -> None:
    site.own = machine_access_interface.ProductionBackups("main--1", 1000.0 + 86400)
    assert "older than production's newest backup" in str(site.drills().exception)
    assert ([each.verdict for each in site.stored], site.with_data) == ([DrillVerdict.FAILED], [])


@pytest.mark.slow
@pytest.mark.parametrize("uses_second", [False, True])
def test_a_drill_that_read_the_second_storage_says_why(site: Site, uses_second: bool) -> None:
    site.uses_second = uses_second
    ran = site.drills()
    assert (ran.exit_code, "proves nothing" in ran.stderr, "the log" in ran.stderr) == (0, uses_second, uses_second)


@pytest.mark.slow
def test_each_spare_has_its_own_login(site: Site) -> None:
    ran = site.types("--on", f"ubuntu@{HOSTS[0]}:2222", *HOSTS[1:], "--ssh-user", "debian", "--yes", "--keep")
    assert ran.exit_code == 0, ran.exception
    copy = copy_dir.open_copy_dir(*copy_dir.list_leftover_copies())
    assert [copy.ssh_arguments(each) for each in HOSTS[:2]] == [f"-p 2222 ubuntu@{HOSTS[0]}", f"debian@{HOSTS[1]}"]
