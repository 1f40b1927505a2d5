"""A backup counts, and replaces an older one, only when it is proven (B5, B6)."""

from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.api.routes.backups import BackupBody, request_backup
from flightmode.backups.base_backup import BaseBackupDuty
from flightmode.backups.rules.schedule import BackupSchedule
from flightmode.cli.commands import backup as command
from flightmode.cli.output import out, render_backup_status
from flightmode.model.backups.backup_archive import REHEARSAL_DUTY, BackupKind, RehearsalReport, WalSegment
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator.memory.repository import MemoryArchive
from simulator.memory.store import MemoryStore
from tests.unit.backups.expiry_setup import labels
from tests.unit.steward.duties_setup import DAY, PLAN, SIZE, Stage, keeper, stage

__all__ = ["stage"]


async def has_passed(stage: Stage, label: str) -> None:
    report = codec.dump(RehearsalReport("fra", stage.world.now, stage.world.now, 1, passed=label))
    put = Put(keys.duty_report("main", REHEARSAL_DUTY), report)
    await MemoryStore(stage.world.cluster).commit((), (put,))


@pytest.mark.slow
async def test_four_requested_backups_and_a_rehearsal_keep_the_last_22_days(stage: Stage) -> None:
    archive = stage.archive()
    stage.steward = stage.world.steward(
        "ams",
        Duty("archive", DutyPlacement.LEADER, 1.0, keeper(stage.server, archive, stage.world).work),
        Duty(
            "backups",
            DutyPlacement.LEADER,
            1.0,
            BaseBackupDuty(stage.server, archive, BackupSchedule(7 * DAY, DAY, 4)).work,
        ),
    )
    for _ in range(22):
        stage.world.now += DAY
        stage.server.write(1)
        await stage.stored(4)
    before, (span,) = labels(stage), (await stage.answer())["spans"]
    for _ in range(4):
        await stage.backs_up()
    await has_passed(stage, labels(stage)[-1])
    await stage.stored(4)
    assert labels(stage)[:-4] == before
    assert (await stage.answer())["spans"][0]["from_wall_s"] == span["from_wall_s"]
    assert stage.world.now - span["from_wall_s"] > 22 * DAY
    stage.world.now += 7 * DAY
    await stage.backs_up()
    await stage.stored(4)
    assert before[0] not in labels(stage), "a week later the oldest one is no longer needed"


async def test_a_backup_counts_only_when_its_wal_is_stored(stage: Stage) -> None:
    await stage.backs_up()
    before, may_push = labels(stage), False

    class Refusing(MemoryArchive):
        async def push_segment(self, path: Path) -> None:
            stage.repository.answers = may_push
            try:
                await super().push_segment(path)
            finally:
                stage.repository.answers = True

        async def back_up(self, kind: BackupKind, spread_s: float | None = None) -> None:
            stage.server.commit()
            await super().back_up(kind, spread_s)

    stage.restart(Refusing)
    asked = await request_backup(MemoryStore(stage.world.cluster), "main", BackupBody(full=True), "")
    await stage.stored(5)
    found = await stage.answer()
    assert (labels(stage)[:-1], [each["label"] for each in found["backups"]]) == (before, before)
    assert found["wish"] != asked.id
    may_push = True
    await stage.stored(3)
    assert labels(stage)[:-1] == before[1:]
    assert (await stage.answer())["wish"] == asked.id


