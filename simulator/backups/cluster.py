"""A cluster of two database nodes, with its clients and its shipped stewards.

The agents don't run here.  The steps of a plan promote and clone the servers in their place.
"""

import asyncio
from dataclasses import dataclass
from random import Random
from typing import Final

from flightmode.api.routes.backups import Backups, build_backups_answer
from flightmode.backups import base_backup, retention
from flightmode.backups.rehearsal import RehearsalDuty
from flightmode.backups.rules.schedule import BackupSchedule
from flightmode.backups.wal_archive import LEND_DUTY, StandbyArchiveDuty, WalArchiveDuty
from flightmode.decide.next_timeline import next_timeline
from flightmode.model.backups.backup_archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    BackupKind,
    BaseBackup,
    RehearsalReport,
    WalReport,
    WalSegment,
)
from flightmode.model.backups.stanza import Ancestry
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.steward.loop import Steward, StewardClocks
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator.backups import wal
from simulator.backups.facts import Awaited, Expired, Ledger, Moment, Promoted
from simulator.backups.ports import ETCD_FAULTS, STORAGE_FAULTS, Etcd, Server, Storage
from simulator.backups.recovery import Copy
from simulator.backups.wal import SIZE, Data
from simulator.backups.witness import Log
from simulator.backups.world import Process, World
from simulator.memory.store import MemoryCluster, MemoryStore

NAME: Final = "main"
_ARCHIVE_EVERY_S: Final = 25.0
_CHECKPOINT_S: Final = 40.0
_STORED_S: Final = 60.0
_NOTICED_S: Final = 30.0
"""How long an expiry may take to hear of a rehearsal."""


@dataclass(slots=True)
class Node:
    """A database node."""

    name: str
    data: Data
    is_primary: bool = False
    runs: bool = True
    is_cut_off: bool = False
    """It reaches the storage, but neither etcd nor the other node."""
    is_passed_over: bool = False
    starts: int = 0
    """How often its PostgreSQL has started or changed its role."""
    since_wall_s: float | None = None
    """When it last did that."""
    steward: Process | None = None


