"""False alarms in a simulated year: `python -m simulator.alarms --hours 20`.

The shipped alert rules look at a cluster that runs for hours, from each of its nodes, as the
stewards do.  One thing goes wrong now and then, and sometimes both database hosts lose their power,
or the witness its way to both of them.  What clients were told says which alarms were true.
An outage must ring once, and no message may say that customers are fine while it lasts.

`--calm`: nothing goes wrong, and people change the primary and restart PostgreSQL.  Then any
message is one too many.
"""

import argparse
import asyncio
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import cycle, pairwise
from random import Random

from flightmode.alerts.rules.book import AlertBook, SentMessage, record_sent_message
from flightmode.alerts.rules.messages import AlertMessage, AlertMessageKind, EscalationPlan, list_due_messages
from flightmode.alerts.rules.observation import apply_observation, observation_from_status
from flightmode.alerts.rules.offline import OfflineBook, merge_offline_book, merge_peer_messages
from flightmode.alerts.rules.signals import FAILOVER_S, PERHAPS
from flightmode.api.routes.build_status_response import build_cluster_status, encode_status
from flightmode.health.finding_codes import Unseen
from flightmode.model.cluster.cluster_state import RequestKind
from flightmode.model.cluster.old_sentences import says_customers_are_fine
from flightmode.model.hosts.api_and_ssh_address import STALE_S
from flightmode.model.monitoring.status import Status
from flightmode.store import codec
from simulator.conditions import Weather
from simulator.fault import Fault
from simulator.fault_plan import Faults
from simulator.history import Acknowledged, History
from simulator.loop import VirtualLoop
from simulator.run import _quiet
from simulator.single_fault import LASTS_S, single
from simulator.witness import SimWitness
from simulator.world import APP, DATABASES, NODES, POLICY, World

_LOOK_S = 2.0
_BETWEEN_S = 600.0
_DARK_S = 90.0
"""How long both database hosts are without power."""
_EACH_DARK = 4
"""One fault of so many is of that kind."""
_EACH_ASTRAY = 8
"""One of so many: the witness reaches the world, and neither database host."""
_DUTY_LASTS_S = 15.0
_OWNER = EscalationPlan(("owner",))
_TOLD_WITHIN_S = FAILOVER_S + 15.0
_HOUR_S = 3600.0
_YEAR_H = 8766.0
_PLANNED = (
    (RequestKind.SWITCHOVER, ""),
    (RequestKind.RESTART, "standby"),
    (RequestKind.RESTART, "leader"),
)
"""What people ask for in a calm cluster, one after the other …"""
_PLANNED_S = 300.0
"""… and how long they wait after each."""


@dataclass
class Tally:
    """What one run of some hours has shown."""

    hours: float = 0.0
    faults: int = 0
    outages: int = 0
    """Longer than a failover may take."""
    missed: list[str] = field(default_factory=list)
    false: list[str] = field(default_factory=list)
    unsure: list[str] = field(default_factory=list)
    """Somebody was told that customers can probably not save anything, and they could."""
    misleading: list[str] = field(default_factory=list)
    """A second alert for one outage, or a message during it that said that all is well."""

    def add(self, other: Tally) -> None:
        self.hours += other.hours
        self.faults += other.faults
        self.outages += other.outages
        self.missed += other.missed
        self.false += other.false
        self.unsure += other.unsure
        self.misleading += other.misleading

    def a_year(self, count: int) -> str:
        return f"{count / self.hours * _YEAR_H:.0f}"

    def __str__(self) -> str:
        return (
            f"{self.hours:.1f} simulated hours, {self.faults} faults, {self.outages} outages that "
            f"people had to be told of: {len(self.missed)} not told in time, "
            f"{len(self.misleading)} misleading messages\n"
            f"{len(self.false)} false alarms, that is {self.a_year(len(self.false))} a simulated "
            f"year at one fault each {_BETWEEN_S / 60:.0f} minutes\n"
            f"{len(self.unsure)} calls by a witness that was cut off from both databases and said "
            f"so, that is {self.a_year(len(self.unsure))} a simulated year"
        )


@dataclass(frozen=True, slots=True)
class Call:
    """Somebody is told what customers get."""

    at_s: float
    words: str
    sure: bool