async def test_nothing_expires_for_a_backup_whose_wal_has_just_disappeared(stage: Stage) -> None:
    """The report of the WAL may be an hour old."""
    (first,) = labels(stage)
    await has_passed(stage, first)
    for _ in range(2):
        stage.server.write(1)
        await stage.backs_up()
    newest = stage.repository.copies[-1]
    longer = replace(newest.backup, start=Lsn(newest.backup.stop - 1))
    stage.repository.copies[-1] = replace(newest, backup=longer)
    del stage.repository.stored[WalSegment(1, longer.start // SIZE).file_name(SIZE)]
    await has_passed(stage, labels(stage)[1])
    await stage.stored()
    assert labels(stage)[0] == first


async def test_the_newest_backup_that_passed_a_rehearsal_stays(stage: Stage) -> None:
    (first,) = labels(stage)
    await has_passed(stage, first)
    for _ in range(4):
        await stage.backs_up()
    assert (len(labels(stage)), labels(stage)[0]) == (3, first)
    assert (await stage.answer())["pinned"] == first
    await has_passed(stage, labels(stage)[-1])
    await stage.stored(2)
    assert (len(labels(stage)), (await stage.answer())["pinned"]) == (2, None)


@pytest.fixture
async def gone_back(stage: Stage) -> Stage:
    """A restore in place has abandoned the second backup."""

    class OnTimeline(MemoryArchive):
        async def back_up(self, kind: BackupKind, spread_s: float | None = None) -> None:
            await super().back_up(kind, spread_s)
            made = stage.repository.copies[-1]
            stage.repository.copies[-1] = replace(made, backup=replace(made.backup, timeline=3))

    stage.server.write(4)
    await stage.backs_up()
    stage.server.history, stage.server.number = (
        TimelineHistory(3, (TimelineSwitch(1, Lsn(3 * SIZE)),)),
        3,
    )
    await stage.world.leads("ams", 2)
    stage.restart(OnTimeline)
    stage.server.write(1)
    await stage.stored(3)
    return stage


async def test_an_abandoned_backup_does_not_count_against_keep_full(gone_back: Stage) -> None:
    before = labels(gone_back)
    await gone_back.backs_up(full=False)
    assert labels(gone_back)[:-1] == before
    assert gone_back.repository.copies[-1].backup.kind is BackupKind.FULL, "not on the abandoned"
    await gone_back.backs_up()
    assert not set(labels(gone_back)) & set(before)


async def test_the_list_shows_an_abandoned_period_and_the_status_does_not_nag(
    gone_back: Stage,
) -> None:
    found = await gone_back.answer()
    assert [each["abandoned"] for each in found["spans"]] == [True, False]
    (line,) = render_backup_status(found)
    assert line.plain.startswith("backups: the latest restorable point is 0")
    with out.capture() as shown:
        command._print_backups(found, 0.0)
    _, abandoned = shown.get().split("abandoned by a restore in place or a forced failover:\n")
    assert [each[:12] for each in abandoned.splitlines() if "any second" in each] == [
        "  any second",
        "any second f",
    ]


async def test_with_no_usable_backup_no_line_says_that_anything_can_be_restored(
    stage: Stage,
) -> None:
    await has_passed(stage, labels(stage)[0])
    stage.repository.copies.clear()
    stage.repository.cut_short = 100
    stage.world.now += 3600
    assert (await stage.stored(2)).newest_wall_s is None
    with out.capture() as shown:
        command._print_backups(await stage.answer(), 0.0)
    first, rest = shown.get().split("\n", 1)
    assert first == "backups: none of them can be restored"
    assert "all earlier backups have disappeared" in rest
    assert "restor" not in rest


async def test_a_damaged_first_backup_gets_its_wal(stage: Stage) -> None:
    """It may be the last copy of all the other pages."""
    stage.repository.copies.clear()
    stage.repository.damaged = True
    stage.restart()
    await stage.stored(3)
    stage.server.write(2)
    await stage.stored()
    assert WalSegment(1, 2).file_name(SIZE) in stage.repository.stored


async def test_a_new_backup_is_proven_in_rounds_of_one_second(stage: Stage) -> None:
    archive = stage.archive()
    keep, back_up = (
        keeper(stage.server, archive, stage.world),
        BaseBackupDuty(stage.server, archive, PLAN),
    )
    stage.steward = stage.world.steward(
        "ams",
        Duty("archive", DutyPlacement.LEADER, 5.0, keep.work, urgent=back_up.is_awaiting_proof),
        Duty("backups", DutyPlacement.LEADER, 5.0, back_up.work, urgent=back_up.is_awaiting_proof),
    )
    await stage.stored(2)
    wish = BackupBody(full=False)
    asked = await request_backup(MemoryStore(stage.world.cluster), "main", wish, "ada")
    await stage.stored()
    assert (await stage.kept()).wish is None
    await stage.stored(3, apart_s=1)
    assert (await stage.kept()).wish == asked.id
    assert not back_up.is_awaiting_proof(stage.world.now)
