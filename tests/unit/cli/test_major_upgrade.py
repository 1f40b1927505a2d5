"""`flightmode upgrade --postgres`, against scripted machines and a scripted API."""

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import typer

from flightmode.cli.commands.upgrade import upgrade
from flightmode.errors import (
    ArchiveError,
    FlightmodeError,
    MajorGivenUp,
    MajorRefused,
    MajorRehearsalFailed,
    MajorUnfinished,
    NodeUnreachable,
    NotConfirmed,
    RequestWrong,
    WrongAnswer,
)
from flightmode.model.monitoring.status import Status
from flightmode.model.postgres.major_upgrade import SWAPPED, MajorUpgradeRecord, UpgradePhase
from flightmode.operations.clients.api import NodeResponse
from flightmode.operations.clients.submit_and_await_request import OperatorRequest
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.operations.major_upgrade import remote_node_calls
from flightmode.operations.major_upgrade import upgrade as command
from flightmode.operations.major_upgrade.downtime_and_rollback_messages import DowntimeForecast
from flightmode.provision.checks.forbidden_config_edits import find_forbidden_edits
from flightmode.provision.desired.desired_state import PUBLIC, TOML, DesiredFile
from flightmode.provision.step import HostPlan, ProvisionStep
from flightmode.remote.port import RemoteCommandResult
from flightmode.store import codec
from tests.unit.provision.plan_setup import BARE, CONFIG, DATA, TEXT, want

BACKUP = '[backup]\nkind = "directory"\npath = "/mnt/backups"\n'
FILE = TEXT.replace("[nodes.ams]", "postgres_major = 15  # ours\n[nodes.ams]") + BACKUP
BEGUN = MajorUpgradeRecord("one", "me", UpgradePhase.PREPARING, 1, "ams", "fra", 15, 18, "old", 24.0, 100.0)
DONE = replace(BEGUN, phase=UpgradePhase.DONE, held_wall_s=110.0, swapped_wall_s=118.0, released_wall_s=119.5)
FAILED = replace(BEGUN, phase=UpgradePhase.FAILED, why="ams is silent")
AWAY = NodeUnreachable("no node answers")
OLD_BACKUPS = {"backups": ["full"], "ancestry": [{"stanza": "main", "upgraded_from": None}]}
LINE = [{"stanza": "main"}, {"stanza": "main--new", "upgraded_from": 15}]
NEW_BACKUPS = {"backups": ["full"], "ancestry": LINE}
Shown = MajorUpgradeRecord | FlightmodeError | None


@dataclass
class World:
    """The API shows one of `shown` at each look, and then keeps the last."""

    toml: Path
    shown: list[Shown] = field(default_factory=lambda: [None])
    after_request: list[Shown] = field(default_factory=lambda: [None, BEGUN, AWAY, DONE])
    events: list[str] = field(default_factory=list)
    fails: dict[str, Any] = field(default_factory=dict)
    """By event: the error that it raises, or the answer that it gets."""
    backups: dict[str, Any] = field(default_factory=lambda: OLD_BACKUPS)
    rehearsed_s: float = 5.0
    serves: dict[str, Any] = field(
        default_factory=lambda: {"major": 18, "version": "18.6", "synchronous": ["flightmode_fra"]}
    )

    def note(self, event: str, usual: Any = None) -> Any:
        self.events.append(event)
        found = self.fails.get(event, usual)
        if isinstance(found, BaseException):
            raise found
        return found

    async def get_from_all(self, path: str) -> tuple[list[NodeResponse], dict[str, FlightmodeError]]:
        now = self.shown.pop(0) if len(self.shown) > 1 else self.shown[0]
        if isinstance(now, FlightmodeError):
            raise now
        major = now.new_major if now is not None and now.phase in SWAPPED else 15
        body = {"major": major, "upgrade": now and codec.to_data(now), "says": "it goes on"}
        stale = {"major": 15, "upgrade": None, "says": ""}
        return [
            NodeResponse("wit", 200, stale),
            NodeResponse("ams", 200, body),
            NodeResponse("fra", 200, stale),
        ], {}

    async def submit_and_wait(self, _: object, wish: OperatorRequest) -> dict[str, str]:
        self.note(f"ask {wish.path} {wish.body['major']} {wish.body['within_s']:g}")
        self.shown = self.after_request
        return {"id": "one"}

    async def request_backup(self, *_: object, **__: object) -> None:
        self.backups = self.note("back up", NEW_BACKUPS if self.shown == [DONE] else OLD_BACKUPS)

    async def fetch_backups(self, _: object) -> dict[str, Any]:
        return self.backups

    async def wait_until_stable(self, *_: object) -> Status:
        return Status(writes="ams")

    def config_only_rollout(self, here: ClusterDir, **_: object) -> SimpleNamespace:
        async def primary() -> None:
            self.note("health")

        async def plans(_: object) -> list[HostPlan]:
            return list(self.note("plans", []))

        async def every(*, primary_last: bool) -> int:
            assert not primary_last
            return int(self.note(f"roll out {here.config.cluster.postgres_major}", 3))

        return SimpleNamespace(find_healthy_primary=primary, plan_machines=plans, order_machines=str, update_all=every)

    @asynccontextmanager
    async def api(self, *_: object) -> AsyncIterator[World]:
        yield self

    @asynccontextmanager
    async def remotes(self, _: object, hosts: Sequence[str]) -> AsyncIterator[dict[str, Host]]:
        yield {name: Host(self, name) for name in hosts}


