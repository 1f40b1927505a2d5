"""The commit that the leader's steward makes for a restore on another node."""

import asyncio

import pytest

from flightmode.errors import MomentUnreachable
from flightmode.model.backups.backup_archive import WalSegment
from flightmode.operations.backups.commit_after_restore_target import request_marker_commit
from simulator.memory.store import MemoryStore
from tests.unit.steward.duties_setup import SIZE, Stage, stage

__all__ = ["stage"]


async def asks(stage: Stage, within_s: float) -> None:
    await request_marker_commit(MemoryStore(stage.world.cluster), "main", within_s)


async def test_one_commit_is_made_and_told_only_once_it_is_stored(stage: Stage) -> None:
    stage.repository.answers = False
    with pytest.raises(MomentUnreachable, match="its steward has not answered"):
        await asks(stage, 0)
    for _ in range(3):
        assert (await stage.stored()).wish is None
    stage.repository.answers = True
    for _ in range(2):
        assert (await stage.stored()).wish is not None
    assert stage.server.transactions == 1
    assert WalSegment(1, 1).file_name(SIZE) in stage.repository.stored


async def test_a_problem_of_the_storage_is_named(stage: Stage) -> None:
    stage.repository.answers = False
    stage.server.write(1)
    await stage.stored()
    with pytest.raises(MomentUnreachable, match="the backup storage does not answer"):
        await asks(stage, 0)


@pytest.mark.slow
async def test_two_restores_at_once_are_both_answered(stage: Stage) -> None:
    both = asyncio.gather(asks(stage, 30), asks(stage, 30))
    while not both.done():
        await stage.stored()
        await asyncio.wait({both}, timeout=0.1)
    await both
