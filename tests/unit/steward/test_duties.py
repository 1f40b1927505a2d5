"""Duties pass from node to node, and the leader checks the archive for gaps."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import pytest

from flightmode.backups.retention import RetainWalDuty
from flightmode.backups.wal_archive import StandbyArchiveDuty
from flightmode.errors import ArchiveUnreachable, StoreUnknown
from flightmode.model.backups.backup_archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    BackupKind,
    BackupReport,
    BackupRequest,
    WalReport,
    WalSegment,
)
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.postgres.wal.position_and_retention_slot import WalReplayPosition
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.store import codec, keys
from flightmode.store.port import Put, StoreSnapshot
from simulator.memory.repository import MemoryArchive, MemoryRepository
from simulator.memory.store import MemoryStore
from tests.unit.steward.duties_setup import DAY, SIZE, Server, Stage, World, keeper, looks, stage

__all__ = ["stage"]


def notes(into: list[str], who: str) -> Callable[[DutyContext], Awaitable[None]]:
    async def work(_: DutyContext) -> None:
        into.append(who)

    return work


async def test_one_node_has_a_duty_until_it_is_silent() -> None:
    world, done = World(), list[str]()
    await world.leads("ams", 1)
    ams, fra = (
        world.steward(name, Duty("look", DutyPlacement.ANYWHERE, 1.0, notes(done, name))) for name in ("ams", "fra")
    )
    for _ in range(5):
        world.now += 5
        await looks(ams, fra)
    assert done == ["ams"] * 5
    for _ in range(7):
        world.now += 5
        await looks(fra)
    assert done[5:] == ["fra"]
    await looks(ams)
    assert done[-1] == "fra", "the first one has lost it, and notices"


async def test_a_new_leader_takes_the_duties_of_the_old_one_at_once() -> None:
    world, done = World(), list[str]()
    await world.leads("ams", 1)
    ams, fra = (
        world.steward(name, Duty("look", DutyPlacement.LEADER, 1.0, notes(done, name))) for name in ("ams", "fra")
    )
    await looks(ams, fra)
    await world.leads("fra", 2)
    world.now += 1
    await looks(fra, ams)
    assert done == ["ams", "fra"]


async def test_what_is_under_way_ends_when_another_node_leads() -> None:
    world, ended = World(), list[str]()

    async def lasts(_: DutyContext) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.append("cancelled")

    await world.leads("ams", 1)
    ams = world.steward("ams", Duty("long", DutyPlacement.LEADER, 1.0, lasts))
    await looks(ams)
    await looks(ams)
    assert ended == []
    await world.leads("fra", 2)
    await looks(ams)
    assert ended == ["cancelled"]


class Mute(MemoryStore):
    """A store whose reads fail while `answers` is false."""

    answers = True

    async def read(self, prefix: str) -> StoreSnapshot:
        if not self.answers:
            raise StoreUnknown("no answer")
        return await super().read(prefix)


@pytest.mark.slow
async def test_without_the_store_nothing_begins_and_a_mistake_ends_one_turn_only() -> None:
    world, done = World(), list[str]()
    await world.leads("ams", 1)

    async def breaks(_: DutyContext) -> None:
        done.append("broke")
        raise ZeroDivisionError

    store = Mute(world.cluster)
    duties = (
        Duty("bad", DutyPlacement.EVERYWHERE, 1.0, breaks),
        Duty("good", DutyPlacement.LEADER, 1.0, notes(done, "good")),
    )
    steward = world.steward("ams", *duties, store=store)
    await looks(steward)
    world.now += 5
    await looks(steward)
    assert done == ["broke", "good"] * 2
    store.answers = False
    world.now += 100
    await looks(steward)
    assert len(done) == 4


# ------------------------------------------------------------------ backups


async def test_segments_that_nobody_stored_are_stored_after_a_promotion(stage: Stage) -> None:
    stage.server.write(3)
    await stage.stored()
    stage.server.history = TimelineHistory(2, (TimelineSwitch(1, Lsn(4 * SIZE + 50)),))
    stage.server.write(2)
    await stage.world.leads("ams", 2)
    found = await stage.stored()
    assert set(stage.repository.stored) >= {
        *(WalSegment(1, number).file_name(SIZE) for number in (1, 2, 3)),
        *(WalSegment(2, number).file_name(SIZE) for number in (4, 5)),
    }
    assert (found.until, found.gaps, found.problem) == (Lsn(6 * SIZE), (), None)
    assert found.newest_wall_s == stage.world.now


async def test_an_idle_cluster_finds_an_outage_of_the_storage_within_ten_minutes(
    stage: Stage,
) -> None:
    stage.repository.answers = False
    found = await stage.stored(11)
    assert found.problem is not None
    assert (await stage.stored(3)).newest_wall_s == found.newest_wall_s, "so the alert will ring"
    stage.repository.answers = True
    assert (await stage.stored()).problem is None


async def test_a_restored_history_begins_when_its_server_did_and_not_when_it_was_seen(
    stage: Stage,
) -> None:
    stage.server.write(1)
    await stage.stored()
    stage.server.history = TimelineHistory(3, (TimelineSwitch(1, Lsn(stage.server.position() - 50)),))
    stage.server.since_s = stage.world.now + 7
    await stage.world.leads("ams", 2)
    found = await stage.stored(apart_s=900)
    assert found.lineage is not None
    assert found.lineage.live_branch.began_wall_s == stage.server.since_s


async def test_on_a_calm_night_the_newest_moment_does_not_grow_old(stage: Stage) -> None:
    """The agent's probes write WAL all night, and change nothing."""
    stage.server.commit()
    for _ in range(5):
        found = await stage.stored()
        stage.server.commit(changes=False)
    assert found.until < stage.server.position()
    assert found.newest_wall_s == stage.world.now
    assert stage.server.ended == 1, "for the last change, and no more"


