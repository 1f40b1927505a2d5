"""The switch, the way back and the removal, also when they are cut off at any flush."""

import os
from collections.abc import Awaitable, Callable
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest

from flightmode.errors import DataUnreadable, UpgradeFailed
from flightmode.model.major_directory import Progress, Stage
from flightmode.postgres.major.directories import Directories
from flightmode.postgres.major.old_wal import OldWal
from flightmode.postgres.major.workspace import Notes, Workspace, major_in
from flightmode.postgres.system import files, postmaster
from tests.unit.postgres.major.made_up import config_in, contents_of, fill

OLD = {"PG_VERSION": "15\n", "pg_wal/last": "commits"}


class PowerCut(Exception):
    """Ends a step at a flush."""


@pytest.fixture(autouse=True)
def _no_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("psutil.process_iter", tuple)


def node_at(home: Path, stage: Stage, *, is_primary: bool = True) -> Directories:
    config = config_in(home)
    space = Workspace(config)
    fill(config.data_dir, OLD)
    fill(space.beside, {"PG_VERSION": "18\n", "pg_wal/first": ""})
    is_linked = is_primary and stage is not Stage.PREPARED
    space.write(Notes(Progress(stage, 15, 18), is_linked=is_linked))
    return Directories(config, lambda _: home)


async def is_cut_off(step: Callable[[], Awaitable[None]], flushes: int) -> bool:
    """Run a step, and end it at the flush after that many."""
    left = count(flushes, -1)

    def flush(_: Path) -> None:
        if next(left) == 0:
            raise PowerCut

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(files, "sync_directory", flush)
        try:
            await step()
        except PowerCut:
            return True
    return False


async def test_a_switch_that_is_cut_off_is_never_undone_by_its_repetition(tmp_path: Path) -> None:
    for flushes in count():
        home = tmp_path / str(flushes)
        node = node_at(home, Stage.BUILT)
        was_cut = await is_cut_off(node.switch, flushes)
        assert ((await node.look()).stage, major_in(home / "data")) == (Stage.SWITCHED, 18)
        await node.switch()
        assert major_in(home / "data") == 18
        assert contents_of(home / "data.upgrade/data") == OLD
        if not was_cut:
            break
    assert flushes >= 2


@pytest.mark.parametrize("stage", [Stage.PREPARED, Stage.BUILDING])
async def test_an_incomplete_directory_is_not_switched_to(tmp_path: Path, stage: Stage) -> None:
    with pytest.raises(UpgradeFailed):
        await node_at(tmp_path, stage).switch()
    assert contents_of(tmp_path / "data") == OLD


async def test_nothing_is_moved_under_a_running_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flightmode.postgres.major.directories.end_strays", lambda *_: None)
    monkeypatch.setattr(postmaster, "processes", lambda _: ["postgres"])
    node = node_at(tmp_path, Stage.BUILT)
    for step in (node.switch, node.go_back):
        with pytest.raises(UpgradeFailed, match="still runs"):
            await step()
    assert contents_of(tmp_path / "data") == OLD


@pytest.mark.parametrize("stage", [Stage.BUILDING, Stage.BUILT, Stage.SWITCHED])
async def test_a_primary_that_goes_back_has_no_data_but_keeps_its_wal(
    tmp_path: Path, stage: Stage
) -> None:
    for flushes in count():
        home = tmp_path / str(flushes)
        node = node_at(home, Stage.BUILT if stage is Stage.SWITCHED else stage)
        if stage is Stage.SWITCHED:
            assert await is_cut_off(node.switch, 0)
        was_cut = await is_cut_off(node.go_back, flushes)
        assert (await node.look()).stage is not Stage.NONE or not (home / "data").exists()
        await node.go_back()
        kept = [home / each for each in files.replaced(home / "data")]
        assert set(home.iterdir()) == set(kept)
        assert len(kept) == (2 if stage is Stage.SWITCHED else 1)
        assert OLD in map(contents_of, kept)
        if not was_cut:
            break


@pytest.mark.parametrize(
    ("stage", "is_primary"), [(Stage.PREPARED, True), (Stage.BUILDING, False), (Stage.BUILT, False)]
)
async def test_data_that_pg_upgrade_has_not_touched_stay_when_a_node_goes_back(
    tmp_path: Path, stage: Stage, is_primary: bool
) -> None:
    node = node_at(tmp_path, stage, is_primary=is_primary)
    await node.go_back()
    assert contents_of(tmp_path) == {f"data/{name}": text for name, text in OLD.items()}
    assert await node.look() == Progress()


async def test_the_old_directory_goes_only_after_the_switch_and_leaves_its_wal(
    tmp_path: Path,
) -> None:
    node, wal = node_at(tmp_path, Stage.BUILT), OldWal(config_in(tmp_path))
    with pytest.raises(UpgradeFailed):
        await node.remove_old()
    assert not wal.is_undecided()
    await node.switch()
    assert wal.is_undecided()
    assert [each.name for each in await node.obstacles(18)] == ["earlier_upgrade"]

    assert await is_cut_off(node.remove_old, 0)
    with pytest.raises(UpgradeFailed, match="has accepted"):
        await node.go_back()
    assert await is_cut_off(node.remove_old, 0)
    await node.remove_old()

    assert {x.partition("/")[0] for x in contents_of(tmp_path)} == {"data", wal.path.name}
    assert (contents_of(wal.path), wal.is_undecided()) == ({"last": "commits"}, False)
    assert "not archived yet" in (await node.obstacles(18))[0].problem


async def test_damaged_notes_are_not_taken_for_no_upgrade(tmp_path: Path) -> None:
    node = node_at(tmp_path, Stage.BUILT)
    (tmp_path / "data.upgrade/notes.json").write_text("{")
    with pytest.raises(DataUnreadable):
        await node.go_back()


async def test_the_old_programs_must_be_sound_too(tmp_path: Path) -> None:
    config = replace(config_in(tmp_path), uid=os.geteuid(), gid=os.getegid())
    fill(config.data_dir, {"PG_VERSION": "17\n"})
    for major, release in ((17, "17.5"), (18, "18.6")):
        said = f"#!/bin/sh\necho 'pg_upgrade (PostgreSQL) {release}'"
        fill(tmp_path / str(major), {"pg_upgrade": said})
        (tmp_path / str(major) / "pg_upgrade").chmod(0o755)
    (found,) = await Directories(config, lambda major: tmp_path / str(major)).obstacles(18)
    assert (found.name, "17.5" in found.problem) == ("minor_version", True)
