"""What the steward does and reports when a backup finds damaged pages."""

from dataclasses import replace

import pytest

from flightmode.cli.output import render_backup_status
from flightmode.errors import PagesDamaged
from flightmode.model.backups.backup_archive import BACKUP_DUTY, BackupKind, WalSegment
from flightmode.model.postgres.damaged_pages import DamagedFile, PageReport, page_report_name
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator.memory.store import MemoryStore
from tests.unit.health.judged import concerns_of
from tests.unit.operations.backups.backup_setup import Person
from tests.unit.steward.duties_setup import DAY, SIZE, Stage, stage

__all__ = ["stage"]


async def test_backup_now_fails_and_the_good_backup_stays(stage: Stage) -> None:
    stage.server.write(1)
    before = (await stage.kept()).backups
    stage.repository.damaged = True
    for _ in range(5):
        with pytest.raises(PagesDamaged, match="the older backups are kept"):
            await Person(stage, [stage.steward]).backs_up(full=True)
    assert (await stage.kept()).backups == before
    found = await stage.answer()
    restorable, damage = (line.plain for line in render_backup_status(found))
    assert "the latest restorable point" in restorable
    assert "has damaged pages" in damage
    assert concerns_of(found) == ["FM977"]


async def test_a_damaged_backup_is_not_repeated_before_the_next_is_due(stage: Stage) -> None:
    """Nothing expires meanwhile, so a backup in each turn would fill the storage."""
    stage.repository.damaged = True
    for days in (7, 1):
        stage.world.now += days * DAY
        for _ in range(5):
            await stage.stored()
    kinds = [each.backup.kind for each in stage.repository.copies]
    assert kinds == [BackupKind.FULL, BackupKind.FULL, BackupKind.INCREMENTAL]


async def test_with_only_damaged_backups_nothing_is_restorable_but_wal_is_stored(
    stage: Stage,
) -> None:
    """A released version has left such a repository behind, and a restorable point in etcd."""
    stage.server.write(1)
    assert (await stage.stored()).newest_wall_s is not None
    (only,) = stage.repository.copies
    stage.repository.copies[0] = replace(only, backup=replace(only.backup, damaged=True))
    stage.restart()
    await stage.stored(2)
    stage.server.write(2)
    assert (await stage.stored()).newest_wall_s is None
    assert WalSegment(1, 3).file_name(SIZE) in stage.repository.stored
    assert "there is no good backup" in str((await stage.answer())["damage"])


async def test_an_old_report_of_the_wal_claims_nothing_without_a_backup(stage: Stage) -> None:
    stage.server.write(1)
    assert (await stage.stored()).newest_wall_s is not None
    empty = codec.dump(replace(await stage.kept(), backups=()))
    put = Put(keys.duty_report("main", BACKUP_DUTY), empty)
    await MemoryStore(stage.world.cluster).commit((), (put,))
    assert (await stage.answer())["newest_wall_s"] is None
    stage.repository.copies.clear()
    assert (await stage.stored()).newest_wall_s is None


async def test_backup_now_succeeds_while_only_the_other_node_has_the_damage(stage: Stage) -> None:
    report = PageReport("fra", stage.world.now, (DamagedFile("base/5/7", "table orders"),))
    put = Put(keys.duty_report("main", page_report_name("fra")), codec.dump(report))
    await MemoryStore(stage.world.cluster).commit((), (put,))
    found = await Person(stage, [stage.steward]).backs_up(full=True)
    assert "The copy on fra is damaged: table orders" in found["damage"]