@dataclass
class Host:
    world: World
    name: str

    async def run(self, command: str, *, stdin: bytes = b"", within_s: float = 0) -> RemoteCommandResult:
        rehearsal = {"took_s": self.world.rehearsed_s, "database_bytes": 10**9}
        rehearsal |= self.world.fails.get("warnings", {})
        known: dict[str, tuple[str, object]] = {
            f"major_trial obstacles {self.name} 18": ("obstacles", {"obstacles": []}),
            f"major_trial rehearse {self.name} 18": ("rehearse", rehearsal),
            "dry=--simulate": ("trial", ""),
            "postgresql-15 postgresql-18": ("install", ""),
            "proxy-library.pyz install /usr/lib/postgresql/18/bin": ("library", ""),
            "pg_stat_replication": ("serves", self.world.serves),
        }
        event, said = next(it for text, it in known.items() if text in command + stdin.decode())
        found = self.world.note(f"{event} {self.name}", said)
        return found if isinstance(found, RemoteCommandResult) else RemoteCommandResult(0, json.dumps(found), "")


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> World:
    made = World(tmp_path / "flightmode.toml")
    made.toml.write_text(FILE)
    for name in ("submit_and_wait", "request_backup", "fetch_backups", "wait_until_stable", "config_only_rollout"):
        monkeypatch.setattr(remote_node_calls, name, getattr(made, name))
    monkeypatch.setattr(remote_node_calls, "operator_client", made.api)
    monkeypatch.setattr(remote_node_calls, "connect_to_hosts", made.remotes)
    monkeypatch.setattr(remote_node_calls, "load_desired_host", lambda _, name: name)
    monkeypatch.setattr(command, "_POLL_S", 0.0)
    return made


def types(world: World, postgres: int = 18, **options: Any) -> None:
    upgrade(world.toml, postgres=postgres, during_flight=True, **options)


CHECKS = [
    *("health", "plans", "trial ams", "trial fra", "install fra", "library fra", "install ams", "library ams"),
    *("obstacles ams", "obstacles fra"),
]
FINISH = ["serves ams", "back up", "roll out 18", "serves ams"]


def test_it_checks_backs_up_rehearses_asks_and_then_edits_the_file(
    world: World, capsys: pytest.CaptureFixture[str]
) -> None:
    types(world, json=True)
    asks = ["back up", "rehearse fra", "ask /major-upgrade 18 24"]
    assert world.events == [*CHECKS, *asks, *FINISH]
    assert world.toml.read_text() == FILE.replace("= 15  # ours", "= 18  # ours")
    said = json.loads(capsys.readouterr().out)
    assert (said["version"], said["synchronous"], said["pause_s"]) == ("18.6", ["fra"], 9.5)


