"""A staging copy lives until the requested time, even across restarts and without etcd."""

import asyncio
import os
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from flightmode.errors import RequestOpen
from flightmode.model.backups.backup_archive import REHEARSAL_DUTY, RehearsalReport
from flightmode.model.backups.staging_copy_record import StagingCopyRecord
from flightmode.parts.staging.steward.copy_lifetime_duty import StagingDuty, StagingRecordFile
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.loop import Steward, StewardClocks
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.views import STATE
from tests.wait import until

DAY = 86400.0
OPEN = StagingCopyRecord(until_wall_s=3 * DAY, made_wall_s=0.0, port=5433, open=True, user="its-own")


@dataclass
class Paper:
    """A copy without a server.  Implements `steward.staging.Copy`."""

    room: Path
    runs: bool = False

    def is_running(self) -> bool:
        return self.runs

    async def start(self) -> None:
        self.runs = True

    async def stop(self) -> None:
        self.runs = False

    async def remove(self) -> None:
        self.runs = False
        self.room.rmdir()


@dataclass
class Scene:
    copy: Paper
    book: StagingRecordFile
    cluster: MemoryCluster
    now_s: float = 1.0

    @property
    def keeper(self) -> StagingDuty:
        return StagingDuty(self.copy, self.book, "its-own", lambda: self.now_s)


@pytest.fixture
def scene(tmp_path: Path) -> Scene:
    room = tmp_path / "data.staging"
    room.mkdir()
    return Scene(Paper(room), StagingRecordFile(room, (os.getuid(), os.getgid())), MemoryCluster())


async def test_it_runs_until_its_time_is_over_also_without_etcd(scene: Scene) -> None:
    scene.book.write(OPEN)
    await scene.keeper.run_without_etcd()
    assert scene.copy.runs
    await scene.keeper.stop_copy()
    assert not scene.copy.runs, "it ends with the steward"
    await scene.keeper.run_without_etcd()
    assert scene.copy.runs
    scene.now_s = 3 * DAY
    await scene.keeper.run_without_etcd()
    assert not scene.copy.room.exists()
    assert scene.book.read() is None


async def test_one_that_is_being_made_is_left_alone_until_its_maker_is_gone(scene: Scene) -> None:
    scene.book.write(replace(OPEN, open=False))
    scene.copy.runs = True
    async with scene.book.hold_lock():
        await scene.keeper.run_without_etcd()
        assert scene.copy.runs
        with pytest.raises(RequestOpen):
            async with scene.book.hold_lock():
                pass
    await scene.keeper.run_without_etcd()
    assert not scene.copy.room.exists()


@pytest.mark.parametrize("user", [b"", b', "user": "postgres"'])
async def test_one_of_another_system_user_is_stopped_and_kept_until_it_expires(scene: Scene, user: bytes) -> None:
    """Version 0.1.0 wrote no user, and ran its copies as production's."""
    record = b'{"until_wall_s": 9.0, "made_wall_s": 0.0, "port": 5433, "open": true%b}' % user
    scene.copy.room.with_name("data.staging.json").write_bytes(record)
    scene.copy.runs = True
    for _ in range(2):
        await scene.keeper.run_without_etcd()
        assert (scene.copy.runs, scene.copy.room.exists()) == (False, True)
    scene.now_s = 9.0
    await scene.keeper.run_without_etcd()
    assert not scene.copy.room.exists()


async def test_one_whose_record_is_gone_is_stopped(scene: Scene) -> None:
    scene.copy.runs = True
    await scene.keeper.run_without_etcd()
    assert not scene.copy.runs


async def test_a_failed_rehearsal_stays_failed(scene: Scene) -> None:
    store, key = MemoryStore(scene.cluster), keys.duty_report("main", REHEARSAL_DUTY)
    before = RehearsalReport("fra", -DAY, -DAY, 1, problem="a damaged page", passed="full-1")
    await store.commit((), (Put(key, codec.dump(before)),))
    await store.commit((), (Put(keys.state("main"), codec.dump(STATE)),))
    scene.book.write(OPEN)
    worked = asyncio.Event()

    async def work(context: DutyContext) -> None:
        await scene.keeper.work(context)
        worked.set()

    duty = Duty("staging", DutyPlacement.EVERYWHERE, 1.0, work)
    await Steward("ams", "main", store, [duty], StewardClocks(lambda: 0.0, lambda: 1.0)).run_round()
    await until(worked.is_set, "the duty has run")
    assert scene.copy.runs
    assert codec.load(RehearsalReport, (await store.read(key)).entries[key].value) == before
