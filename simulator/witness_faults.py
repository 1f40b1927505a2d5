"""What goes wrong with the witness's WAL, and what must hold meanwhile."""

from functools import partial
from random import Random

from flightmode.model.cluster.policy import Policy
from simulator.complete_standby import SimCompleter, note_reachable_copies
from simulator.fault import Fault
from simulator.forgetful_disks import ForgetfulDisks
from simulator.history import Struck, TwoDisksPromised
from simulator.single_fault import LASTS_S
from simulator.witness import SimWitness
from simulator.world import World

_TROUBLES = ("hang witness", "crash witness", "fill witness", "slow witness")
# A witness that has just flapped is not waited for until then.
_STEADY_S = 12.0


def draw_faults(dice: Random, begin_s: float, end_s: float) -> tuple[Fault, ...]:
    """Troubles of the witness, most of them while the standby is away."""
    faults: list[Fault] = []
    for _ in range(dice.randint(1, 3)):
        at_s = dice.uniform(begin_s, end_s - 6.0)
        if dice.random() < 0.8:
            faults.append(Fault(at_s, "cut", "standby", dice.uniform(3.0, 12.0), other="leader"))
        kind = dice.choice((*_TROUBLES, "replace witness", "stop waiting", "delay walsender"))
        faults.append(Fault(at_s + dice.uniform(0.0, 6.0), kind, "", dice.uniform(0.2, 10.0), amount=dice.random()))
    return tuple(faults)


def draw_overflow(dice: Random, begin_s: float, end_s: float) -> tuple[Fault, ...]:
    """In every second run, the storage fails until the slots overflow."""
    fault = Fault(dice.uniform(begin_s, end_s - 6.0), "overflow slots", lasts_s=dice.uniform(1.0, 6.0))
    return (fault,) if dice.random() < 0.5 else ()


def draw_forced_failover(dice: Random, begin_s: float) -> tuple[Fault, ...]:
    """One node is away, the other is lost, and a person forces the first.  Any copy may fail meanwhile."""
    away, lost = dice.sample(("ams", "fra"), 2)
    lost_s = begin_s + dice.uniform(6.0, 12.0)
    troubles = (("cut storage", ""), ("crash witness", ""), ("power", away))
    return (
        Fault(begin_s, "cut", away, 2.0),
        Fault(begin_s + 1.5, "power", away, lost_s - begin_s - 1.0),
        Fault(lost_s, "power", lost, 30.0),
        Fault(lost_s + 2.0, "ask", away, other="failover"),
        *(
            Fault(dice.uniform(begin_s, lost_s + 10.0), kind, node, dice.uniform(1.0, 15.0))
            for kind, node in troubles
            if dice.random() < 0.3
        ),
    )


def draw_last_story(dice: Random, policy: Policy) -> tuple[tuple[Fault, ...], float]:
    """A healthy cluster loses its standby, and then its witness.  Also: how long writes may stop."""
    left_s, kind = LASTS_S - _STEADY_S, dice.choice((*_TROUBLES, "power"))
    faults = (
        Fault(_STEADY_S, "expect two disks", lasts_s=5.9),
        Fault(_STEADY_S, dice.choice(("power", "cut")), "standby", left_s),
        Fault(_STEADY_S + 6.0, kind, "wit", left_s - 6.0, amount=0.5),
    )
    # Without etcd, each look at the witness waits a second for etcd too.
    return faults, policy.standby_silent_s + 3.0


class WitnessFaults(ForgetfulDisks):
    """The faults of a run whose witness gets WAL."""

    def __init__(self, world: World, *, has_backups: bool) -> None:
        super().__init__(world)
        self._witness = SimWitness(world, has_backups=has_backups)
        for name, server in world.servers.items():
            world.nodes[name].build_completer = partial(SimCompleter, self._witness, server)
            server.starts_as_primary = partial(note_reachable_copies, self._witness, server)

    def _trouble(self, fault: Fault, trouble: str) -> None:
        self._witness.troubles.append(trouble)
        self._for(fault, lambda: self._witness.troubles.remove(trouble))

    def _cut_storage(self, fault: Fault, node: str) -> None:
        if (storage := self._witness.storage) is not None:
            storage.outages += 1
            self._for(fault, lambda: setattr(storage, "outages", storage.outages - 1))

    def _overflow_slots(self, fault: Fault, node: str) -> None:
        """The storage fails until the leader loses its slots.  Its steward makes a new one for the backups."""
        storage = self._witness.storage
        if storage is None:
            return

        def overflow() -> None:
            server = self._world.servers[self.who("leader")]
            if server.data is not None:
                for name, slot in server.data.slots.items():
                    slot.lost = slot.lost or name not in server.senders
                server.archive_hold = server.data.wal.flushed_end
                storage.lose_unstored_wal(server.archive_hold)

        self._cut_storage(fault, node)
        self._for(fault, overflow)

    def _delay_flushes(self, fault: Fault, node: str) -> None:
        """Each flush of the witness takes `amount` seconds."""
        self._witness.flush_delay_s = fault.amount
        self._for(fault, lambda: setattr(self._witness, "flush_delay_s", 0.0))

    def _hang_witness(self, fault: Fault, node: str) -> None:
        self._trouble(fault, "hung")

    def _fill_witness(self, fault: Fault, node: str) -> None:
        """It answers, and flushes nothing."""
        self._trouble(fault, "full")

    def _lose_fetched_files(self, fault: Fault, node: str) -> None:
        """Only a part of the witness's WAL reaches a standby's replay."""
        self._trouble(fault, "loses files")

    def _slow_witness(self, fault: Fault, node: str) -> None:
        """Each record takes `amount` seconds."""
        self._witness.slow_s = fault.amount
        self._trouble(fault, "slow")

    def _crash_witness(self, fault: Fault, node: str) -> None:
        self._trouble(fault, "down")
        self._witness.close_connections()

    def _replace_witness(self, fault: Fault, node: str) -> None:
        self._crash_witness(fault, node)
        self._witness.logs.clear()

    def _delay_walsender(self, fault: Fault, node: str) -> None:
        """The witness's walsender reads a new setting `amount` seconds late."""
        self._witness.reload_late_s = fault.amount
        self._for(fault, lambda: setattr(self._witness, "reload_late_s", 0.0))

    def _stop_waiting(self, fault: Fault, node: str) -> None:
        """The setting is turned off on the leader, which restarts its agent."""
        sim = self._world.nodes[self.who("leader")]

        def restart(*, waits: bool) -> None:
            sim.waits_for_witness = waits
            sim.kill_agent()
            sim.start_agent()

        restart(waits=False)
        self._for(fault, lambda: restart(waits=True))

    def _expect_two_disks(self, fault: Fault, node: str) -> None:
        now_s = self._world.loop.time()
        self._world.history.add(TwoDisksPromised(now_s, now_s + fault.lasts_s))

    def _expect_writes(self, fault: Fault, node: str) -> None:
        """No pause of writes may be longer than `amount`."""
        now_s = self._world.loop.time()
        self._world.history.add(Struck(now_s, now_s + fault.lasts_s, "the witness's trouble", fault.amount))
