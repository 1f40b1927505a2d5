"""How a process reaches PostgreSQL, etcd and the storage: with delays, errors and lost answers."""

import hashlib
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from flightmode.errors import (
    ArchiveRefused,
    ArchiveUnreachable,
    BackupCutShort,
    PostgresError,
    StoreReadOnly,
    StoreUnknown,
)
from flightmode.model.backups.backup_archive import (
    BackupKind,
    BaseBackup,
    Lineage,
    RepositoryContents,
    StorageTrial,
    StoredFile,
)
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.wal.position_and_retention_slot import WalReplayPosition, WalWritePosition
from flightmode.store.port import Compare, Op, StoreSnapshot, Txn
from simulator.backups import wal
from simulator.backups.facts import FirstWrite
from simulator.backups.files import directory
from simulator.backups.recovery import Image
from simulator.backups.wal import SIZE, Data
from simulator.backups.world import Process
from simulator.memory.repository import MemoryArchive
from simulator.memory.store import MemoryStore

if TYPE_CHECKING:
    from simulator.backups.cluster import Cluster, Node


STORAGE_FAULTS: Final = ("storage_away", "storage_refuses", "storage_loses_answers")
ETCD_FAULTS: Final = ("etcd_away", "etcd_read_only", "etcd_loses_answers")
_OFTEN: Final = 0.3
_TIMEOUT_S: Final = 20.0


