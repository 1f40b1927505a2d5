"""Stored WAL that disappears, rots or is somebody else's is a gap and an alarm (B3, B6, B7)."""

from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.api.routes.backups import request_rehearsal
from flightmode.cli.output import render_backup_status
from flightmode.errors import ArchiveError, ArchiveUnreachable
from flightmode.model.backups.backup_archive import (
    ARCHIVE_DUTY,
    REHEARSAL_DUTY,
    ArchiveGap,
    ArchiveGapCause,
    RehearsalReport,
    StoredFile,
)
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch, history_file_name, render_history_file
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator.memory.repository import MemoryArchive
from simulator.memory.store import MemoryStore
from tests.unit.backups.audit_setup import alarms, gaps, name
from tests.unit.health.judged import backup_signals, concerns_of
from tests.unit.steward.duties_setup import DAY, SIZE, Stage, stage

__all__ = ["stage"]

HOUR = 3600.0


@pytest.fixture
async def old(stage: Stage) -> Stage:
    """Segments 1 to 6 lie between two backups, and are no longer in pg_wal."""
    stage.server.write(6)
    await stage.backs_up()
    for number in range(1, 7):
        (stage.server.wal / name(number)).unlink()
    return stage


async def test_a_deleted_segment_is_a_gap_and_an_alarm_until_it_is_back(old: Stage) -> None:
    (whole,) = (await old.answer())["spans"]
    taken = old.repository.stored.pop(name(3))
    assert await gaps(old, HOUR) == [(3, 4, ArchiveGapCause.MISSING)]
    assert await alarms(old) == ["FM978"]
    found = await old.answer()
    assert found["spans"][-1]["from_wall_s"] > found["backups"][-1]["ended_wall_s"]
    assert concerns_of(found) == ["FM978"]
    assert any("flightmode explain FM978" in line.plain for line in render_backup_status(found))
    assert len(old.repository.copies) == 2, "the newest backup does not need that segment"
    old.repository.stored[name(3)] = taken
    assert (await gaps(old, HOUR), await alarms(old)) == ([], [])
    assert [x["from_wall_s"] for x in (await old.answer())["spans"]] == [whole["from_wall_s"]]


async def test_the_alarm_ends_after_a_day_unless_more_disappears(old: Stage) -> None:
    del old.repository.stored[name(3)]
    await gaps(old, HOUR)
    assert (await gaps(old, DAY), await alarms(old)) == ([(3, 4, ArchiveGapCause.MISSING)], [])
    del old.repository.stored[name(4)]
    assert (await gaps(old, HOUR), await alarms(old)) == (
        [(3, 5, ArchiveGapCause.MISSING)],
        ["FM978"],
    )


@pytest.mark.slow_but_first
@pytest.mark.parametrize("asked", [False, True], ids=["next day", "rehearsal"])
@pytest.mark.parametrize("error", [ArchiveError, ArchiveUnreachable])
async def test_the_read_back_finds_a_segment_that_cannot_be_read(
    old: Stage, asked: bool, error: type[ArchiveError]
) -> None:
    rotten = {name(2)}

    class Rotting(MemoryArchive):
        async def fetch_segment(self, name: str, into: Path, checksum: str | None = None) -> None:
            if name in rotten:
                raise error("zst error")
            await super().fetch_segment(name, into, checksum)

    old.restart(Rotting)
    assert await gaps(old) == [], "a listing does not show it"
    if asked:
        await request_rehearsal(MemoryStore(old.world.cluster), "main", "ada")
    assert await gaps(old, 0.0 if asked else DAY) == [(2, 3, ArchiveGapCause.DAMAGED)]
    assert await alarms(old) == ["FM978"]
    old.restart(Rotting)
    assert await gaps(old) == [(2, 3, ArchiveGapCause.DAMAGED)], "a new steward does not forget it"
    rotten.clear()
    assert await gaps(old, HOUR) == []


async def test_the_read_back_compares_the_checksum(old: Stage) -> None:
    listed = await old.archive().list_segments()

    class Listed(MemoryArchive):
        async def list_segments(self, folder: str = "") -> dict[str, StoredFile]:
            return await super().list_segments(folder) | listed

    old.restart(Listed)
    await old.stored()
    old.repository.stored[name(2)] = (b"one flipped byte", 0.0)
    assert await gaps(old, DAY) == [(2, 3, ArchiveGapCause.DAMAGED)]


@pytest.mark.slow
async def test_an_outage_during_the_read_back_is_no_damage(old: Stage) -> None:
    class Failing(MemoryArchive):
        async def fetch_segment(self, name: str, into: Path, checksum: str | None = None) -> None:
            old.repository.answers = False
            await super().fetch_segment(name, into, checksum)

    old.restart(Failing)
    await old.stored()
    assert await gaps(old, DAY) == []
    old.repository.answers = True
    old.restart()
    assert await gaps(old) == []


@pytest.mark.parametrize("restarts", [False, True])
async def test_another_file_under_the_name_of_ours_is_a_gap(stage: Stage, restarts: bool) -> None:
    stage.server.write(3)
    stage.repository.stored[name(2)] = (b"another history", stage.world.now)
    if restarts:
        stage.restart()
    assert await gaps(stage) == [(2, 3, ArchiveGapCause.FOREIGN)]
    assert await alarms(stage) == ["FM978"]
    await stage.stored(10)
    assert len(stage.repository.copies) == 2, "one full backup closes the gap"
    del stage.repository.stored[name(2)]
    assert await gaps(stage, HOUR) == [], "pg_wal still has ours"


