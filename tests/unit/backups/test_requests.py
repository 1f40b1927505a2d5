"""An idle cluster's backups make under 1,000 requests to the storage a day.  The nodes' proofs come on top.

This test counts the calls of the shipped duties.  tests/integration/backups/test_storage_requests.py holds
the cost of each call to a real S3, and tests/integration/backups/test_idle_primary.py shows that probes
alone end no segment.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final, cast

import pytest

from flightmode.backups.base_backup import HURRY_DUTY, BaseBackupDuty
from flightmode.backups.port import BackupArchive
from flightmode.backups.rehearsal import RehearsalDuty
from flightmode.backups.rules.schedule import BackupSchedule
from flightmode.backups.wal_archive import StandbyArchiveDuty
from flightmode.model.backups.backup_archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    BackupKind,
    RecoveryOutcome,
    RecoveryTarget,
    RehearsalReport,
    WalSegment,
)
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.wal.position_and_retention_slot import WalReplayPosition
from flightmode.steward.duty import Duty, DutyPlacement
from simulator.memory.repository import MemoryArchive, MemoryRepository
from tests.unit.backups import fake_restore
from tests.unit.backups.requests_setup import REQUESTS
from tests.unit.steward.duties_setup import DAY, SIZE, Server, World, keeper

pytestmark = pytest.mark.slow

ROUND_S: Final = 600


class Counting:
    """Adds up the requests of an archive's calls."""

    def __init__(self, archive: BackupArchive, counts: Counter[str]) -> None:
        self._archive, self._counts = archive, counts

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._archive, name)
        if callable(found):
            # `keeper` calls `check_read_write` in the place of `try_write`, which stores one small file.
            self._counts[name] += REQUESTS["store_lineage" if name == "check_read_write" else name]
        return found

    def __setattr__(self, name: str, value: object) -> None:
        object.__setattr__(self if name.startswith("_") else self._archive, name, value)


class Idle(Server):
    """Serves as the primary and as the standby."""

    async def read_replay_position(self) -> WalReplayPosition:
        return WalReplayPosition(self.position(), SIZE)


async def test_an_idle_cluster_makes_under_a_thousand_requests_a_day(tmp_path: Path) -> None:
    world, repository, server = World(now=11574 * DAY), MemoryRepository(), Idle(tmp_path)
    counts = Counter[str]()

    class Switching(MemoryArchive):
        async def back_up(self, kind: BackupKind, spread_s: float | None = None) -> None:
            await server.end_segment()
            server.commit(changes=False)
            await super().back_up(kind, spread_s)
            await server.end_segment()

    class Copy(fake_restore.Server):
        async def replay(
            self, target: RecoveryTarget, serve: Callable[[str], Awaitable[Path | str | None]]
        ) -> RecoveryOutcome:
            # The worst case: the last backup is a day old.
            oldest = WalSegment.parse(min(repository.stored), SIZE).number
            number = max(server.number - 27, oldest)
            while await serve(WalSegment(target.timeline, number).file_name(SIZE)) is not None:
                number += 1
            return RecoveryOutcome(Lsn(number * SIZE))

    (tmp_path / "copy").mkdir()
    real = Switching(repository, "1", tmp_path / "empty", lambda: world.now, server.position)
    archive = cast("BackupArchive", Counting(real, counts))
    # The worst day: a full backup, an expiry and a rehearsal.
    back_up = BaseBackupDuty(server, archive, BackupSchedule(DAY, DAY, 1))
    duties = (
        Duty(ARCHIVE_DUTY, DutyPlacement.LEADER, 5.0, keeper(server, archive, world).work),
        Duty(BACKUP_DUTY, DutyPlacement.LEADER, 5.0, back_up.work),
        Duty(HURRY_DUTY, DutyPlacement.EVERYWHERE, 5.0, back_up.checkpoint_if_urgent),
        Duty("lend", DutyPlacement.EVERYWHERE, 5.0, StandbyArchiveDuty(server, archive).work),
        Duty(
            REHEARSAL_DUTY,
            DutyPlacement.STANDBY,
            15.0,
            RehearsalDuty(archive, Copy(tmp_path / "copy"), DAY).work,
        ),
    )
    names, stewards = {x.name for x in duties}, [world.steward(x, *duties) for x in ("ams", "fra")]
    await world.leads("ams", 1)
    for _ in range(2):
        counts.clear()
        for second in range(0, int(DAY), ROUND_S):
            world.now += ROUND_S
            server.commit(changes=False)
            if second % 3600 == 0:
                await server.end_segment()  # archive_timeout
            for each in stewards:
                await each.run_round()
                await asyncio.gather(*(t for t in asyncio.all_tasks() if t.get_name() in names))
    rehearsed = await world.read_report(RehearsalReport, REHEARSAL_DUTY)
    assert isinstance(rehearsed, RehearsalReport)
    assert rehearsed.problem is None
    assert {"back_up", "expire_backups", "restore", "fetch_segment", "check_read_write"} <= set(counts)
    assert counts["read_contents"] < REQUESTS["read_contents"] * DAY / ROUND_S / 2, "most rounds ask nothing"
    assert counts.total() < 1000, counts
