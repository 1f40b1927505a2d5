"""The switch, the way back and the removal, also when they are cut off at any flush."""

import os
from collections.abc import Awaitable, Callable
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest

from flightmode.errors import DataUnreadable, UpgradeFailed
from flightmode.model.postgres.upgrade_disk_state import UpgradeDiskState, UpgradeStage
from flightmode.postgres.major_upgrade.unarchived_old_wal import OldWal
from flightmode.postgres.major_upgrade.upgrade_steps import LocalMajorUpgrade
from flightmode.postgres.major_upgrade.workspace import MajorUpgradeNotes, UpgradeWorkspace, find_data_dir_major
from flightmode.postgres.system import durable_file_operations, postmaster
from tests.unit.postgres.major.made_up import config_in, contents_of, fill

OLD = {"PG_VERSION": "15\n", "pg_wal/last": "commits"}


class PowerCut(Exception):
    """Ends a step at a flush."""


@pytest.fixture(autouse=True)
def _no_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("psutil.process_iter", tuple)


def node_at(home: Path, stage: UpgradeStage, *, is_primary: bool = True) -> LocalMajorUpgrade:
    config = config_in(home)
    space = UpgradeWorkspace(config)
    fill(config.data_dir, OLD)
    fill(space.beside, {"PG_VERSION": "18\n", "pg_wal/first": ""})
    is_linked = is_primary and stage is not UpgradeStage.PREPARED
    space.write_notes(MajorUpgradeNotes(UpgradeDiskState(stage, 15, 18), is_linked=is_linked))
    return LocalMajorUpgrade(config, lambda _: home)


async def is_cut_off(step: Callable[[], Awaitable[None]], flushes: int) -> bool:
    """Run a step, and end it at the flush after that many."""
    left = count(flushes, -1)

    def flush(_: Path) -> None:
        if next(left) == 0:
            raise PowerCut

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(durable_file_operations, "sync_directory", flush)
        try:
            await step()
        except PowerCut:
            return True
    return False


async def test_a_switch_that_is_cut_off_is_never_undone_by_its_repetition(tmp_path: Path) -> None:
    for flushes in count():
        home = tmp_path / str(flushes)
        node = node_at(home, UpgradeStage.BUILT)
        was_cut = await is_cut_off(node.switch_data_dir, flushes)
        assert ((await node.read_progress()).stage, find_data_dir_major(home / "data")) == (
            UpgradeStage.SWITCHED,
            18,
        )
        await node.switch_data_dir()
        assert find_data_dir_major(home / "data") == 18
        assert contents_of(home / "data.upgrade/data") == OLD
        if not was_cut:
            break
    assert flushes >= 2


@pytest.mark.parametrize("stage", [UpgradeStage.PREPARED, UpgradeStage.BUILDING])
async def test_an_incomplete_directory_is_not_switched_to(tmp_path: Path, stage: UpgradeStage) -> None:
    with pytest.raises(UpgradeFailed):
        await node_at(tmp_path, stage).switch_data_dir()
    assert contents_of(tmp_path / "data") == OLD


async def test_nothing_is_moved_under_a_running_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flightmode.postgres.major_upgrade.upgrade_steps.kill_leftover_processes", lambda *_: None)
    monkeypatch.setattr(postmaster, "list_processes", lambda _: ["postgres"])
    node = node_at(tmp_path, UpgradeStage.BUILT)
    for step in (node.switch_data_dir, node.roll_back):
        with pytest.raises(UpgradeFailed, match="still runs"):
            await step()
    assert contents_of(tmp_path / "data") == OLD


@pytest.mark.parametrize("stage", [UpgradeStage.BUILDING, UpgradeStage.BUILT, UpgradeStage.SWITCHED])
async def test_a_primary_that_goes_back_has_no_data_but_keeps_its_wal(tmp_path: Path, stage: UpgradeStage) -> None:
    for flushes in count():
        home = tmp_path / str(flushes)
        node = node_at(home, UpgradeStage.BUILT if stage is UpgradeStage.SWITCHED else stage)
        if stage is UpgradeStage.SWITCHED:
            assert await is_cut_off(node.switch_data_dir, 0)
        was_cut = await is_cut_off(node.roll_back, flushes)
        assert (await node.read_progress()).stage is not UpgradeStage.NONE or not (home / "data").exists()
        await node.roll_back()
        kept = [home / each for each in durable_file_operations.list_replaced_data_dirs(home / "data")]
        assert set(home.iterdir()) == set(kept)
        assert len(kept) == (2 if stage is UpgradeStage.SWITCHED else 1)
        assert OLD in map(contents_of, kept)
        if not was_cut:
            break


@pytest.mark.parametrize(
    ("stage", "is_primary"),
    [(UpgradeStage.PREPARED, True), (UpgradeStage.BUILDING, False), (UpgradeStage.BUILT, False)],
)
async def test_data_that_pg_upgrade_has_not_touched_stay_when_a_node_goes_back(
    tmp_path: Path, stage: UpgradeStage, is_primary: bool
) -> None:
    node = node_at(tmp_path, stage, is_primary=is_primary)
    await node.roll_back()
    assert contents_of(tmp_path) == {f"data/{name}": text for name, text in OLD.items()}
    assert await node.read_progress() == UpgradeDiskState()


async def test_the_old_directory_goes_only_after_the_switch_and_leaves_its_wal(
    tmp_path: Path,
) -> None:
    node, wal = node_at(tmp_path, UpgradeStage.BUILT), OldWal(config_in(tmp_path))
    with pytest.raises(UpgradeFailed):
        await node.remove_old_directory()
    assert not wal.is_upgrade_uncommitted()
    await node.switch_data_dir()
    assert wal.is_upgrade_uncommitted()
    assert [each.name for each in await node.find_obstacles(18)] == ["earlier_upgrade"]

    assert await is_cut_off(node.remove_old_directory, 0)
    with pytest.raises(UpgradeFailed, match="has accepted"):
        await node.roll_back()
    assert await is_cut_off(node.remove_old_directory, 0)
    await node.remove_old_directory()

    assert {x.partition("/")[0] for x in contents_of(tmp_path)} == {"data", wal.path.name}
    assert (contents_of(wal.path), wal.is_upgrade_uncommitted()) == ({"last": "commits"}, False)
    assert "not archived yet" in (await node.find_obstacles(18))[0].problem


async def test_damaged_notes_are_not_taken_for_no_upgrade(tmp_path: Path) -> None:
    node = node_at(tmp_path, UpgradeStage.BUILT)
    (tmp_path / "data.upgrade/notes.json").write_text("{")
    with pytest.raises(DataUnreadable):
        await node.roll_back()


@pytest.mark.slow
async def test_the_old_programs_must_be_sound_too(tmp_path: Path) -> None:
    config = replace(config_in(tmp_path), uid=os.geteuid(), gid=os.getegid())
    fill(config.data_dir, {"PG_VERSION": "17\n"})
    for major, release in ((17, "17.5"), (18, "18.6")):
        said = f"#!/bin/sh\necho 'pg_upgrade (PostgreSQL) {release}'"
        fill(tmp_path / str(major), {"pg_upgrade": said})
        (tmp_path / str(major) / "pg_upgrade").chmod(0o755)
    (found,) = await LocalMajorUpgrade(config, lambda major: tmp_path / str(major)).find_obstacles(18)
    assert (found.name, "17.5" in found.problem) == ("minor_version", True)