class Cluster:
    """One cluster, and the ledger of what its clients were told."""

    def __init__(self, world: World, ancestry: Ancestry, data: Data) -> None:
        world.clusters += 1
        self.world, self.ancestry, self.number = world, ancestry, world.clusters
        self.name = ancestry[-1].stanza
        self.stanza = world.stanzas[self.name]
        self.etcd, self.ledger = MemoryCluster(), Ledger()
        self.leader, self.other = Node("ams", data, is_primary=True), Node("fra", data.clone())
        data.follower = self.other.data
        self.term, self._reserved = 0, 0
        self.is_released = world.plan.released and self.number == 1
        """An older release runs, so the shipped stewards don't."""
        self.is_gone = False
        self.awaits_standby = False
        """Commits wait for a standby that does not answer."""
        self._offer: tuple[int, Backups] | None = None
        self._rehearsed: tuple[str | None, float] = (None, 0.0)
        self.witness_logs: list[Log] = []
        """One for each term, the oldest first."""
        self.begin_term(drops_commits=True)
        for node in (self.leader, self.other):
            self.start_steward(node)
        self._tasks = [world.spawn(each()) for each in (self._clients, self._upkeep, self._watch)]

    # -------------------------------------------------------------- servers

    def begin_term(self, *, drops_commits: bool) -> None:
        """Record that the leader has begun its timeline."""
        world, data = self.world, self.leader.data
        self.term += 1
        self.awaits_standby, timeline = False, data.history.timeline
        state = ClusterState(data.system, self.term, self.leader.name, CommitMode.SOLO, (), 0, "", 0.0)
        self.etcd.commit((), (Put(keys.state(NAME), codec.dump(state)),))
        if drops_commits:
            self.ledger.moments.append(Moment(world.wall_s(), data.commits, 0, timeline))
        self.witness_logs.append(Log(data.system, data.history))
        self.ledger.eras[timeline] = self.ledger.moments[-1].era
        world.facts.append(Promoted(world.now_s(), self.name, timeline))
        world.tell(f"{self.name}: {self.leader.name} leads on {data.history}")

    def promote_other(self, *, forced: bool = False) -> None:
        """Make the other node the primary, with the timeline that the shipped rule chooses."""
        self.world.heal("etcd")
        self.leader.data.follower = None
        self.leader, self.other = self.other, self.leader
        stored, data = self.report(WalReport, ARCHIVE_DUTY), self.leader.data
        used = [] if stored is None or stored.lineage is None else [stored.lineage.highest]
        self._reserved = next_timeline(data.history.timeline, used, drops_commits=forced, reserved=self._reserved)
        data.promote(self._reserved)
        self.boot(self.leader, primary=True)
        self.other.is_passed_over = forced
        self.begin_term(drops_commits=forced)

    def replace_data(self, data: Data) -> None:
        """Let the leader continue with restored data."""
        self.world.heal("etcd")
        self.leader.data, self.other.is_passed_over = data, True
        self._reserved = data.history.timeline
        self.boot(self.leader, primary=True)
        self.begin_term(drops_commits=True)

    def boot(self, node: Node, *, primary: bool) -> None:
        was_down = not node.runs
        node.runs, node.is_primary, node.is_cut_off = True, primary, False
        node.starts, node.since_wall_s = node.starts + 1, self.world.wall_s()
        if was_down:
            self.start_steward(node)

    def power_off(self, node: Node) -> None:
        node.runs, self.leader.data.follower = False, None
        if node.steward is not None:
            node.steward.die()

    def rejoin(self, *, by_clone: bool = False) -> None:
        """Make the other node a standby that streams."""
        node, primary = self.other, self.leader.data
        if primary.follower is not None and not by_clone:
            return
        if by_clone or node.is_passed_over:
            node.data = primary.clone()
        elif not node.data.catch_up(primary):
            node.data = primary.clone(with_wal=True)
        primary.follower, node.is_passed_over = node.data, False
        self.boot(node, primary=False)

    def destroy(self) -> None:
        self.is_gone = True
        for node in (self.leader, self.other):
            self.power_off(node)
        for task in self._tasks:
            task.cancel()

    def commit(self, node: Node | None = None, *, drops: bool = False) -> None:
        """Commit a client's transaction on the leader, or on a primary that was replaced."""
        node = node or self.leader
        if node.runs and node.is_primary:
            number, wall_s = self.world.next_commit(), self.world.wall_s()
            node.data.waits = node is not self.leader or self.awaits_standby
            if drops:
                node.data.write(wal.DROP)
            node.data.write(wal.COMMIT, number, wall_s)
            self.ledger.commit(wall_s, number, acknowledged=not node.data.waits)
            if node is self.leader:
                self.witness_logs[-1].receive(node.data)

    async def _clients(self) -> None:
        draw = Random(f"clients {self.world.plan.seed} {self.number}")
        while True:
            await self.world.loop.sleep(0.001 + draw.expovariate(0.3))
            if not self.world.has("idle"):
                self.commit(drops=draw.random() < 0.03)

    async def _upkeep(self) -> None:
        """Act as the checkpointer.  So an idle server writes a little WAL too."""
        while True:
            await self.world.loop.sleep(_CHECKPOINT_S)
            if self.leader.runs and self.leader.is_primary:
                self.leader.data.checkpoint()

    # -------------------------------------------------------------- stewards

    def start_steward(self, node: Node) -> None:
        """Start the node's steward, as systemd would."""
        if node.steward is not None or not node.runs or self.is_released:
            return
        world = self.world
        process = node.steward = Process(world)
        store, clocks = Etcd(process, self, node), StewardClocks(world.now_s, world.wall_s)
        steward = Steward(node.name, NAME, store, self._duties(process, node), clocks)

        async def run() -> None:
            await process.wait(2.0)
            while world.has(f"steward_away {node.name}"):
                await process.wait(2.0)
            await steward.run()

        def die() -> None:
            process.is_alive, node.steward = False, None
            task.cancel()
            world.tell(f"{self.name}: the steward of {node.name} dies")
            world.loop.after(2.0, self.start_steward, node)

        task: asyncio.Task[None] = world.spawn(run())
        process.die = die

    def _duties(self, process: Process, node: Node) -> tuple[Duty, ...]:
        """Build the duties as `daemon/duties/backup_duties.py` does."""
        plan, server, archive = self.world.plan, Server(process, node), Storage(process, self, node)
        keep = WalArchiveDuty(server, archive, Copy(), self.world.wall_s, _ARCHIVE_EVERY_S)
        schedule = BackupSchedule(plan.full_every_s, plan.every_s, plan.keep_full)
        back_up = base_backup.BaseBackupDuty(server, archive, schedule)
        rehearse = RehearsalDuty(archive, Copy(), plan.rehearse_every_s)
        lend, urgent = (
            StandbyArchiveDuty(server, archive),
            back_up.is_awaiting_proof,
        )
        return (
            Duty(REHEARSAL_DUTY, DutyPlacement.STANDBY, 15.0, rehearse.work),
            Duty(
                ARCHIVE_DUTY,
                DutyPlacement.LEADER,
                5.0,
                keep.work,
                alone=keep.work_without_etcd,
                urgent=urgent,
            ),
            Duty(BACKUP_DUTY, DutyPlacement.LEADER, 5.0, back_up.work, urgent=urgent),
            Duty(base_backup.HURRY_DUTY, DutyPlacement.EVERYWHERE, 5.0, back_up.checkpoint_if_urgent),
            Duty(
                retention.HOLD_DUTY,
                DutyPlacement.EVERYWHERE,
                10.0,
                retention.RetainWalDuty(server).work,
            ),
            Duty(LEND_DUTY, DutyPlacement.EVERYWHERE, 5.0, lend.work),
        )

    # -------------------------------------------------------------- observations

    def report[T](self, kind: type[T], duty: str) -> T | None:
        key = keys.duty_report(NAME, duty)
        return codec.load_from_snapshot(kind, self.etcd.snapshot(key), key)

    async def offer(self) -> Backups:
        """Return what `backup list` shows."""
        if self._offer is None or self._offer[0] != self.etcd.revision:
            found = await build_backups_answer(MemoryStore(self.etcd), NAME, self.world.wall_s())
            self._offer = (self.etcd.revision, found)
        return self._offer[1]

    def backups(self, data: Data | None = None) -> list[BaseBackup]:
        """Return the stored backups that lead to `data`, which by default is the leader's."""
        history = (data or self.leader.data).history
        stored = (each.backup for each in self.stanza.repository.copies)
        return [each for each in stored if history.contains_position(each.timeline, each.stop)]

    def note_expiry(self, node: Node, labels: tuple[str, ...]) -> None:
        """Record an expiry.  It may have begun just before the cluster left a history."""
        stored = (each.backup for each in self.stanza.repository.copies)
        recent = [x for x in self.ledger.moments if x.wall_s > self.world.wall_s() - _NOTICED_S]
        left = self.ledger.moments[-len(recent) - 1 :][0].era != self.ledger.moments[-1].era
        proven = [
            each.began_wall_s
            for each in (stored if left else self.backups())
            if each.kind is BackupKind.FULL and not each.damaged
            if all(
                f"{each.timeline:08X}{node.data.name(number)[8:]}" in self.stanza.ever
                or node.data.name(number) in self.stanza.ever
                for number in range(each.start // SIZE, (each.stop - 1) // SIZE + 1)
            )
        ]
        plan, span_s = self.world.plan, max(proven, default=0) - min(proven, default=0)
        period_s = (plan.keep_full - 1) * plan.full_every_s
        now_s, (label, since_s) = self.world.now_s(), self._note_rehearsal()
        rehearsed = label if now_s - since_s > _NOTICED_S else None
        self.world.facts.append(Expired(now_s, labels, len(proven), plan.keep_full, rehearsed, span_s, period_s))
        self.world.tell(f"{self.name}: {labels} expired")

    def _note_rehearsal(self) -> tuple[str | None, float]:
        tried = self.report(RehearsalReport, REHEARSAL_DUTY)
        if tried is not None and tried.passed not in (None, self._rehearsed[0]):
            self._rehearsed = (tried.passed, self.world.now_s())
        return self._rehearsed

    async def _watch(self) -> None:
        """Record whether a finished segment is stored a minute later (B8).

        After a long outage, PostgreSQL may drop the slot's WAL just as the storage returns.  No steward can store that.
        """
        world, waiting, before = self.world, list[tuple[float, str]](), None
        while True:
            await world.loop.sleep(2.0)
            self._note_rehearsal()
            node, number = self.leader, self.leader.data.position // SIZE - 1
            hindered = world.has(*STORAGE_FAULTS, f"steward_away {node.name}")
            if hindered or before is None or before[0] is not node.steward or before[1] != self.term:
                waiting, before = [], (node.steward, self.term)
                continue
            name = node.data.name(number)
            is_new = name in node.data.files and name not in self.stanza.ever
            is_needed = is_new and any(x.start // SIZE <= number for x in self.backups())
            if node.steward is not None and is_needed:
                waiting.append((world.now_s(), name))
            waiting = [x for x in waiting if WalSegment.parse(x[1], SIZE).number >= node.data.overrun_at // SIZE]
            while waiting and world.now_s() - waiting[0][0] >= _STORED_S:
                name, works = waiting.pop(0)[1], not world.has(*ETCD_FAULTS)
                world.facts.append(Awaited(world.now_s(), name, name in self.stanza.ever, works))
