"""Implements the port of a major upgrade on the model.  Each step takes time, and may be cut off.

It is less forgiving than the real one: it refuses nothing that only the rules must prevent.  A
directory whose files are no longer its own is marked, and starting it fails the run.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from flightmode.errors import PostgresCommandFailed, SourceNotReady
from flightmode.model.postgres.upgrade_disk_state import UpgradeDiskState, UpgradeObstacle, UpgradeStage
from simulator.postgres import SimServer
from simulator.processes import DOWN, PRIMARY
from simulator.wal import Data, Wal


@dataclass
class Disk:
    """What an upgrade leaves on one machine.  It survives a power cut."""

    progress: UpgradeDiskState = field(default_factory=UpgradeDiskState)
    new: Data | None = None
    upgraded: bool = False
    """pg_upgrade has begun here."""
    built_after: int = 0
    """How often the standby had been started when its new directory was built."""
    fails: set[str] = field(default_factory=set)
    hangs: set[str] = field(default_factory=set)
    """The names of the methods that fail, and of those that don't end."""


def restore(server: SimServer, disk: Disk, lacks: int) -> frozenset[int]:
    """Replace all that an upgrade has left with an earlier state, and return the rows in that."""
    old = server.data
    assert old is not None, "the model takes its backups from the data directory"
    data = replace(old.copy_of(), signal=False, linked=False, control_state="shut down")
    data.wal.cut(len(data.wal.records) - lacks)
    data.add_placeholders((old.newest_timeline() + 1,))
    record = data.wal.write(data.branch(), "shutdown", 120)
    data.wal.flush()
    data.wrote_checkpoint(record)
    data.wal.begin = record.start
    server.kept.append(old)
    server.data = data
    disk.progress, disk.new, disk.upgraded = UpgradeDiskState(), None, False
    return data.wal.rows()


class SimDirectories:
    """Implements `postgres.major.port.MajorUpgrade`."""

    def __init__(self, server: SimServer, disk: Disk, gate: Callable[[], Any]) -> None:
        self._server, self._disk, self._gate = server, disk, gate

    async def _takes(self, method: str, most_s: float) -> None:
        server = self._server
        await server.loop.sleep(server.dice.uniform(0.5, 1.0) * most_s)
        while method in self._disk.hangs or server.stalled:
            await server.loop.sleep(0.1)
        await self._gate()
        if method in self._disk.fails:
            raise PostgresCommandFailed(f"{method} failed")

    def _reach(self, stage: UpgradeStage) -> None:
        self._disk.progress = replace(self._disk.progress, stage=stage)

    def _stopped(self) -> Data:
        assert self._server.state == DOWN, "the directory of a running server is changed"
        if self._server.data is None:
            raise PostgresCommandFailed("there is no data directory")
        return self._server.data

    async def read_progress(self) -> UpgradeDiskState:
        return self._disk.progress

    async def find_obstacles(self, major: int) -> tuple[UpgradeObstacle, ...]:
        return ()

    async def prepare(self, major: int) -> None:
        await self._takes("prepare", 1.0)
        self._disk.progress = UpgradeDiskState(UpgradeStage.PREPARED, new_major=major)

    async def record_logical_slots(self) -> None:
        await self._takes("note_slots", 0.02)

    async def upgrade(self) -> None:
        old = self._stopped()
        assert old.control_state == "shut down", "pg_upgrade runs on a crashed directory"
        self._reach(UpgradeStage.BUILDING)
        old.linked = self._disk.upgraded = True
        await self._takes("upgrade", 4.0)
        wal = Wal()
        for row in sorted(old.wal.rows()):
            wal.write(1, "row", 100, row)
        record = wal.write(1, "shutdown", 120)
        wal.flush()
        wal.begin = record.start
        system = f"8{self._server.dice.randrange(10**15):015d}"
        major = self._disk.progress.new_major
        self._disk.new = Data(system, wal, {}, checkpoint=record.start, major=major)
        self._reach(UpgradeStage.BUILT)

    async def build_standby(self, member: str) -> None:
        server, old = self._server, self._stopped()
        self._reach(UpgradeStage.BUILDING)
        self._disk.built_after = server.started
        await self._takes("build_standby", 1.0)
        source = server.peer(member)
        if not server.network.talk(server.name, member) or source.state != PRIMARY:
            raise SourceNotReady(f"{member} can't be reached, or is no primary")
        if not old.control_state.startswith("shut down") or source.data is None:
            raise PostgresCommandFailed("this standby did not stop cleanly")
        new, mine = source.data.copy_of(), old.wal.rows()
        # The rows come from this node's own files: what it lacks is missing without any error.
        records = new.wal.records
        new.wal.records = [r if r.row in mine else replace(r, row=None) for r in records]
        self._disk.new = new
        self._reach(UpgradeStage.BUILT)

    async def switch_data_dir(self) -> None:
        await self._takes("switch", 0.05)
        server, disk, old = self._server, self._disk, self._stopped()
        assert disk.progress.stage is UpgradeStage.BUILT, "an incomplete directory is put in place"
        assert disk.upgraded or disk.built_after == server.started, "the shared files have changed"
        old.linked = True
        server.data, disk.new = disk.new, None
        self._reach(UpgradeStage.SWITCHED)
        await self._takes("", 0.02)

    async def recreate_slots(self) -> None:
        await self._takes("carry_over", 0.05)

    async def roll_back(self) -> None:
        await self._takes("go_back", 0.2)
        server, disk = self._server, self._disk
        if disk.upgraded and server.data is not None:
            server.kept.append(self._stopped())
            server.data = None
        assert disk.upgraded or disk.progress.stage is not UpgradeStage.SWITCHED, "too late to go back"
        disk.progress, disk.new, disk.upgraded = UpgradeDiskState(), None, False

    async def finish(self) -> None:
        await self._takes("finish", 2.0)
        self._reach(UpgradeStage.FINISHED)

    async def remove_old_directory(self) -> None:
        await self._takes("remove_old", 0.2)
        self._disk.progress, self._disk.upgraded = UpgradeDiskState(), False
