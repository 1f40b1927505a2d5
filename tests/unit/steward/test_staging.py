"""A staging copy lives until the requested time, even across restarts and without etcd."""

import os
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from flightmode.errors import RequestOpen
from flightmode.model.archive import REHEARSAL_DUTY, RehearsalReport
from flightmode.model.staging import Staged
from flightmode.steward.duty import Duty, Where
from flightmode.steward.loop import Clocks, Steward
from flightmode.steward.staging import Book, KeepStaging
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.views import STATE
from tests.wait import until

DAY = 86400.0
OPEN = Staged(until_wall_s=3 * DAY, made_wall_s=0.0, port=5433, took_s=9.0, open=True)


@dataclass
class Paper:
    """A copy without a server.  Implements `steward.staging.Copy`."""

    room: Path
    runs: bool = False

    def lives(self) -> bool:
        return self.runs

    async def start(self) -> None:
        self.runs = True

    async def stop(self) -> None:
        self.runs = False

    async def remove(self) -> None:
        self.runs = False
        self.room.rmdir()


@dataclass
class PaperPool:
    """A fake proxy for the copy.  Implements `steward.staging.Pool`."""

    runs: bool = False

    def lives(self) -> bool:
        return self.runs

    async def start(self) -> None:
        self.runs = True

    async def stop(self) -> None:
        self.runs = False


@dataclass
class Scene:
    copy: Paper
    pool: PaperPool
    book: Book
    cluster: MemoryCluster
    now_s: float = 1.0

    @property
    def keeper(self) -> KeepStaging:
        store = MemoryStore(self.cluster)
        return KeepStaging(self.copy, self.pool, self.book, store, "main", lambda: self.now_s)


@pytest.fixture
def scene(tmp_path: Path) -> Scene:
    room = tmp_path / "data.staging"
    room.mkdir()
    return Scene(Paper(room), PaperPool(), Book(room, (os.getuid(), os.getgid())), MemoryCluster())


async def test_it_runs_until_its_time_is_over_also_without_etcd(scene: Scene) -> None:
    scene.book.write(OPEN)
    await scene.keeper.alone()
    assert (scene.copy.runs, scene.pool.runs) == (True, True)
    await scene.keeper.rest()
    assert (scene.copy.runs, scene.pool.runs) == (False, False), "both end with the steward"
    await scene.keeper.alone()
    assert scene.copy.runs
    scene.pool.runs = False
    await scene.keeper.alone()
    assert scene.pool.runs, "a proxy that has died is started again"
    scene.now_s = 3 * DAY
    await scene.keeper.alone()
    assert not scene.copy.room.exists()
    assert not scene.pool.runs
    assert scene.book.read() is None


async def test_one_that_is_being_made_is_left_alone_until_its_maker_is_gone(scene: Scene) -> None:
    scene.book.write(replace(OPEN, open=False))
    scene.copy.runs = True
    async with scene.book.locked():
        await scene.keeper.alone()
        await scene.keeper.rest()
        assert scene.copy.runs
        with pytest.raises(RequestOpen):
            async with scene.book.locked():
                pass
    await scene.keeper.alone()
    assert not scene.copy.room.exists()


async def test_it_counts_as_a_rehearsal_once_and_a_wish_for_one_stays(scene: Scene) -> None:
    store, key = MemoryStore(scene.cluster), keys.report("main", REHEARSAL_DUTY)
    before = RehearsalReport("fra", -DAY, -DAY, 1, wish="asked")
    await store.commit((), (Put(key, codec.dump(before)),))
    await store.commit((), (Put(keys.state("main"), codec.dump(STATE)),))
    scene.book.write(OPEN)
    duty = Duty("staging", Where.EVERYWHERE, 1.0, scene.keeper.work)
    steward = Steward("ams", "main", store, [duty], Clocks(lambda: 0.0, lambda: 1.0))
    await steward.look()
    await until(lambda: scene.book.read() != OPEN, "the steward has noted it")
    found = codec.load(RehearsalReport, (await store.read(key)).entries[key].value)
    assert (found.node, found.wall_s, found.took_s, found.wish) == ("ams", 0.0, 9.0, "asked")
    assert scene.book.read() == replace(OPEN, counted=True)