class Watch:
    """The stewards: one has the duty, and without etcd the first that is alive speaks."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._book = AlertBook()
        """As it stands in etcd."""
        self._copies: dict[str, AlertBook] = {}
        self._alone: set[str] = set()
        """The nodes that have sent alerts from their own copy since they last reached etcd."""
        self._holder, self._held_s = "", 0.0
        self.calls: list[Call] = []
        self.comforts: list[Call] = []
        """The messages that said that customers are fine, or that something is resolved."""
        self.told: list[str] = []
        """Every alarm and warning that somebody got; the model's nodes do not survey themselves."""

    async def run(self) -> None:
        while True:
            await asyncio.sleep(_LOOK_S)
            for name in NODES:
                self._turn(name, self._world.loop.time())

    def _turn(self, name: str, now_s: float) -> None:
        node = self._world.nodes[name]
        agent = node.agent
        if agent is None or agent.view is None or not node.host.up or node.host.frozen:
            return
        reachable = agent.view.store.reachable
        if reachable and self._holder != name and now_s - self._held_s < _DUTY_LASTS_S:
            if name not in self._alone:
                self._copies[name] = self._book
            return
        if not reachable and not self._is_first(name):
            return
        status = codec.from_data(Status, encode_status(self._status(name)))
        look = observation_from_status(status, has_reports=reachable)
        if not reachable:
            own = merge_peer_messages(
                apply_observation(self._copies.get(name, AlertBook()), look, now_s),
                self._said(name),
            )
            self._copies[name] = self._send(name, own, now_s)
            self._alone.add(name)
            return
        self._holder, self._held_s = name, now_s
        for other in [each for each in self._alone if self._reaches_etcd(each)]:
            self._book = merge_offline_book(self._book, OfflineBook(other, now_s, self._copies[other]))
            self._alone.remove(other)
        book = apply_observation(self._book, look, now_s)
        book = merge_peer_messages(book, self._said(name)) if book.has_unsent_outage else book
        self._copies[name] = self._book = self._send(name, book, now_s)

    def _said(self, name: str) -> list[OfflineBook]:
        """The books of the nodes that answer it (`ApiStatusClient.told`)."""
        world = self._world
        return [
            OfflineBook(other, book.looked_wall_s, book)
            for other, book in self._copies.items()
            if other != name and world.nodes[other].agent_runs and world.network.talk(name, other)
        ]

    def _status(self, name: str) -> Status:
        """Its own agent's picture, or a fresher one that it can reach (`ApiStatusClient`)."""
        shown = []
        for each in sorted(NODES, key=lambda other: other != name):
            node = self._world.nodes[each]
            if node.agent is None or node.agent.view is None or node.host.frozen:
                continue
            if each == name or (node.host.up and self._world.network.talk(name, each)):
                now_s = node.host.clock.now_s()
                shown.append(build_cluster_status(node.agent.view, node.agent.decision, now_s))
        fresh = (each for each in shown if each.age_s <= STALE_S)
        return next(fresh, min(shown, key=lambda each: each.age_s))

    def _is_first(self, name: str) -> bool:
        """Whether no node that comes earlier in the file answers it."""
        world = self._world
        earlier = NODES[: NODES.index(name)]
        return not any(world.nodes[each].agent_runs and world.network.talk(name, each) for each in earlier)

    def _reaches_etcd(self, name: str) -> bool:
        agent = self._world.nodes[name].agent
        return agent is not None and agent.view is not None and agent.view.store.reachable

    def _send(self, name: str, book: AlertBook, now_s: float) -> AlertBook:
        """A host that not even an application can reach sends nothing either."""
        if not self._world.network.talk(name, APP):
            return book
        for each in list_due_messages(book, _OWNER, now_s):
            alert, over = each.alert, each.kind is AlertMessageKind.CLEARED
            book = record_sent_message(book, alert.id, SentMessage(each.person, now_s, cleared=over))
            self._record(name, each, now_s)
        return book

    def _record(self, name: str, message: AlertMessage, now_s: float) -> None:
        signal, is_new = message.alert.signal, message.kind is AlertMessageKind.RAISED
        call = Call(now_s, f"{name}: {signal.customers} {signal.cause}", signal.customers != PERHAPS)
        if is_new and signal.code != Unseen.code:
            self.told.append(f"at {now_s:.0f} s: {signal.code} {signal.cause}")
        if is_new and signal.is_outage:
            self.calls.append(call)
        if message.kind is AlertMessageKind.CLEARED or says_customers_are_fine(signal.customers):
            self.comforts.append(call)


async def _calm(seed: int, hours: float) -> list[str]:
    """What people were told although they did all of it themselves."""
    world = World(seed, Weather(), History(), POLICY)
    SimWitness(world, has_backups=False)
    watch, asks = Watch(world), cycle(_PLANNED)
    world.start()
    await asyncio.sleep(30.0)
    watching = asyncio.create_task(watch.run())
    while world.loop.time() < hours * _HOUR_S:
        kind, who = next(asks)
        world.ask(kind, Faults(world).who(who) or None)
        await asyncio.sleep(_PLANNED_S)
    watching.cancel()
    for node in world.nodes.values():
        node.kill_agent()
    await asyncio.sleep(0)
    return watch.told