async def test_steady_changes_are_stored_once_a_minute(stage: Stage) -> None:
    ages_s = []
    for _ in range(36):
        stage.server.commit()
        newest_s = (await stage.stored(apart_s=5)).newest_wall_s or 0.0
        ages_s.append(stage.world.now - newest_s)
    assert (stage.server.ended, max(ages_s)) == (4, 50)


async def test_a_segment_that_began_between_two_looks_ends_in_time(tmp_path: Path) -> None:
    server, world = Server(tmp_path), World()
    archive = MemoryArchive(MemoryRepository(), "1", tmp_path, lambda: world.now, server.position)
    keep = keeper(server, archive, world)
    await keep.work_without_etcd()
    server.write(1)
    server.commit()
    changed_s, ended = world.now, server.ended
    while server.ended == ended:
        world.now += 5.15
        await keep.work_without_etcd()
    assert 50 < world.now - changed_s <= 60


async def test_wal_is_held_while_what_is_stored_is_told_of_another_term(stage: Stage) -> None:
    """After a restore to an earlier time, the cluster writes the same LSNs again."""
    held = list[Lsn]()

    class Holder:
        async def retain_wal(self, since: Lsn) -> None:
            held.append(since)

        async def release_wal(self) -> None: ...

    fra = stage.world.steward("fra", Duty("hold", DutyPlacement.EVERYWHERE, 1.0, RetainWalDuty(Holder()).work))
    await looks(fra)
    await stage.world.leads("ams", 2)
    stage.world.now += 2
    await looks(fra)
    assert held == [(await stage.stored()).until, NOWHERE]
    stage.world.now += 2
    await looks(fra)
    assert held[-1] > NOWHERE


