"""Implements the Postgres port on the model, including how long each call takes.

Like the real implementation, it keeps some state that is lost with its agent: which postmaster has
answered, and since when commits are known to wait for which standbys.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from flightmode.errors import (
    ArchiveUnreachable,
    DataDirNotEmpty,
    DiskSilent,
    PostgresCommandFailed,
    ServerConnectTimeout,
    ServerRefusedConnection,
    ServerSilent,
    SourceNotReady,
    SyncNamesUnproven,
)
from flightmode.model.postgres.old_data import OldDataJudge
from flightmode.model.postgres.postgres_state import (
    NOT_OURS,
    FenceView,
    PhysicalSlot,
    PostgresRole,
    PostgresRunState,
    PostgresView,
    ReplicationRow,
    WalReceiver,
    WalRetention,
)
from flightmode.model.wal.longest_history import Copy, build_node_copy
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.postgres.port import AT_ONCE_S, PROBE_S, StartCommand
from simulator.data_copy import begin_timeline, clone, initdb, refill, rewind
from simulator.logins import check_login
from simulator.postgres import SimServer
from simulator.processes import ANYBODY, NOBODY, PRIMARY, STANDBY, counts
from simulator.wal import Data, Slot

_COMMAND = StartCommand(("/postgres",), (), 999, 999, Path("/data"), Path("/log"))
_EFFECTIVE_S = 10.0
_PROBE_TAKES_S = 0.003
_ACT_S = 5.0
"""How long the real hand waits for the answer to an act that is a job."""


class SimPostgres:
    """Implements `Postgres`, `LocalWal` and `WalRefiller` of `postgres.port`, for one life of an agent."""

    def __init__(self, server: SimServer, gate: Callable[[], Any]) -> None:
        self._server = server
        self._gate = gate
        self._answered = 0
        self._proof: tuple[tuple[str, ...], Lsn, int] | None = None
        self._wanted_names: tuple[str, ...] = ()
        self._prepared = 0

    async def _takes(self, most_s: float) -> None:
        await self._server.loop.sleep(self._server.dice.uniform(0.1, 1.0) * most_s)
        await self._gate()

    async def _ask(self, act: str, does: Callable[[], object], patience_s: float = AT_ONCE_S) -> None:
        """Have the server do it.  Raises ServerSilent: what became of it is not known."""
        server = self._server
        fate = server.answers.fate(act, patience_s)
        if fate is None:
            does()
            return
        if fate.done_s is not None:
            # It happens even if nobody waits any more, because the caller can't take it back.
            server.later(fate.done_s, does)
        heard = fate.done_s is not None and fate.heard_s is not None
        await server.loop.sleep((fate.done_s or 0.0) + (fate.heard_s or 0.0) if heard else patience_s)
        await self._gate()
        if not heard:
            raise ServerSilent(f"Postgres did not answer a query within {patience_s} s")
        self._running()

    def _running(self, *states: str) -> Data:
        """The data of a server that answers.  Raises ServerUnwilling."""
        server = self._server
        if server.state not in (states or (PRIMARY, STANDBY)) or server.data is None:
            raise ServerRefusedConnection(f"Postgres is {server.state}")
        if server.hung:
            raise ServerSilent("no new connection was answered in time")
        return server.data

    # ------------------------------------------------------------------ looking

    async def observe(self, fence: FenceView) -> PostgresView:
        await self._takes(0.003)
        return self._look(fence)

    def _look(self, fence: FenceView) -> PostgresView:
        server = self._server
        if fence.reachable and not fence.running:
            self._answered = 0
            return self._stopped(fence)
        if (
            server.hung or (fence.running and server.data and server.data.refusal)
        ) and self._answered != server.started:
            is_full = server.state in (PRIMARY, STANDBY) and server.data and server.data.refusal == "53300"
            return PostgresView(PostgresRunState.SILENT if is_full and not server.hung else PostgresRunState.STARTING)
        if server.state not in (PRIMARY, STANDBY):
            if fence.running:
                silent = server.held and self._answered == server.started
                return PostgresView(PostgresRunState.SILENT if silent else PostgresRunState.STARTING)
            if server.postmaster() is not None:
                return PostgresView(PostgresRunState.SILENT)
            if not server.empty():
                return PostgresView(PostgresRunState.DYING)
            if server.data is None:
                return PostgresView(PostgresRunState.ABSENT)
            return PostgresView(PostgresRunState.DYING, data=server.data.as_seen())
        self._answered = server.started
        server.looked_at()
        return self._seen()

    async def check_connection(self) -> None:
        await self._takes(0.003)
        self._running()

    async def probe_write(self) -> None:
        await self._server.loop.sleep(_PROBE_TAKES_S)
        await self._gate()
        server = self._server
        if server.state != PRIMARY:
            raise ServerRefusedConnection(f"Postgres is {server.state}")
        if not (server.hung or server.stalled):
            check_login(server)
            return
        asked_s = self._server.loop.time()
        await self._server.loop.sleep(PROBE_S)
        await self._gate()
        if server.state != PRIMARY:
            raise ServerRefusedConnection(f"Postgres is {server.state}")
        # A server that ran for a moment meanwhile has accepted the waiting connections.
        if server.hung_since_s is not None and server.hung_since_s <= asked_s:
            raise ServerConnectTimeout("no new connection within the time")
        if server.stalled:
            raise ServerSilent("no write within the time")

    def _stopped(self, fence: FenceView) -> PostgresView:
        if not fence.tree_empty:
            return PostgresView(PostgresRunState.DYING)
        data = self._server.data
        if data is None:
            return PostgresView(PostgresRunState.ABSENT)
        seen = data.as_seen()
        history = data.history_of(seen.timeline)
        return PostgresView(
            PostgresRunState.STOPPED,
            data=seen,
            history=history,
            position=seen.position,
            disk_free=self._disk_free(),
        )

    def _disk_free(self) -> float:
        return 0.0 if self._server.full or self._server.cramped else 0.5

    def _seen(self) -> PostgresView:
        server, data = self._server, self._server.data
        assert data is not None
        standby = server.state == STANDBY
        if standby:
            # These slots are from its time as the primary.
            data.slots.clear()
        receiver = server.receiver
        # The control file learns of a new one only at the next restartpoint.
        received = data.wal.timeline if receiver is None else receiver.timeline
        timeline = max(data.control_timeline(), received) if standby else data.wal.timeline
        proof = self._proof
        proven = proof is not None and (proof[0], proof[2]) == (server.sync_names, server.started)
        if not proven:
            self._proof = None
        streams = receiver is not None and receiver.streaming
        foreign = not {ANYBODY, NOBODY}.isdisjoint(server.sync_names)
        return PostgresView(
            run=PostgresRunState.STANDBY if standby else PostgresRunState.PRIMARY,
            data=data.as_seen(),
            history=data.history_of(timeline),
            position=server.position,
            replayed=server.replayed if standby else server.position,
            following=server.following,
            receiver=None if receiver is None else self._receiver(),
            starved=standby and not streams and server.replayed >= data.wal.flushed_end,
            sync_names=NOT_OURS if foreign else server.sync_names,
            sync_since=proof[1] if proof is not None and proven else None,
            is_witness_wait_proven=server.sessions.waits,
            replicas=tuple(self._replicas()),
            slots=tuple(
                PhysicalSlot(name, name in server.senders, "lost" if slot.lost else "reserved")
                for name, slot in data.slots.items()
            ),
            retention=WalRetention(
                tuple((name, Lsn(slot.held)) for name, slot in data.slots.items() if not slot.lost), server.archive_hold
            ),
            oldest_wal=Lsn(data.wal.begin),
            admits_clients=data.admits,
            disk_free=self._disk_free(),
            outgrown=standby and server.outgrown,
            prepared=self._prepared == server.started and not standby,
            newest_timeline=data.newest_timeline() if standby and not streams else 0,
        )

    def _receiver(self) -> WalReceiver:
        receiver = self._server.receiver
        assert receiver is not None
        return WalReceiver(
            receiver.streaming,
            receiver.source if receiver.streaming else "",
            receiver.flushed,
            receiver.timeline,
            receiver.heard_ago_s if receiver.streaming else None,
        )

    def _replicas(self) -> list[ReplicationRow]:
        return [
            ReplicationRow(
                name=sender.name,
                streaming=sender.caught_up,
                sync_state="quorum" if counts(sender.name, sender.sync_names) else "async",
                sent=sender.flushed,
                flushed=sender.flushed,
                replayed=sender.flushed,
                reply_marker=str(sender.replies),
                pid=sender.pid,
            )
            for sender in self._server.senders.values()
        ]

    # ------------------------------------------------------------------ settings

    async def write_start_config(self, role: PostgresRole, *, following: str | None, admit: bool) -> StartCommand:
        await self._takes(0.005)
        data = self._server.data
        if data is None:
            raise PostgresCommandFailed("there is no data directory")
        self._proof = None
        self._take_the_last_word()
        data.remove_trailing_placeholders()
        data.admits = admit
        data.following = following if role is PostgresRole.STANDBY else None
        if role is PostgresRole.STANDBY:
            data.sync_names = ()
        data.signal = role is PostgresRole.STANDBY
        return _COMMAND

    def _take_the_last_word(self) -> bool:
        """What others have set in postgresql.auto.conf is taken out of it; whether they had."""
        server = self._server
        found = server.foreign_names is not None or server.foreign_source is not None
        server.foreign_names = server.foreign_source = None
        return found

    async def detach(self) -> None:
        await self._point_to("detach", None)
        while self._server.following is not None:
            await self._takes(0.01)
            self._running()

    async def follow(self, member: str) -> None:
        await self._point_to("follow", member)

    async def _write(self, change: Callable[[Data], None]) -> None:
        """For the loop, which has to renew meanwhile.  Raises DiskSilent: it may yet be written."""
        server = self._server
        if server.unwritten is not None:
            raise DiskSilent("something else was not written yet")
        if server.stalled:
            server.unwritten = change
            await server.loop.sleep(AT_ONCE_S)
            await self._gate()
            if server.unwritten is change:
                raise DiskSilent(f"not written within {AT_ONCE_S} s")
            self._running()
        else:
            change(self._running())

    async def _point_to(self, act: str, member: str | None) -> None:
        await self._takes(0.004)

        def points(data: Data) -> None:
            data.following, data.sync_names = member, ()

        self._running()
        await self._write(points)
        if self._take_the_last_word():
            self._server.sessions.reload()
        await self._ask(act, self._server.reload_following)

    async def wait_for_witness(self, witness: str) -> None:
        await self._takes(0.004)
        self._running()
        self._proof, self._wanted_names = None, (witness,)

        def name_witness(data: Data) -> None:
            data.sync_names = (witness,)

        await self._write(name_witness)
        self._take_the_last_word()
        await self._ask("names", self._server.sessions.reload)

    async def stop_waiting_for_witness(self, witness: str) -> None:
        await self._takes(0.004)

        def drop_witness(data: Data) -> None:
            data.sync_names = tuple(name for name in data.sync_names if name != witness)

        await self._write(drop_witness)
        self._take_the_last_word()
        self._server.sessions.reload()

    async def set_sync_names(self, names: tuple[str, ...]) -> Lsn:
        await self._takes(0.004)
        server = self._server
        self._running()
        started = server.started
        self._proof, self._wanted_names = None, names

        def counts_them(data: Data) -> None:
            data.sync_names = tuple(sorted(names))

        if names:
            while server.stalled:
                # The agent itself writes the file: the end of Postgres does not end that.
                await self._takes(0.05)
            counts_them(self._running())
        else:
            await self._write(counts_them)
        self._take_the_last_word()
        await self._ask("names", server.sessions.reload, _ACT_S if names else AT_ONCE_S)
        if not names:
            return NOWHERE
        await self._until(lambda: server.sync_names == names, started)
        await self._until(lambda: not self._others_count(names), started)
        # A CHECKPOINT is served after the checkpointer has taken up the setting.
        await self._until(lambda: server.loop.time() > server.sessions.flag_s, started)
        await self._takes(0.05)
        await self._until_disk(started)
        self._running(PRIMARY)
        server.checkpoint()
        await self._takes(0.002)
        since = self._running(PRIMARY).wal.flushed_end
        if server.started == started and self._wanted_names == names:
            self._proof = (names, since, started)
        return since

    def _others_count(self, names: tuple[str, ...]) -> bool:
        """Whether a walsender still counts another standby.

        Each uses the names that it has read.
        """
        senders = self._server.senders.values()
        return any(s.name not in names and counts(s.name, s.sync_names) for s in senders)

    async def _until(self, holds: Callable[[], bool], started: int) -> None:
        until_s = self._server.loop.time() + _EFFECTIVE_S
        while not holds():
            await self._takes(0.01)
            self._running()
            if self._server.started != started or self._server.loop.time() > until_s:
                raise SyncNamesUnproven("the setting did not take effect")

    async def admit_clients(self) -> None:
        await self._takes(0.004)
        self._running()
        await self._write(lambda data: None)
        await self._ask("admit", self._server.admit)

    async def apply_settings(self) -> None:
        await self._takes(0.004)
        self._running()

    # ------------------------------------------------------------------ acts

    async def promote(self, skipped: tuple[int, ...] = ()) -> None:
        await self._takes(0.002)
        self._running(STANDBY)
        if skipped:
            await self._write(lambda data: data.add_placeholders(skipped))
        await self._ask("promote", self._server.promote)

    async def checkpoint(self) -> None:
        started = self._server.started
        await self._takes(0.3)
        await self._until_disk(started)
        self._running()
        await self._ask("checkpoint", self._server.checkpoint, _ACT_S)

    async def _until_disk(self, started: int) -> None:
        """A statement that writes waits for the disk, without end; it ends with its server."""
        while self._server.stalled:
            if self._server.started != started or self._server.postmaster() is None:
                raise ServerRefusedConnection("the server ended the connection")
            await self._takes(0.05)

    async def prepare_primary(self, slots: tuple[str, ...]) -> None:
        await self._takes(0.02)
        await self._until_disk(self._server.started)
        server, data = self._server, self._running(PRIMARY)
        for name in [name for name in data.slots if name not in slots]:
            if name not in server.senders:
                del data.slots[name]
        for name in slots:
            data.slots.setdefault(name, Slot(data.checkpoint))
        data.add_placeholders(range(2, data.wal.timeline))
        data.remove_trailing_placeholders()
        data.wal.write(data.wal.timeline, "ours", 60)
        data.wal.flush()
        server.pump()
        if data.control_timeline() != data.wal.timeline:
            server.checkpoint()
        self._prepared = server.started

    async def wait_for_transactions(self, within_s: float, held: Callable[[], bool] = lambda: False) -> None:
        await self._takes(within_s)
        self._running(PRIMARY)

    async def end_walsenders(self, keep: tuple[int, ...]) -> bool:
        await self._takes(0.01)
        return self._server.end_walsenders(keep)

    async def has_shutdown_checkpoint(self) -> bool:
        await self._takes(0.005)
        data = self._server.data
        return data is not None and data.control_state == "shut down"

    async def initdb(self) -> None:
        if self._server.data is not None:
            raise DataDirNotEmpty("the directory is not empty; nothing was changed")
        await initdb(self._server, self._takes)

    async def clone(self, member: str, judge: OldDataJudge | None = None) -> None:
        await clone(self._server, member, self._takes, judge)

    async def read_local_copy(self) -> tuple[Copy, Lsn]:
        await self._gate()
        if (data := self._server.data) is None:
            raise PostgresCommandFailed("there is no data directory")
        return build_node_copy(self._server.name, data.history, data.wal.end), data.wal.end

    async def begin_timeline(self, skipped: tuple[int, ...]) -> bool:
        await begin_timeline(self._server, skipped, self._takes)
        return True

    async def fetch_missing_wal(self, member: str) -> None:
        if self._server.data is None:
            raise SourceNotReady("there is no data directory")
        if self._server.chance(self._server.weather.backups_away):
            raise ArchiveUnreachable("the backup storage does not answer")
        await refill(self._server, member, self._takes)

    async def rewind(self, member: str, history: TimelineHistory | None = None) -> None:
        if self._server.data is None:
            raise SourceNotReady("there is no data directory")
        await rewind(self._server, member, self._takes)

    async def close(self) -> None:
        """Nothing is held."""
