"""A model of a PostgreSQL server and its processes, from start to end.

Sources: the PostgreSQL 15 manual and source, which are cited in place where a behaviour is not
obvious.  Sessions and synchronous commit are in sessions.py, streaming in replication.py.
"""

from collections.abc import Callable
from random import Random

from flightmode.errors import FenceRefused
from flightmode.fence.port import FenceStartRequest
from flightmode.model.postgres.old_data import CloneSource
from flightmode.model.wal.lsn import NOWHERE, Lsn
from simulator.conditions import Weather
from simulator.history import Discarded, Rows, TimelineBegan
from simulator.host import Host
from simulator.network import Network
from simulator.processes import DOWN, ORPHANED, PRIMARY, STANDBY, STARTING, STOPPING
from simulator.replication import Streaming
from simulator.sessions import Sessions
from simulator.wal import Data

_CHECKPOINT_EVERY_S = 20.0


class SimServer(Streaming):
    """One node's PostgreSQL; for the fence it is the tree of processes that it holds."""

    def __init__(self, host: Host, network: Network, dice: Random, weather: Weather) -> None:
        super().__init__(host, network, dice, weather)
        self.kept: list[Data] = []
        """Old data directories (I10)."""
        self.outdated: list[tuple[Rows, CloneSource]] = []
        """The rows of those that may expire, and the proofs of their clones."""
        self.stuck = False
        """Its next promotion does not end."""
        self.wedged = False
        """Its next promotion does not end in this life of Postgres."""
        self.cut_short = False
        """Its next promotion is cut off between its two durable steps."""
        self.outgrown = False
        """A standby with fewer connections than its primary: it replays nothing, until a start."""
        self.doomed: Callable[[], object] | None = None
        """Its postmaster dies under the next look at a primary, and this is called."""
        self.ending = False
        """It was asked to end at once (SIGQUIT)."""
        self.busy_with: str | None = None
        """clone | rewind | initdb: its directory is being written by a program."""
        self.started = 0
        """Tells postmasters apart, as pg_postmaster_start_time does."""
        self.sessions = Sessions(self, self.panic)
        self.peer: Callable[[str], SimServer]
        self.changed: Callable[[], None] = lambda: None
        """Called whenever a process has ended."""
        self.became_primary: Callable[[SimServer, bool], None] = lambda *_: None
        self.discarded: Callable[[Discarded], None] = lambda _: None
        self.timeline_began: Callable[[TimelineBegan], None] = lambda _: None
        self.archive_hold: Lsn | None = None
        """The position of the slot that keeps WAL for the backups."""
        self.starts_as_primary: Callable[[], None] = lambda: None
        self.parts: Callable[[], None] = lambda: None
        """As a primary that was asked to stop it is about to end its sessions."""
        self.last_mb = 0
        """How much its sessions write until they have ended."""
        self.copy_begins: Callable[[str], None] = lambda _: None
        """Its directory is about to be written by that program."""
        self._pid: int | None = None
        self._remnants = False
        self.held = False
        """It was killed while its disk stalls, and is not gone."""

    # ------------------------------------------------------------------ the fence's tree

    def start(self, request: FenceStartRequest) -> int:
        if self.data is None:
            raise FenceRefused("start_failed", "there is no data directory")
        assert not self.data.linked, "a directory starts whose files were linked"
        self.life += 1
        self.hung = self.held = self.outgrown = False
        self.started += 1
        self._pid = self.started
        self.state, self.ending = STARTING, False
        self.received = self.replayed = NOWHERE
        data = self.data
        if not data.signal:
            self.starts_as_primary()
        self.following = data.following if data.signal else None
        self.sync_names = data.sync_names
        self.sessions = Sessions(self, self.panic)
        took_s = self.dice.uniform(0.03, 0.2)
        if self.chance(self.weather.recovery_slow):
            took_s += self.dice.choice((1.0, 4.0, 12.0)) * self.dice.random()
        if self.chance(self.weather.start_fails):
            self.later(took_s, self._crash)
        else:
            if data.signal:
                data.control_state = "in archive recovery"
            elif data.control_state != "shut down":
                data.control_state = "in crash recovery"
                took_s += self.weather.recovery_s
            self.later(took_s, self.flush, self._come_up)
        return self._pid

    def signal(self, mode: str, late: bool = False) -> None:
        if self._pid is None or self.held:
            return
        # A hung server is being ended too, because SIGKILL follows (S4).
        self.ending |= mode == "immediate"
        if self.hung or (self.stalled and mode != "immediate"):
            # A stopped process takes its signals when it goes on; SIGKILL it cannot hold off.
            self.later(0.05, self.signal, mode, late or self.hung)
        elif mode == "immediate":
            self.later(self.dice.uniform(0.01, 0.06), self._crash)
        elif self.state == PRIMARY:
            if not late:
                # When a stopped process will take it nobody can say, and its agent may be another.
                self.parts()
            self._stop_primary()
        elif self.state == STANDBY:
            self.state = STOPPING
            self.later(self.dice.uniform(0.02, 0.1), self._stopped_standby)
        elif self.state == STARTING:
            self.later(self.dice.uniform(0.01, 0.1), self._crash)

    def kill(self) -> None:
        """SIGKILL for everything."""
        if not self.held:
            self.host.later(self.dice.uniform(0.001, 0.005), self._killed, self.started)

    def _killed(self, started: int) -> None:
        if self.started != started or self.held:
            return
        if self.stalled and self.chance(self.weather.held):
            self._hold()
        else:
            self._remnants = False
            self._crash()

    def _hold(self) -> None:
        """Nothing of it does anything any more, and the kernel keeps it until the disk answers."""
        pid = self._pid
        self._end()
        self.held = True
        if self.dice.random() < 0.5:
            self._pid = pid
        self._remnants = True
        self.host.later(0.05, self._let_go, self.started)
        self.changed()

    def _let_go(self, started: int) -> None:
        if self.started != started or not self.held:
            return
        if self.stalled:
            self.host.later(0.05, self._let_go, started)
            return
        self.held = self._remnants = False
        self._pid = None
        self.changed()

    def postmaster(self) -> int | None:
        return self._pid

    def empty(self) -> bool:
        return self._pid is None and not self._remnants

    # ------------------------------------------------------------------ ends

    def kill_postmaster(self) -> None:
        """SIGKILL for the postmaster alone: its children notice, or are stuck.

        Until they do, a primary's walsenders hear of what is flushed, and commits are acknowledged.
        """
        if self._pid is None or self.held:
            return
        if self.state == PRIMARY:
            self._pid, self.state = None, ORPHANED
        else:
            self._end()
        self._remnants = True
        if not self.chance(self.weather.orphans):
            self.host.later(self.dice.uniform(0.005, 0.1), self._orphans_end, self.started)
        self.changed()

    def looked_at(self) -> None:
        """As a postmaster dies, its walsenders are the first to notice, also before the fence:
        the session of who looks still answers, and shows a primary without standbys."""
        if self.doomed is not None and self.state == PRIMARY and not self.hung:
            self.doomed()
            self.doomed, self.hung = None, True
            for sender in list(self.senders.values()):
                sender.end()
            self.later(self.dice.uniform(0.002, 0.07), self.kill_postmaster)

    def _orphans_end(self, started: int) -> None:
        if self.started == started and self._pid is None and not self.held:
            self._remnants = False
            self._crash()

    def power_off(self) -> None:
        """Without a word to anybody."""
        self.life += 1
        self._pid, self._remnants, self.held, self.state = None, False, False, DOWN
        self.promoting, self.busy_with = False, None
        self.receiver = None
        self.senders = {}
        self.sessions.vanish()
        self.unwritten = None
        self._lose_unflushed(all_of_it=self.chance(0.5))

    def lose_data(self) -> None:
        """The disk is gone, and another one is there, empty."""
        if self.busy_with is None:
            self.kill_postmaster()
            self._end()
            self.data = None

    def panic(self) -> None:
        """A process could not write WAL: all of them end."""
        if self.state in (PRIMARY, STANDBY):
            self._crash()

    def _crash(self) -> None:
        """Every process is gone, nothing was finished."""
        self._end()
        self.changed()

    def _end(self) -> None:
        """The processes end; the kernel closes their connections.  May be repeated."""
        if self.state == DOWN:
            return
        self.life += 1
        self._pid, self.state, self.promoting = None, DOWN, False
        receiver, self.receiver = self.receiver, None
        if receiver is not None:
            receiver.end(orderly=False)
        for sender in list(self.senders.values()):
            sender.end()
        self.sessions.break_off()
        self._lose_unflushed(all_of_it=False)

    def _lose_unflushed(self, *, all_of_it: bool) -> None:
        """What was not flushed may be there or not, from the front."""
        if self.data is None:
            return
        wal = self.data.wal
        kept = 0 if all_of_it else self.dice.randint(0, len(wal.records) - wal.flushed)
        wal.cut(wal.flushed + kept)
        wal.flush()

    def _stop_primary(self) -> None:
        """Fast shutdown: sessions end, a checkpoint, the walsenders send all of it (SIGUSR2)."""
        self.state = STOPPING
        self.sessions.break_off()
        self.later(self.dice.uniform(0.02, 0.15), self._shutdown_checkpoint)

    def _shutdown_checkpoint(self) -> None:
        data = self.data
        assert data is not None
        self.write_much(self.last_mb)
        record = data.wal.write(data.wal.timeline, "shutdown", 120)
        data.wal.flush()
        data.wrote_checkpoint(record)
        data.control_state = "shut down"
        self.pump()
        self._exit_if_sent()

    def write_much(self, megabytes: int) -> None:
        """As VACUUM FULL does, or an index that is made."""
        if self.data is not None:
            wal = self.data.wal
            for _ in range(megabytes):
                wal.write(wal.timeline, "bulk", 1 << 20)
            wal.flush()
            self.pump()

    def _exit_if_sent(self) -> None:
        data = self.data
        if self.state != STOPPING or data is None or data.control_state != "shut down":
            return
        if all(sender.flushed >= data.wal.end for sender in self.senders.values()):
            self.later(self.dice.uniform(0.005, 0.03), self._crash)

    def _stopped_standby(self) -> None:
        data = self.data
        assert data is not None
        if self.receiver is not None:
            self.receiver.end()
        data.wal.flush()
        data.control_state = "shut down in recovery"
        data.recovered, data.recovered_timeline = data.wal.end, data.wal.timeline
        self._crash()

    # ------------------------------------------------------------------ begins

    def _come_up(self) -> None:
        data = self.data
        assert data is not None
        if self.full or (data.signal and data.last_in_row() in data.placeholders):
            # PANIC: could not write to file; FATAL: requested timeline is not a child
            self._crash()
            return
        data.wal.flush()
        if data.signal:
            self.state = STANDBY
            self.replayed = Lsn(min(data.wal.end, max(data.checkpoint, data.recovered)))
            self.later(self.dice.uniform(0.0, 1.0), self._replay_local)
            self.later(self.dice.uniform(5.0, 20.0), self._restartpoint)
            return
        if data.control_state != "shut down":
            data.wrote_checkpoint(data.wal.write(data.wal.timeline, "checkpoint", 120))
            data.wal.flush()
        self._open(promoted=False)

    def _open(self, *, promoted: bool) -> None:
        """It is a primary from here on."""
        assert self.data is not None
        self.data.control_state = "in production"
        self.state, self.promoting, self.following = PRIMARY, False, None
        self.sessions.open()
        if self.data.admits:
            self.became_primary(self, promoted)
        soon_s = self.dice.uniform(0.05, 2.0) if promoted else _CHECKPOINT_EVERY_S
        self.later(soon_s, self._checkpoint)

    def admit(self) -> None:
        """Clients may come in."""
        assert self.data is not None
        if not self.data.admits and self.state == PRIMARY:
            self.became_primary(self, False)
        self.data.admits = True

    def _checkpoint(self) -> None:
        self.checkpoint()
        self.later(_CHECKPOINT_EVERY_S, self._checkpoint)

    def checkpoint(self) -> None:
        data = self.data
        if self.state != PRIMARY or data is None or self.stalled:
            return
        data.wrote_checkpoint(data.wal.write(data.wal.timeline, "checkpoint", 120))
        data.wal.flush()
        self.pump()

    def _replay_local(self) -> None:
        if self.data is None:
            return
        self.replayed = self.data.wal.flushed_end
        self.seek()

    def _restartpoint(self) -> None:
        """The control file of a standby follows now and then."""
        data = self.data
        if self.state != STANDBY or data is None:
            return
        data.recovered, data.recovered_timeline = self.position, data.wal.timeline
        self.later(self.dice.uniform(5.0, 20.0), self._restartpoint)

    def promote(self) -> None:
        if self.promoting or self.state != STANDBY:
            return
        self.promoting = True
        if self.stuck or self.wedged:
            self.wedged = False
            return
        took_s = self.dice.uniform(0.03, 0.12)
        if self.outgrown:
            # FATAL: recovery aborted because of insufficient parameter settings
            self.later(took_s, self._crash)
            return
        if self.chance(self.weather.promote_slow):
            took_s = self.dice.choice((0.5, 3.0, 7.0, 20.0)) * self.dice.random()
        self.later(took_s, self._promoted)

    def unstick(self) -> None:
        """What held up its promotion is gone."""
        self.stuck = False
        if self.promoting:
            self.later(0.0, self._promoted)

    def _promoted(self) -> None:
        data = self.data
        if self.state != STANDBY or data is None:
            return
        if self.hung or self.stalled:
            self.later(0.05, self._promoted)
            return
        if self.receiver is not None:
            self.receiver.end()
        data.wal.flush()
        # StartupXLOG removes the signal, durably, before it writes the new timeline's first record.
        data.signal = False
        if self.cut_short:
            self.cut_short = False
            self.kill_postmaster()
            return
        self.later(self.dice.uniform(0.0, 0.02), self.flush, self._new_timeline)

    def _new_timeline(self) -> None:
        data = self.data
        assert data is not None
        parent = data.wal.timeline
        record = data.wal.write(data.branch(), "promotion", 80)
        self.timeline_began(TimelineBegan(self.loop.time(), self.name, record.timeline, parent))
        data.wal.flush()
        # CreateEndOfRecoveryRecord: crash recovery must be able to follow the new timeline.
        data.recovered, data.recovered_timeline = record.end, record.timeline
        self._open(promoted=True)

    # ------------------------------------------------------------------ its standbys

    def standby_flushed(self) -> None:
        self._exit_if_sent()
        self.sessions.release()

    def standby_gone(self) -> None:
        self._exit_if_sent()