async def test_lost_wal_is_a_gap_and_the_next_backup_is_a_full_one(stage: Stage) -> None:
    stage.server.write(2)
    before_s = (await stage.stored()).newest_wall_s
    stage.server.write(3)
    (stage.server.wal / WalSegment(1, 4).file_name(SIZE)).unlink()
    found = await stage.stored()
    assert (found.gaps, found.sought) == ((), (WalSegment(1, 4),)), "another node may have it"
    assert found.until == Lsn(4 * SIZE)
    for _ in range(2):
        found = await stage.stored()
    (gap,) = found.gaps
    assert (found.sought, found.until) == ((), Lsn(6 * SIZE))
    assert (gap.begin, gap.end) == (Lsn(4 * SIZE), Lsn(5 * SIZE))
    assert found.newest_wall_s == gap.from_wall_s
    assert before_s is not None
    assert gap.from_wall_s <= stage.world.now
    await stage.stored()
    kinds = [each.kind for each in (await stage.kept()).backups]
    assert kinds == [BackupKind.FULL, BackupKind.FULL]


async def test_what_a_new_leader_lacks_is_stored_by_the_old_one(stage: Stage, tmp_path: Path) -> None:
    """The new leader was cloned a moment ago, and has only the WAL that was written since."""
    old = tmp_path / "old"
    old.mkdir()
    stage.server.write(6)
    for number in (2, 3, 4, 6):
        name = WalSegment(1, number).file_name(SIZE)
        (stage.server.wal / name).rename(old / name)
    (stage.server.wal / WalSegment(1, 6).file_name(SIZE)).write_text("the leader's")
    (old / WalSegment(1, 6).file_name(SIZE)).write_text("older WAL, in a file that waits to be written")

    class Standby:
        wal = old

        async def read_replay_position(self) -> WalReplayPosition:
            return WalReplayPosition(Lsn(6 * SIZE), SIZE)

    archive = MemoryArchive(stage.repository, "1", old, lambda: stage.world.now)
    work = StandbyArchiveDuty(Standby(), archive).work
    fra = stage.world.steward("fra", Duty("lend", DutyPlacement.EVERYWHERE, 1.0, work))
    await looks(fra)
    assert len((await stage.stored()).sought) == 3
    stage.world.now += 2
    await looks(fra)
    await asyncio.gather(*(t for t in asyncio.all_tasks() if t.get_name() == "lend"))
    found = await stage.stored()
    assert (found.until, found.gaps, found.sought) == (Lsn(7 * SIZE), (), ())
    assert stage.repository.stored[WalSegment(1, 6).file_name(SIZE)][0] == b"the leader's"


async def test_a_storage_that_is_away_is_told_and_what_it_missed_is_stored(stage: Stage) -> None:
    stage.repository.answers = False
    stage.server.write(2)
    assert "does not answer" in str((await stage.stored()).problem)
    stage.repository.answers = True
    found = await stage.stored()
    assert (found.problem, found.until) == (None, Lsn(3 * SIZE))


async def test_a_backup_that_is_asked_for_is_made_once(stage: Stage) -> None:
    wish = codec.dump(BackupRequest("7", BackupKind.INCREMENTAL, "operator"))
    await MemoryStore(stage.world.cluster).commit((), (Put(keys.duty_request("main", BACKUP_DUTY), wish),))
    for _ in range(3):
        await stage.stored()
    kept = await stage.kept()
    assert [each.kind for each in kept.backups] == [BackupKind.FULL, BackupKind.INCREMENTAL]
    assert (kept.wish, kept.running, kept.problem) == ("7", None, None)


async def test_a_full_backup_that_is_asked_for_is_full_also_when_a_small_one_is_due(
    stage: Stage,
) -> None:
    stage.world.now += DAY + 1
    wish = codec.dump(BackupRequest("7", BackupKind.FULL, "operator"))
    await MemoryStore(stage.world.cluster).commit((), (Put(keys.duty_request("main", BACKUP_DUTY), wish),))
    await stage.stored()
    kept = await stage.kept()
    assert [each.kind for each in kept.backups] == [BackupKind.FULL, BackupKind.FULL]