def test_the_plan_rehearses_and_asks_for_nothing(world: World, capsys: pytest.CaptureFixture[str]) -> None:
    types(world, plan=True, json=True)
    said = json.loads(capsys.readouterr().out)
    assert (said["pause_s"], said["needs_consent"], said["give_up_after_s"]) == (10, False, 24)
    assert (world.events, world.toml.read_text()) == ([*CHECKS, "rehearse fra"], FILE)
    types(world, plan=True)
    shown = capsys.readouterr().out
    assert "stop for about 10 s" in shown
    assert "It loses every write since the upgrade" in shown


def test_the_rehearsals_warnings_are_shown_beside_json_too(world: World, capsys: pytest.CaptureFixture[str]) -> None:
    world.fails["warnings"] = {"warnings": ["the upgrade rebuilds shop.public.words"]}
    types(world, plan=True, json=True)
    assert "rebuilds shop.public.words" in capsys.readouterr().err


def test_a_pause_of_more_than_two_thirds_of_the_hold_needs_consent(world: World) -> None:
    assert not DowntimeForecast(15, 18, 0, 13.3, 30.0).needs_consent
    world.rehearsed_s = 13.4
    with pytest.raises(NotConfirmed, match="about 21 s"):
        types(world)
    assert world.events[-1] == "rehearse fra"
    types(world, yes=True)
    assert "ask /major-upgrade 18 42" in world.events


def test_a_short_query_wait_shortens_the_hold_and_the_deadline_can_be_chosen(world: World) -> None:
    world.toml.write_text(f"{FILE}[proxy]\nquery_wait_s = 12\n")
    with pytest.raises(NotConfirmed, match="only 12 s"):
        types(world)
    types(world, yes=True, give_up_after_s=77.0)
    assert "ask /major-upgrade 18 77" in world.events


WRITES_TOML = HostPlan("fra", (), (ProvisionStep("write", files=(DesiredFile(TOML, b"", PUBLIC),)),))
TABLESPACE = {"name": "tablespace", "problem": "there is one", "remedy": "drop it"}


@pytest.mark.parametrize(
    ("name", "text", "fails"),
    [
        ("backups", FILE.replace(BACKUP, ""), {}),
        ("postgres_major", FILE.replace("= 15", "= 18"), {}),
        ("bin_dir", f'{FILE}[postgres]\nbin_dir = "/opt/bin"\n', {}),
        ("health", FILE, {"health": RequestWrong("fra is silent")}),
        ("settings", FILE, {"plans": [WRITES_TOML]}),
        ("packages", FILE, {"trial fra": RemoteCommandResult(1, "", "no postgresql-18")}),
        ("tablespace", FILE, {"obstacles fra": {"obstacles": [TABLESPACE]}}),
    ],
    ids=lambda each: each if isinstance(each, str) and each.isidentifier() else "",
)
def test_it_refuses_by_name(world: World, name: str, text: str, fails: dict[str, Any]) -> None:
    world.toml.write_text(text)
    world.fails = fails
    with pytest.raises(MajorRefused, match=rf"\[{name}\]"):
        types(world)
    assert {*world.events} <= {*CHECKS}
    assert ("install fra" in world.events) == (name == "tablespace")


@pytest.mark.parametrize(
    ("name", "shown"), [("downgrade", DONE), ("under_way", BEGUN), ("release", WrongAnswer("404"))]
)
def test_it_refuses_what_the_cluster_shows(world: World, name: str, shown: Shown) -> None:
    world.shown = [shown]
    with pytest.raises(MajorRefused, match=rf"\[{name}\]"):
        types(world, 17)
    assert (world.events, world.toml.read_text()) == ([], FILE)


@pytest.mark.parametrize("answer", [{"error": "regproc", "hint": "ls"}, RemoteCommandResult(1, "", "regproc")])
def test_a_failed_rehearsal_ends_it(world: World, answer: object) -> None:
    world.fails = {"rehearse fra": answer}
    with pytest.raises(MajorRehearsalFailed, match="regproc"):
        types(world, yes=True)
    assert world.events[-1] == "rehearse fra"


