"""The backups of a run whose witness gets WAL.  They lag, and their storage can be away."""

from flightmode.model.longest_history import Base, Copy, WalRange
from flightmode.model.lsn import Lsn
from simulator.processes import PRIMARY
from simulator.wal import BEGIN, FIRST_TIMELINE, Data, Record
from simulator.world import World

STORAGE = "the first storage"
_UPLOAD_EVERY_S = 4.0


class SimStorage:
    """One base backup from the cluster's first seconds, and the WAL that the leaders have uploaded."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.outages = 0
        self.backup: Data | None = None
        self.history = FIRST_TIMELINE
        self.records: list[Record] = []
        """All up to the newest that is stored, also those in `holes`."""
        self.holes: list[WalRange] = []
        world.loop.call_later(_UPLOAD_EVERY_S, self._upload)

    def _upload(self) -> None:
        world = self._world
        world.loop.call_later(_UPLOAD_EVERY_S, self._upload)
        server = None if world.state is None else world.servers.get(world.state.leader)
        if self.outages or server is None or server.data is None or server.state != PRIMARY or server.host.frozen:
            return
        data = server.data
        self.history, self.records = data.history, data.wal.copy().records
        if self.backup is None or self.backup.wal.records != self.records[: len(self.backup.wal.records)]:
            self.backup = data.copy_of()

    def as_copy(self) -> Copy:
        if self.backup is None:
            return Copy(STORAGE, self.history)
        edges = [BEGIN, *(edge for hole in self.holes for edge in (hole.begin, hole.end)), Lsn(self.records[-1].end)]
        wal = tuple(WalRange(begin, end) for begin, end in zip(edges[::2], edges[1::2], strict=True))
        return Copy(STORAGE, self.history, wal, (Base(self.backup.wal.end, self.backup.wal.end, "full"),))

    def list_stored(self) -> list[Record]:
        return [each for each in self.records if not any(hole.begin < each.end <= hole.end for hole in self.holes)]