async def test_a_key_that_may_delete_nothing_makes_no_backup_fail(stage: Stage) -> None:
    class Keeping(MemoryArchive):
        refuses = True

        async def expire_backups(self, labels: Sequence[str]) -> None:
            if Keeping.refuses:
                raise ArchiveUnreachable("access denied")
            await super().expire_backups(labels)

    stage.restart(Keeping)
    for _ in range(2):
        stage.world.now += 7 * DAY
        await stage.stored(4)
    kept = await stage.kept()
    assert len(kept.backups) == 3
    assert "is complete, but old ones can't be removed: access denied" in str(kept.problem)
    Keeping.refuses = False
    stage.world.now += 3600
    await stage.stored(2)
    kept = await stage.kept()
    assert (len(kept.backups), kept.problem) == (2, None)


async def test_a_backup_is_made_once_also_if_nobody_can_tell_what_it_takes(stage: Stage) -> None:
    """Otherwise `flightmode backup now` would cause one backup after another, and never end."""

    class Uncounted(MemoryArchive):
        async def total_bytes(self) -> int:
            raise ArchiveUnreachable("the list takes too long")

    stage.restart(Uncounted)
    wish = codec.dump(BackupRequest("7", BackupKind.INCREMENTAL, "operator"))
    await MemoryStore(stage.world.cluster).commit((), (Put(keys.duty_request("main", BACKUP_DUTY), wish),))
    for _ in range(4):
        await stage.stored()
    kept = await stage.kept()
    assert len(kept.backups) == 2
    assert (kept.wish, kept.running, kept.problem) == ("7", None, None)


async def test_a_backup_that_was_cut_off_is_made_again_unless_it_happens_twice(
    stage: Stage,
) -> None:
    async def ask(wish: str) -> BackupReport:
        record = codec.dump(BackupRequest(wish, BackupKind.INCREMENTAL, "operator"))
        await MemoryStore(stage.world.cluster).commit((), (Put(keys.duty_request("main", BACKUP_DUTY), record),))
        await stage.stored(4)
        return await stage.kept()

    stage.repository.cut_short = 1
    kept = await ask("7")
    assert [each.kind for each in kept.backups] == [BackupKind.FULL, BackupKind.FULL]
    assert (kept.wish, kept.problem) == ("7", None)
    stage.repository.cut_short = 2
    kept = await ask("8")
    assert len(kept.backups) == 2
    assert kept.wish == "8"
    assert "FM904" in str(kept.problem)


async def test_a_cluster_with_a_new_etcd_goes_on_with_the_backups_that_are_there(stage: Stage, tmp_path: Path) -> None:
    stage.server.write(2)
    await stage.stored()
    stage.server.history = TimelineHistory(2, (TimelineSwitch(1, Lsn(3 * SIZE)),))
    stage.server.write(2)
    world = World(now=stage.world.now)
    await world.leads("ams", 1)
    archive = MemoryArchive(stage.repository, "1", tmp_path, lambda: world.now)
    duty = Duty(ARCHIVE_DUTY, DutyPlacement.LEADER, 1.0, keeper(stage.server, archive, world).work)
    again = Stage(world, stage.server, stage.repository, world.steward("ams", duty))
    found = await again.stored()
    assert (found.until, found.gaps) == (Lsn(5 * SIZE), ())
    assert WalSegment(2, 3).file_name(SIZE) in stage.repository.stored


async def test_a_turn_asks_the_store_once_for_all_that_others_said() -> None:
    """Each read costs a round trip to etcd's leader, and a turn runs every five seconds."""
    world, asked = World(), list[str]()

    class Counting(MemoryStore):
        async def read(self, key: str) -> StoreSnapshot:
            asked.append(key)
            return await super().read(key)

    async def work(scene: DutyContext) -> None:
        asked.clear()
        for duty in (ARCHIVE_DUTY, BACKUP_DUTY, REHEARSAL_DUTY):
            await scene.reports.read_report(WalReport, duty)
            await scene.reports.read_request(BackupRequest, duty)
        await scene.reports.read_readings()

    await world.leads("ams", 1)
    duty = Duty("look", DutyPlacement.ANYWHERE, 1.0, work)
    await looks(world.steward("ams", duty, store=Counting(world.cluster)))
    assert asked == [keys.steward_prefix("main")]