def test_an_upgrade_that_was_given_up_leaves_the_file_and_can_be_tried_again(world: World) -> None:
    world.after_request = [replace(BEGUN, phase=UpgradePhase.COPYING), FAILED]
    with pytest.raises(MajorGivenUp, match="ams is silent"):
        types(world)
    assert world.toml.read_text() == FILE
    earlier = replace(FAILED, id="zero", began_wall_s=50.0)
    world.shown, world.after_request = [earlier], [earlier, BEGUN, DONE]
    types(world)
    assert world.events[-4:] == FINISH


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    "phase",
    [UpgradePhase.PREPARING, UpgradePhase.COPYING, UpgradePhase.STARTING, UpgradePhase.DONE],
)
def test_a_second_run_continues_and_does_not_ask_again(
    world: World, phase: UpgradePhase, capsys: pytest.CaptureFixture[str]
) -> None:
    world.shown = [replace(DONE, phase=phase)] * 2 + [DONE]
    types(world, plan=True)
    assert (world.events, world.toml.read_text()) == ([], FILE)
    types(world)
    assert world.events == FINISH
    assert "= 15: flightmode provision --from-backup --backups-of main\n" in capsys.readouterr().out


def test_a_backup_of_the_new_version_is_not_made_twice(world: World) -> None:
    world.shown, world.backups = [DONE], NEW_BACKUPS
    types(world)
    assert world.events == ["serves ams", "roll out 18", "serves ams"]


def test_silence_after_the_swap_is_no_success_but_the_file_is_current(world: World) -> None:
    world.after_request = [replace(DONE, phase=UpgradePhase.STARTING, within_s=0.0), AWAY]
    with pytest.raises(MajorUnfinished, match="no node answers"):
        types(world, wait_s=0.05)
    assert load_cluster_dir(world.toml).config.cluster.postgres_major == 18


@pytest.mark.parametrize(
    "fails",
    [
        {"back up": ArchiveError("the storage is away")},
        {"back up": {**NEW_BACKUPS, "backups": []}},
        {"serves ams": {"major": 18, "version": "18.6", "synchronous": ["a_subscriber", "flightmode_wit"]}},
        {"serves ams": {"major": 15, "version": "15.14", "synchronous": ["flightmode_fra"]}},
        {"roll out 18": RequestWrong("fra is silent")},
    ],
)
def test_it_succeeds_only_if_the_end_was_seen(world: World, fails: dict[str, Any]) -> None:
    world.shown, world.fails = [DONE], fails
    with pytest.raises(MajorUnfinished, match="Run the command again"):
        types(world)


@pytest.mark.parametrize("options", [{"postgres": 18, "system": True}, {"yes": True}, {"give_up_after_s": 9.0}])
def test_options_that_do_not_go_together_are_refused(world: World, options: dict[str, Any]) -> None:
    with pytest.raises(typer.BadParameter):
        upgrade(world.toml, **options)


def test_a_host_refuses_a_file_from_before_the_upgrade_and_names_this_command() -> None:
    (refusal,) = find_forbidden_edits(CONFIG, want("ams"), replace(BARE, serves=("18", DATA)))
    assert "run `flightmode upgrade --postgres 18`" in refusal


@pytest.mark.parametrize("json", [False, True])
@pytest.mark.parametrize("archives", [False, True])
def test_the_plan_warns_of_an_archive_command_of_the_user(
    world: World, capsys: pytest.CaptureFixture[str], archives: bool, json: bool
) -> None:
    world.fails["obstacles fra"] = {"obstacles": [], "archives": archives}
    types(world, plan=True, json=json)
    assert ("archive_command of your own" in capsys.readouterr().err) is archives


def test_a_doubt_of_the_rehearsal_ends_each_run_with_3_until_its_list_is_deleted(
    world: World, capsys: pytest.CaptureFixture[str]
) -> None:
    world.fails["warnings"] = {"left": ["compute [b]it again"]}
    for _ in range(2):
        with pytest.raises(typer.Exit) as ended:
            types(world, json=True)
        said = capsys.readouterr()
        assert (ended.value.exit_code, json.loads(said.out)["left"]) == (3, ["compute [b]it again"])
        assert "- compute [b]it again" in said.err
    assert world.events.count("rehearse fra") == 1
    world.toml.with_name("after-postgres-18.txt").unlink()
    types(world)