@pytest.mark.slow
async def test_files_ahead_of_us_are_an_alarm_at_once_and_cost_one_backup(stage: Stage) -> None:
    for number in range(3, 9):
        stage.repository.stored[name(number)] = (b"another history", stage.world.now)
    assert await gaps(stage, HOUR) == [(3, 9, ArchiveGapCause.FOREIGN)]
    assert await alarms(stage) == ["FM978"]
    stage.server.write(2)
    last_s = (await stage.stored()).newest_wall_s
    assert last_s == stage.world.now, "it has cost nothing yet"
    for _ in range(5):
        stage.server.write(1)
        assert (await stage.stored(2)).newest_wall_s == last_s
    assert len(stage.repository.copies) == 1, "no backup could be restored"
    stage.server.write(1)
    assert (await stage.stored(6)).newest_wall_s == stage.world.now
    assert len(stage.repository.copies) == 2


async def test_files_ahead_of_us_cost_nothing_if_they_are_removed_in_time(stage: Stage) -> None:
    stage.repository.stored[name(3)] = (b"another history", stage.world.now)
    assert await gaps(stage, HOUR) == [(3, 4, ArchiveGapCause.FOREIGN)]
    del stage.repository.stored[name(3)]
    stage.server.write(4)
    assert await gaps(stage) == []


@pytest.mark.slow
async def test_a_writer_that_is_always_first_causes_no_endless_run_of_backups(stage: Stage) -> None:
    for _ in range(10):
        stage.repository.stored[name(stage.server.number)] = (b"theirs", stage.world.now)
        stage.server.write(1)
        await stage.stored(3)
    assert len(stage.repository.spreads_s) <= 4


async def test_a_storage_that_looks_empty_makes_the_nodes_keep_their_wal(stage: Stage) -> None:
    """A directory whose disk is not mounted looks like that."""
    repository, before = stage.repository, await stage.stored()
    copies, repository.copies, repository.owner = repository.copies, [], None
    stage.world.now += HOUR
    stage.server.write(2)
    found = await stage.stored(2)
    assert (found.until, "has lost all files" in str(found.problem)) == (before.until, True)
    repository.copies, repository.owner = copies, "1"
    assert await gaps(stage) == []


@pytest.mark.parametrize("failed_over", [False, True])
async def test_an_upgrade_makes_no_alarm_of_an_old_gap(old: Stage, failed_over: bool) -> None:
    """The older release has recorded no lineage, and its report has none."""
    gap = ArchiveGap(Lsn(3 * SIZE), Lsn(4 * SIZE), old.world.now - 200)
    report = codec.dump(replace(await old.stored(), gaps=(gap,), lineage=None))
    put = Put(keys.duty_report("main", ARCHIVE_DUTY), report)
    await MemoryStore(old.world.cluster).commit((), (put,))
    old.repository.lineages.clear()
    del old.repository.stored[name(3)]
    if failed_over:
        old.server.history = TimelineHistory(2, (TimelineSwitch(1, old.server.position()),))
        old.repository.stored[history_file_name(2)] = (
            render_history_file(old.server.history).encode(),
            old.world.now,
        )
    before = await old.answer()
    assert (len(before["backups"]), len(before["spans"]), before["wal_damage"]) == (2, 2, None)
    old.restart()
    found = await old.stored()
    assert (found.sought, found.newest_wall_s) == ((), old.world.now)
    assert (await gaps(old, HOUR), await alarms(old)) == ([(3, 4, ArchiveGapCause.LOST)], [])
    assert len(old.repository.copies) == 2


def empty(stage: Stage) -> None:
    repository = stage.repository
    repository.copies, repository.stored, repository.lineages, repository.owner = [], {}, {}, None


async def test_a_new_steward_that_finds_the_storage_emptied_raises_an_alarm(stage: Stage) -> None:
    """A reboot or a failover may come before the old steward has noticed it."""
    empty(stage)
    stage.restart()
    await stage.stored(4)
    assert len((await stage.answer())["backups"]) == 1
    assert "all earlier backups" in (await stage.answer())["wal_damage"]
    assert await alarms(stage) == ["FM978"]
    stage.world.now += DAY
    assert await alarms(stage) == []


async def test_another_storage_begins_without_an_alarm_and_without_a_rehearsal(
    stage: Stage,
) -> None:
    before = await stage.stored()
    now_s, label = stage.world.now, (await stage.kept()).backups[0].label
    tried = codec.dump(RehearsalReport("fra", now_s, now_s, 1, passed=label))
    put = Put(keys.duty_report("main", REHEARSAL_DUTY), tried)
    await MemoryStore(stage.world.cluster).commit((), (put,))
    assert (await stage.answer())["rehearsed_wall_s"] == now_s
    empty(stage)
    stored = codec.dump(replace(before, place="old"))
    put = Put(keys.duty_report("main", ARCHIVE_DUTY), stored)
    await MemoryStore(stage.world.cluster).commit((), (put,))
    stage.restart()
    await stage.stored(4)
    assert await alarms(stage) == []
    answer = await stage.answer()
    assert (len(answer["backups"]), len(answer["spans"])) == (1, 1)
    assert answer["rehearsed_wall_s"] is None


async def test_backups_that_keep_failing_are_a_warning_although_the_wal_is_stored(
    stage: Stage,
) -> None:
    stage.repository.cut_short = 99
    for codes in ([], ["FM970"]):
        stage.world.now += DAY
        stored = await stage.stored(2, apart_s=600)
        found = backup_signals(stored, await stage.kept(), None, stage.world.now)
        assert [each.code for each in found] == codes
    assert concerns_of(await stage.answer()) == ["FM970"]
