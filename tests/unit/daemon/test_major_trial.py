"""The node's part of `upgrade --postgres`: what it prints, and that no copy stays."""

import json
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from flightmode.daemon import major_trial
from flightmode.errors import UpgradeFailed
from flightmode.model.postgres.upgrade_disk_state import UpgradeObstacle, UpgradeWarning
from tests.unit.provision.plan_setup import TEXT


@dataclass
class Node:
    """Stands for the copy, the restore and the directories."""

    events: list[str] = field(default_factory=list)
    fails: bool = False
    stored_s: float = 1.0

    def lock_directory(self) -> None:
        self.events.append("claim")

    async def mark(self, _: float) -> None:
        self.events.append("archive")

    async def start_scratch_server(self, wall_s: None) -> SimpleNamespace:
        self.events.append(f"restore {wall_s}")
        return SimpleNamespace(backup=SimpleNamespace(database_bytes=7))

    async def run_with_disk_guard(self, work: Any) -> Any:
        return await work

    async def upgrade(self, _: object, __: object, major: int, programs: Any, warn: Any) -> float:
        warn(UpgradeWarning("slow"))
        warn(UpgradeWarning("words", is_left=True))
        self.events.append(f"upgrade {programs(major)}")
        if self.fails:
            raise UpgradeFailed("no way")
        return 2.5

    async def remove(self) -> None:
        self.events.append("remove")

    async def is_archiving(self, _: object) -> bool:
        return True

    async def find_obstacles(self, major: int) -> tuple[UpgradeObstacle, ...]:
        return (UpgradeObstacle(f"of_{major}", "", ""),)


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    made, toml, data = Node(), tmp_path / "flightmode.toml", tmp_path / "data"
    toml.write_text(f'{TEXT}[postgres]\ndata_dir = "{data}"\n')
    monkeypatch.setattr(major_trial, "DEFAULT_CONFIG", toml)
    monkeypatch.setattr(major_trial, "postgres_config", lambda *_: SimpleNamespace(data_dir=data))
    monkeypatch.setattr(major_trial, "upgrade_copy", made.upgrade)
    monkeypatch.setattr(major_trial, "has_user_archive", made.is_archiving)
    for name in ("ScratchServer", "build_restore_into", "LocalMajorUpgrade"):
        monkeypatch.setattr(major_trial, name, lambda *_: made)
    return made


@pytest.mark.parametrize("fails", [False, True])
def test_the_copy_is_current_and_is_removed_in_any_case(
    node: Node, fails: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    node.fails = fails
    monkeypatch.setattr("sys.argv", ["", "rehearse", "fra", "18"])
    major_trial.main()
    said, upgrade = json.loads(capsys.readouterr().out), "upgrade /usr/lib/postgresql/18/bin"
    assert node.events == ["claim", "archive", "restore None", upgrade, "remove"]
    passed = {"took_s": 2.5, "database_bytes": 7, "warnings": ["slow", "left to you: words"], "left": ["words"]}
    assert "no way" in said["error"] if fails else said == passed


@pytest.mark.usefixtures("node")
def test_a_staging_copy_is_one_more_obstacle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("sys.argv", ["", "obstacles", "fra", "18"])
    for names in (["of_18"], ["of_18", "staging"]):
        major_trial.main()
        said = json.loads(capsys.readouterr().out)
        assert ([each["name"] for each in said["obstacles"]], said["archives"]) == (names, True)
        (tmp_path / "data.staging").mkdir(exist_ok=True)
