"""Tests the backup duties after a clock that was two hours ahead is corrected."""

from dataclasses import dataclass, field
from pathlib import Path

import pytest

from flightmode.backups.base_backup import BaseBackupDuty
from flightmode.backups.rules.schedule import BackupSchedule
from flightmode.backups.wal_archive import WalArchiveDuty
from flightmode.health.machine_load_history import MachineReadings
from flightmode.model.backups.backup_archive import ARCHIVE_DUTY, BACKUP_DUTY, BackupReport, WalReport
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.steward.duty import DutyContext
from simulator.memory.repository import MemoryArchive, MemoryRepository
from tests.unit.steward.duties_setup import DAY, Reader, Server
from tests.unit.views import STATE


@dataclass
class Desk:
    """One duty's access to the reports of all duties."""

    duty: str
    said: dict[str, object]

    async def read_report[T](self, kind: type[T], duty: str) -> T | None:
        found = self.said.get(duty)
        return found if isinstance(found, kind) else None

    async def read_request[T](self, kind: type[T], duty: str) -> T | None:
        return None

    async def read_readings(self) -> tuple[MachineReadings, ...]:
        return ()

    async def publish(self, value: object) -> None:
        self.said[self.duty] = value


@dataclass
class Leader:
    """The leader's backup duties, with a wall clock that the test can set."""

    wal: Path
    wall_s: float = 1e9 + 7200
    said: dict[str, object] = field(default_factory=dict)
    repository: MemoryRepository = field(default_factory=MemoryRepository)

    def __post_init__(self) -> None:
        self.server = Server(self.wal)
        place = self.server.position
        archive = MemoryArchive(self.repository, "1", self.wal, lambda: self.wall_s, place)
        self._keep = WalArchiveDuty(self.server, archive, Reader(self.wal / "spool"))
        self._back_up = BaseBackupDuty(self.server, archive, BackupSchedule(7 * DAY, DAY, 2))

    async def turns(self, count: int) -> tuple[WalReport, BackupReport]:
        """Run both duties `count` times, a minute apart, and return their reports."""
        for _ in range(count):
            self.wall_s += 61
            for duty, work in ((ARCHIVE_DUTY, self._keep.work), (BACKUP_DUTY, self._back_up.work)):
                await work(DutyContext("ams", self.wall_s, STATE, (), Desk(duty, self.said)))
        stored, kept = self.said[ARCHIVE_DUTY], self.said[BACKUP_DUTY]
        assert isinstance(stored, WalReport)
        assert isinstance(kept, BackupReport)
        return stored, kept


@pytest.fixture
def leader(tmp_path: Path) -> Leader:
    return Leader(tmp_path)


async def test_a_backup_that_failed_before_is_made_again_soon(leader: Leader) -> None:
    leader.repository.cut_short = 1
    assert (await leader.turns(1))[1].problem is not None
    leader.wall_s -= 7200
    _, kept = await leader.turns(3)
    assert (len(kept.backups), kept.problem) == (1, None)


async def test_wal_that_nobody_has_is_given_up_soon(leader: Leader) -> None:
    """Until then, the missing WAL holds back all later WAL."""
    await leader.turns(2)
    leader.server.write(2)
    for segment in leader.wal.iterdir():
        segment.unlink()
    assert (await leader.turns(1))[0].sought
    leader.wall_s -= 7200
    stored, _ = await leader.turns(3)
    assert (stored.sought, len(stored.gaps)) == ((), 1)


async def test_no_moment_counts_as_stored_that_is_yet_to_come(leader: Leader) -> None:
    """A restore would take the stored WAL for complete, and the age would never be an alert."""
    leader.wall_s -= 7200
    await leader.turns(3)
    leader.wall_s += 7200
    for timeline in (1, 2):
        switches = (
            *leader.server.history.ancestors,
            TimelineSwitch(timeline, leader.server.position()),
        )
        leader.server.history = TimelineHistory(timeline + 1, switches)
        leader.server.write(1)
        await leader.turns(2)
    leader.wall_s -= 7200
    stored, _ = await leader.turns(1)
    assert stored.newest_wall_s == leader.wall_s
    assert (leader.repository.lineages[3].live_branch.newest_wall_s or 0.0) <= leader.wall_s


async def test_a_forced_failover_with_a_clock_ahead_can_be_restored(leader: Leader) -> None:
    leader.wall_s -= 7200
    await leader.turns(3)
    leader.wall_s += 7200
    leader.server.history = TimelineHistory(3, (TimelineSwitch(1, leader.server.position()),))
    leader.server.write(1)
    await leader.turns(2)
    leader.wall_s -= 7200
    assert (await leader.turns(2))[0].newest_wall_s == leader.wall_s


async def test_a_backup_of_next_year_does_not_end_all_backups(leader: Leader) -> None:
    leader.wall_s += 365 * DAY
    await leader.turns(3)
    leader.wall_s -= 365 * DAY
    await leader.turns(4)
    assert len(leader.repository.spreads_s) == 2