async def _hours(seed: int, hours: float) -> Tally:
    history, dice = History(), Random(f"{seed} alarms")
    world = World(seed, Weather(), history, POLICY)
    SimWitness(world, has_backups=False)
    nemesis, watch, tally = Faults(world), Watch(world), Tally(hours)
    world.start()
    await asyncio.sleep(30.0)
    watching = asyncio.create_task(watch.run())
    while world.loop.time() < hours * _HOUR_S:
        tally.faults += 1
        if dice.randrange(_EACH_DARK) == 0:
            now_s = world.loop.time()
            nemesis.plan(tuple(Fault(now_s, "power", who, _DARK_S) for who in DATABASES))
            await asyncio.sleep(_DARK_S)
        elif dice.randrange(_EACH_ASTRAY) == 0:
            now_s = world.loop.time()
            nemesis.plan(tuple(Fault(now_s, "cut", "wit", LASTS_S, each) for each in DATABASES))
            await asyncio.sleep(LASTS_S)
        else:
            now_s = world.loop.time()
            faults, _ = single(dice, POLICY)
            nemesis.plan(tuple(_at(each, now_s) for each in faults))
            await asyncio.sleep(LASTS_S)
        nemesis.heal()
        await asyncio.sleep(_BETWEEN_S)
    watching.cancel()
    for node in world.nodes.values():
        node.kill_agent()
    await asyncio.sleep(0)
    _judge(tally, watch.calls, watch.comforts, [each.at_s for each in history.of(Acknowledged)])
    return tally


def _at(fault: Fault, now_s: float) -> Fault:
    return Fault(now_s + fault.at_s, fault.kind, fault.node, fault.lasts_s, fault.other, fault.amount)


def _judge(tally: Tally, calls: Sequence[Call], comforts: Sequence[Call], served: Sequence[float]) -> None:
    """An alarm is true while no client has been served for as long as a failover may take.

    So a ring after the recovery is a false alarm.
    """
    gaps = [(before, after) for before, after in pairwise(served) if after - before > FAILOVER_S]
    for each in calls:
        if not any(before + FAILOVER_S / 2 <= each.at_s <= after + _LOOK_S for before, after in gaps):
            wrong = tally.false if each.sure else tally.unsure
            wrong.append(f"at {each.at_s:.0f} s: {each.words}")
    for before, after in gaps:
        rings = [each for each in calls if before <= each.at_s <= after + _LOOK_S]
        lies = [each for each in comforts if before + FAILOVER_S <= each.at_s <= after]
        tally.misleading += (f"at {each.at_s:.0f} s: {each.words}" for each in (*rings[1:], *lies))
        if after - before <= _TOLD_WITHIN_S:
            continue
        tally.outages += 1
        if not any(before <= each.at_s <= before + _TOLD_WITHIN_S for each in calls):
            tally.missed.append(f"from {before:.0f} to {after:.0f} s nobody was told")


def watched(seed: int, hours: float) -> Tally:
    """One run of so many simulated hours."""
    with _quiet(), asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(_hours(seed, hours))


def calm(seed: int, hours: float) -> list[str]:
    """Run without any fault, and return the messages that people got anyway."""
    with _quiet(), asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(_calm(seed, hours))


def _calm_hours(seeds: Sequence[int]) -> int:
    told = [f"seed {seed}, {each}" for seed in seeds for each in calm(seed, 1.0)]
    print(*told, sep="\n", end="\n" if told else "")
    a_year = f"{len(told) / len(seeds) * _YEAR_H:.0f}"
    print(f"{len(seeds)} calm hours: {len(told)} messages, that is {a_year} a simulated year")
    return 1 if told else 0


def main() -> int:
    """1: a message was false or misleading, or an outage was told to nobody."""
    parser = argparse.ArgumentParser(prog="python -m simulator.alarms", description=__doc__)
    parser.add_argument("--hours", type=float, default=8.0, help="simulated; one run each")
    parser.add_argument("--from", type=int, default=1, dest="first", help="the first seed")
    parser.add_argument("--calm", action="store_true", help="nothing goes wrong")
    options = parser.parse_args()
    seeds = range(options.first, options.first + max(round(options.hours), 1))
    if options.calm:
        return _calm_hours(seeds)
    total = Tally()
    for seed in seeds:
        hour = watched(seed, 1.0)
        for line in (*hour.missed, *hour.false, *hour.unsure, *hour.misleading):
            print(f"seed {seed}, {line}", flush=True)
        total.add(hour)
    print(total)
    return 1 if total.missed or total.false or total.misleading else 0


if __name__ == "__main__":
    sys.exit(main())
