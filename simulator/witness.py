"""The witness's store of WAL, and the sender beside each database (rust/wal)."""

from dataclasses import dataclass

from flightmode.model.backups.witness_wal import WalSendOrder, WalSendReport
from flightmode.model.cluster.cluster_state import CommitMode
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory
from simulator.history import Committed, WitnessTrimmed
from simulator.network import Stream
from simulator.postgres import SimServer
from simulator.processes import PRIMARY
from simulator.replication import Sender
from simulator.storage import SimStorage
from simulator.wal import Record
from simulator.world import World

WITNESS = "wit"
_ASK_EVERY_S = 0.1
_CONNECT_AFTER_TICKS = 3
_FLUSH_S = 0.002


@dataclass(slots=True)
class WitnessLog:
    """The flushed WAL of one term."""

    begin: int
    end: int
    system: str
    history: TimelineHistory
    records: list[Record]
    """All up to `end`.  It no longer has those before `begin`."""
    unneeded_until: int = 0
    """Where it first began, if no standby had a slot then.  Earlier rows count as archived, or restore nothing."""


class SimWitness:
    """The store.  It gives each database node a sender, and notes where each commit is."""

    def __init__(self, world: World, *, has_backups: bool) -> None:
        self.world = world
        self.storage = SimStorage(world) if has_backups else None
        self.host = world.hosts[WITNESS]
        self.logs: dict[int, WitnessLog] = {}
        self.rows: set[int] = set()
        """Every row that it has ever flushed, also before it was replaced."""
        self.troubles: list[str] = []
        """hung | down | full | slow | loses files; one may be there twice."""
        self.slow_s = 0.0
        """While it is slow, each record takes so long."""
        self.flush_delay_s = self.reload_late_s = 0.0
        self.senders = [SimWalSender(self, server) for server in world.servers.values()]
        for sender in self.senders:
            world.nodes[sender.server.name].wal_sender = sender
            sender.server.acknowledged = sender.note_commit

    def close_connections(self) -> None:
        for sender in self.senders:
            if sender.link is not None:
                sender.link.walsender.end()


class SimWalSender:
    """Implements `WalSender`.  Its order outlives an agent, but not a reboot."""

    def __init__(self, witness: SimWitness, server: SimServer) -> None:
        self.witness, self.server = witness, server
        self.link: WitnessLink | None = None
        self._order: WalSendOrder | None = None
        self._life = -1
        self._idle_ticks = 0

    async def set_order(self, order: WalSendOrder | None) -> None:
        self._order = order
        if self._life != self.server.host.life:
            self._life = self.server.host.life
            self._tick()

    async def read_report(self) -> WalSendReport | None:
        return WalSendReport()

    def _tick(self) -> None:
        self.server.host.later(_ASK_EVERY_S, self._tick)
        link, order = self.link, self._order
        if link is None or self.server.senders.get(WITNESS) is not link.walsender:
            self.link = None
            self._idle_ticks += 1
            if order is not None and self._idle_ticks >= _CONNECT_AFTER_TICKS:
                self._connect(order)
        elif order is None or order.term != link.term:
            link.walsender.end()
        else:
            link.walsender.reload_late_s = self.witness.reload_late_s
            link.walsender.out.write(link.keep, order.keep_from)

    def _connect(self, order: WalSendOrder) -> None:
        server, data, witness = self.server, self.server.data, self.witness
        self._idle_ticks = 0
        if server.state != PRIMARY or server.hung or data is None or not server.network.talk(server.name, WITNESS):
            return
        if witness.host.frozen or {"hung", "down"} & {*witness.troubles} or order.term < max(witness.logs, default=0):
            return
        log = witness.logs.get(order.term)
        begin = min(max(order.keep_from, data.wal.begin), data.wal.flushed_end)
        if log is None or not begin <= log.end <= data.wal.flushed_end:
            earlier = data.wal.records[: data.wal.index(begin)]
            log = witness.logs[order.term] = WitnessLog(begin, begin, data.system, data.history, earlier)
            if all(slot.lost for slot in data.slots.values()):
                log.unneeded_until = begin
        self.link = WitnessLink(witness, server, order.term, log)
        server.senders[WITNESS] = self.link.walsender
        self.link.walsender.pump()

    def note_commit(self, row: int, end: int) -> None:
        server, world = self.server, self.witness.world
        state, walsender, now_s = world.state, server.senders.get(WITNESS), world.loop.time()
        assert server.data is not None
        others = (each.data.wal for each in world.servers.values() if each is not server and each.data is not None)
        ends = [wal.flushed_end for wal in others if wal.timeline == server.data.wal.timeline]
        log = None if state is None else self.witness.logs.get(state.term)
        is_named = server.sync_names == (WITNESS,)
        is_written = server.data.sync_names == (WITNESS,) and server.foreign_names is None
        commit = Committed(
            now_s,
            server.name,
            row,
            is_sync=state is not None and state.mode is CommitMode.SYNC and state.leader == server.name,
            witness_counts=is_named or (walsender is not None and WITNESS in walsender.sync_names),
            witness_named=is_named and is_written and now_s > server.sessions.flag_s,
            has_waited=server.sessions.waits,
            on_witness=row in self.witness.rows,
            on_standby=max(ends, default=0) >= end,
            completes_standby=log is not None and log.begin <= max(ends, default=end) and end <= log.end,
            is_unneeded=log is not None and end <= log.unneeded_until,
        )
        world.history.add(commit)


class WitnessLink:
    """The store's end of one connection.  It confirms only what it has flushed."""

    def __init__(self, witness: SimWitness, server: SimServer, term: int, log: WitnessLog) -> None:
        self.name, self.term = WITNESS, term
        self._witness, self._log = witness, log
        self._unflushed: list[Record] = []
        self._is_flushing = False
        self._out = Stream(server.network, WITNESS, server.name)
        self.walsender = Sender(server, self, Lsn(log.end))

    def keep(self, keep_from: Lsn) -> None:
        """Trim the log, and answer."""
        log, storage, world = self._log, self._witness.storage, self._witness.world
        old, log.begin = log.begin, max(log.begin, min(keep_from, log.end))
        if storage is not None and old < log.begin:
            deleted = frozenset(x.row for x in log.records if x.row is not None and old < x.end <= log.begin)
            if unstored := deleted - storage.restorable_rows:
                world.history.add(WitnessTrimmed(world.loop.time(), unstored))
        self.receive(())
        self._reply()

    def receive(self, records: tuple[Record, ...]) -> None:
        witness = self._witness
        self._unflushed += records
        if self._unflushed and not self._is_flushing and not {"hung", "full"} & {*witness.troubles}:
            self._is_flushing, is_slow = True, "slow" in witness.troubles
            count = 1 if is_slow else len(self._unflushed)
            witness.host.later(witness.slow_s if is_slow else _FLUSH_S + witness.flush_delay_s, self._flush, count)

    def _flush(self, count: int) -> None:
        self._is_flushing = False
        if self._out.closed or self._witness.host.stalled:
            return
        flushed, self._unflushed = self._unflushed[:count], self._unflushed[count:]
        self._log.records += (record for record in flushed if record.end > self._log.end)
        self._log.end = max(self._log.end, flushed[-1].end)
        self._witness.rows.update(record.row for record in flushed if record.row is not None)
        self._reply()
        self.receive(())

    def _reply(self) -> None:
        if "hung" not in self._witness.troubles:
            self._out.write(self.walsender.told, Lsn(self._log.end))

    def end(self) -> None:
        self._out.close()
