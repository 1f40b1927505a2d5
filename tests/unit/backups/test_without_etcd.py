"""WAL leaves a running primary without etcd (B8)."""

from collections.abc import Sequence
from typing import Any

import pytest

from flightmode.errors import StoreReadOnly, StoreUnknown
from flightmode.model.backups.backup_archive import WalSegment
from flightmode.postgres.wal.position_and_retention_slot import WalWritePosition
from flightmode.store.port import Compare, StoreSnapshot
from simulator.memory.store import MemoryStore
from tests.unit.steward.duties_setup import SIZE, Stage, stage

__all__ = ["stage"]


class Failing(MemoryStore):
    """An etcd that can be away, or full."""

    fault = ""

    async def read(self, prefix: str) -> StoreSnapshot:
        if self.fault == "away":
            raise StoreUnknown("no answer")
        return await super().read(prefix)

    async def commit(self, compares: Sequence[Compare], changes: Sequence[Any]) -> Any:
        if self.fault:
            raise StoreReadOnly("database space exceeded")
        return await super().commit(compares, changes)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("fault", ["away", "full"])
async def test_wal_is_stored_while_etcd_fails(stage: Stage, fault: str, restarts: bool) -> None:
    store = Failing(stage.world.cluster)
    stage.restart(store=store)
    await stage.stored()
    store.fault = fault
    if restarts:
        stage.restart(store=store)
    for _ in range(30):
        stage.server.write(1)
        await stage.stored(apart_s=5)
        assert WalSegment(1, stage.server.number - 1).file_name(SIZE) in stage.repository.stored
    stage.server.commit()
    last = WalSegment(1, stage.server.number).file_name(SIZE)
    await stage.stored(2)
    assert last in stage.repository.stored, "a change in an unfinished segment leaves too"
    store.fault = ""
    found = await stage.stored()
    assert (found.gaps, found.newest_wall_s) == ((), stage.world.now)


async def test_a_standby_stores_nothing_without_etcd(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    async def in_recovery() -> WalWritePosition | None:
        return None

    store = Failing(stage.world.cluster)
    store.fault = "away"
    monkeypatch.setattr(stage.server, "read_wal_position", in_recovery)
    stage.restart(store=store)
    stage.server.write(2)
    await stage.stored(2)
    assert stage.repository.stored == {}