class Server:
    """A node's PostgreSQL.  It stands in for `LocalWal`."""

    def __init__(self, process: Process, node: Node, delay_s: float = 0.02) -> None:
        self._process, self._node, self._delay_s = process, node, delay_s

    @property
    def wal(self) -> Path:
        return directory(self._node.data.files)

    def read_system_identifier(self) -> str | None:
        """The simulated storage holds only this cluster's backups, so there is nothing to compare."""
        return None

    async def _data(self, *, writes: bool = False) -> Data:
        await self._process.wait(self._delay_s)
        if not self._node.runs or (writes and not self._node.is_primary):
            raise PostgresError("the server is down, or in recovery")
        return self._node.data

    async def checksum(self, name: str) -> str | None:
        content = self._node.data.files.get(name)
        return None if content is None else hashlib.sha1(content).hexdigest()

    async def read_wal_position(self) -> WalWritePosition | None:
        data = await self._data()
        if not self._node.is_primary:
            return None
        settled = None if data.waits else str(data.xid)
        position, since_s = Lsn(data.position), self._node.since_wall_s
        return WalWritePosition(data.system, position, data.history, SIZE, settled, 10.0, since_s)

    async def read_replay_position(self) -> WalReplayPosition | None:
        data = await self._data()
        return None if self._node.is_primary else WalReplayPosition(Lsn(data.position), SIZE)

    async def retain_wal(self, since: Lsn) -> None:
        data = await self._data()
        data.slot = max(data.redo if data.slot is None else data.slot, min(since, data.position))

    async def release_wal(self) -> None:
        (await self._data()).slot = None

    async def finish_segment(self) -> str:
        data = await self._data(writes=True)
        data.write(wal.COMMIT, 0, self._process.world.wall_s())
        data.switch()
        return data.name(data.position // SIZE - 1)

    async def end_segment(self) -> None:
        (await self._data(writes=True)).switch()

    async def checkpoint(self) -> None:
        (await self._data(writes=True)).checkpoint()

    async def is_backup_waiting(self) -> bool:
        return False


class Etcd(MemoryStore):
    """A client of a cluster's etcd."""

    def __init__(self, process: Process, cluster: Cluster, node: Node | None) -> None:
        super().__init__(cluster.etcd)
        self._process, self._world, self._node = process, process.world, node

    async def _travel(self) -> None:
        await self._process.wait(0.0 if self._node is None else 0.02)
        if self._world.has("etcd_away") or (self._node is not None and self._node.is_cut_off):
            raise StoreUnknown("etcd does not answer")

    async def read(self, prefix: str) -> StoreSnapshot:
        await self._travel()
        return await super().read(prefix)

    async def commit(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        await self._travel()
        if self._world.has("etcd_read_only"):
            raise StoreReadOnly("etcd is full")
        done = await super().commit(compares, ops)
        if self._world.has("etcd_loses_answers") and self._world.random.random() < _OFTEN:
            raise StoreUnknown("the answer of etcd is lost")
        return done


class Storage:
    """A client of a cluster's stanza.  It adds the faults to `MemoryArchive`."""

    def __init__(self, process: Process, cluster: Cluster, node: Node, *, is_spared: bool = False) -> None:
        """`is_spared`: no fault of the connection hits this client, and it never waits."""
        self._process, self._cluster, self._node = process, cluster, node
        self._world, self._is_spared, self._stanza = process.world, is_spared, cluster.stanza
        repository, wall_s = self._stanza.repository, self._world.wall_s
        self._real = MemoryArchive(repository, node.data.system, directory({}), wall_s)
        self.prepared = False
        self.met_fault = False
        """A request has failed by a fault of the storage, or by a damaged backup file."""

    async def _ask[T](self, call: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        if self._is_spared:
            return await call(*arguments)
        world = self._world
        await self._process.wait(0.3)
        if world.has("storage_away"):
            await self._process.wait(_TIMEOUT_S)
            self.met_fault = True
            raise ArchiveUnreachable("the backup storage did not answer")
        if world.has("storage_refuses") and world.random.random() < _OFTEN:
            self.met_fault = True
            raise ArchiveRefused("the backup storage says SlowDown")
        result = await call(*arguments)
        await self._process.wait(0.1)
        if world.has("storage_loses_answers") and world.random.random() < _OFTEN:
            self.met_fault = True
            raise ArchiveUnreachable("the answer of the backup storage is lost")
        return result

    async def check_read_write(self) -> StorageTrial:
        return await self._ask(self._real.check_read_write)

    async def prepare(self) -> None:
        cluster, self.prepared = self._cluster, False
        if cluster.number not in self._stanza.writers:
            self._stanza.writers.add(cluster.number)
            self._world.facts.append(FirstWrite(self._world.now_s(), cluster.name, cluster.number))
        await self._ask(self._real.prepare)
        self.prepared = True

    async def read_contents(self) -> RepositoryContents:
        return await self._ask(self._real.read_contents)

    async def list_segments(self, folder: str = "") -> dict[str, StoredFile]:
        return await self._ask(self._real.list_segments, folder)

    async def read_timeline_history(self, timeline: int) -> str:
        return await self._ask(self._real.read_timeline_history, timeline)

    async def read_lineage(self) -> Lineage | None:
        return await self._ask(self._real.read_lineage)

    async def store_lineage(self, lineage: Lineage) -> None:
        await self._ask(self._real.store_lineage, lineage)

    async def push_segment(self, path: Path) -> None:
        await self._ask(self._push, path)

    async def _push(self, path: Path) -> None:
        await self._real.push_segment(path)
        self._stanza.ever.add(path.name)

    async def fetch_segment(self, name: str, into: Path, checksum: str | None = None) -> None:
        await self._ask(self._real.fetch_segment, name, into, checksum)

    async def total_bytes(self) -> int:
        return await self._ask(self._real.total_bytes)

    async def restore(self, into: Path, backup: str, *, over: bool = False) -> None:
        await self._ask(self._restore, into, backup)

    async def _restore(self, into: Path, backup: str) -> None:
        repository = self._stanza.repository
        for each in repository.copies:
            if each.backup.label == backup and not repository.can_restore(each.backup):
                self.met_fault = True
        await self._real.restore(into, backup)

    async def expire_backups(self, labels: Sequence[str]) -> None:
        await self._ask(self._expire, labels)

    async def _expire(self, labels: Sequence[str]) -> None:
        await self._real.expire_backups(labels)
        self._cluster.note_expiry(self._node, tuple(labels))

    async def back_up(self, kind: BackupKind, spread_s: float | None = None) -> None:
        node, world = self._node, self._world
        began_s, life = world.wall_s() // 1, (node.starts, True, True)
        await self._ask(self._real.read_contents)
        if (node.starts, node.runs, node.is_primary) != life:
            raise BackupCutShort("the server is down, or in recovery")
        data = node.data
        data.switch()
        image = Image(data.system, data.commits, data.history.timeline, data.position, 0, False)
        data.checkpoint()
        await self._process.wait(8.0)
        if (node.starts, node.runs, node.is_primary) != life:
            raise BackupCutShort("the server closed the connection")
        data.write(wal.OTHER)
        image.least, image.damaged = data.position, data.damaged
        data.switch()
        places = (Lsn(image.redo), Lsn(image.least), 1, 1, image.timeline, image.damaged)
        await self._ask(self._add, BaseBackup("", kind, began_s, world.wall_s() // 1, *places), image)

    async def _add(self, backup: BaseBackup, image: Image) -> None:
        self._world.tell(f"stored {self._stanza.repository.add(backup, image.files())}")
