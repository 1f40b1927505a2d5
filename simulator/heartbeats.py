"""Heartbeats of the simulated hosts: the agent's over UDP and TCP, the fence's over UDP.

Arrivals at a machine are recorded separately from what its agent makes of them.  The checkers judge
a failover by the arrivals.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Mapping
from itertools import count
from random import Random
from typing import Any

from flightmode.heartbeat.last_heard import HeartbeatChannel, HeartbeatSerial
from flightmode.model.cluster.lease import PeerLease
from simulator.heartbeat_port import BEAT_S, SimHeartbeatService
from simulator.network import Network, Stream
from simulator.node import SimNode

Arrive = Callable[[str, str, Any], None]

_KEPT = 300
_ECHO_S = 2.0
"""What arrives twice arrives the second time so much later, at most."""
_QUESTION = "lease question"
Sign = tuple[HeartbeatChannel, str, HeartbeatSerial]
Datagram = tuple[HeartbeatChannel, str, HeartbeatSerial, int]
_THIS_LIFE_S = 0.0
"""Datagrams are counted over all lives of a machine: the gate needs not tell them apart."""


class Signs:
    """Which signs of life of a machine have reached another, whatever was made of them."""

    def __init__(self) -> None:
        self._times: defaultdict[tuple[str, str], deque[float]] = defaultdict(lambda: deque(maxlen=_KEPT))

    def note(self, source: str, target: str, at_s: float) -> None:
        """One has arrived."""
        self._times[source, target].append(at_s)

    def silence_s(self, source: str, target: str, at_s: float, *, within_s: float = 0.0) -> float:
        """The longest silence that lasted at some moment of the last `within_s` before `at_s`."""
        times = [each for each in self._times[source, target] if each <= at_s]
        ends = [*times[1:], at_s] if times else []
        return max(
            (min(end, at_s) - begin for begin, end in zip(times, ends, strict=True) if end >= at_s - within_s),
            default=at_s,
        )


class Heartbeats:
    """Everybody's, for as long as the machines run."""

    def __init__(self, network: Network, dice: Random, echoes: Random) -> None:
        self._network = network
        self._dice = dice
        self._echoes = echoes
        self._sent = count(1)
        self._newest: dict[tuple[str, str, str], int] = {}
        """The last datagram that arrived on each path."""
        self._senders: dict[tuple[str, HeartbeatChannel], tuple[object, HeartbeatSerial]] = {}
        """The process that sent a node's last heartbeat of each kind."""
        self._nodes: dict[str, SimNode] = {}
        self._streams: dict[tuple[str, str], Stream] = {}
        self.signs = Signs()
        self.muted: Counter[str] = Counter()
        """Whose heartbeats get to nobody."""
        self.granted: Callable[[str, str, int, float], None] = lambda *_: None
        """Called for each promise with giver, receiver, term and duration (in simulation time)."""

    def begin(self, nodes: dict[str, SimNode]) -> None:
        self._nodes = nodes
        for node in nodes.values():
            if node.is_database:
                self._network.hosts[node.name].loop.after(BEAT_S, self._beat, node)

    def _beat(self, node: SimNode) -> None:
        """This host's turn; a machine that stands still or is off misses it."""
        host = node.host
        host.loop.after(BEAT_S, self._beat, node)
        if not host.up or host.frozen:
            return
        agent_runs = node.agent_runs
        of_fence = () if node.fence is None else node.fence.heartbeats_to
        by_agent = [self._next_sign(node, HeartbeatChannel.AGENT_UDP, node.heartbeats)] if agent_runs else []
        by_fence = [self._next_sign(node, HeartbeatChannel.FENCE, node.fence.fence)] if node.fence and of_fence else []
        if self.muted[node.name]:
            return
        for target in self._nodes:
            if target == node.name:
                continue
            signs = by_agent + by_fence if target in of_fence else by_agent
            stream = self._stream(node.name, target) if agent_runs else None
            if self._network.calm and not self._network.hosts[target].frozen:
                self._send_together(node.name, target, signs, stream)
                continue
            for sign in signs:
                self._send(node.name, target, self._arrive_once, (*sign, next(self._sent)))
            if stream is not None:
                self._write(stream, node.name, target)
        if agent_runs:
            self._ask(node.name)

    def _next_sign(self, node: SimNode, channel: HeartbeatChannel, process: object) -> Sign:
        """Number a heartbeat as the real agent does: in steps of two, and from 1 in each process."""
        last, (started_s, sequence) = self._senders.get((node.name, channel), (None, (0.0, 0)))
        serial = (started_s, sequence + 2) if last is process else (node.host.loop.now_s, 1)
        self._senders[node.name, channel] = process, serial
        return channel, channel.value, serial

    def _send_together(self, source: str, target: str, signs: list[Sign], stream: Stream | None) -> None:
        """What sets out together in a calm network arrives together: one event, for speed."""
        host = self._network.hosts[target]
        if host.up and (signs or stream is not None):
            delay_s = self._network.delay_s(source, target, self._dice)
            numbered = [(*sign, next(self._sent)) for sign in signs]
            host.later(delay_s, self._arrive_together, source, target, numbered, stream)

    def _arrive_together(
        self,
        source: str,
        target: str,
        signs: list[Datagram],
        stream: Stream | None,
    ) -> None:
        for sign in signs:
            self._arrive_once(source, target, sign)
        if stream is None or stream.busy or not stream.open:
            return
        if self._network.reaches(source, target):
            self._arrive(source, target, HeartbeatChannel.AGENT_TCP)
        else:
            self._write(stream, source, target)

    def _send(self, source: str, target: str, act: Arrive, what: Any) -> None:
        """As `Network.send`, with dice of its own: runs without heartbeats stay as they were."""
        network = self._network
        host = network.hosts[target]
        if not network.reaches(source, target) or not host.up:
            return
        chance = _of_both(network.lossy, source, target)
        if chance and self._dice.random() < chance:
            return
        delay_s = 0.0003 + 0.0012 * self._dice.random()
        delay_s += _of_both(network.slow, source, target)
        host.later(delay_s, act, source, target, what)
        twice = _of_both(network.doubled, source, target)
        if twice and self._echoes.random() < twice:
            delay_s += _ECHO_S * self._echoes.random()
            host.later(delay_s, act, source, target, what)

    def _stream(self, source: str, target: str) -> Stream:
        """A connection: what could not be delivered comes when the network is back."""
        known = self._streams.get((source, target))
        if known is None or not known.open:
            known = Stream(self._network, source, target, self._dice)
            self._streams[source, target] = known
        return known

    def _write(self, stream: Stream, source: str, target: str) -> None:
        if not stream.busy:
            stream.write(self._arrive, source, target, HeartbeatChannel.AGENT_TCP)

    def _arrive_once(self, source: str, target: str, what: Datagram) -> None:
        """A datagram; what comes again is a sign of life of nobody."""
        channel, kind, serial, number = what
        if not self._network.reaches(source, target):
            return
        node = self._nodes[target]
        if number > self._newest.get((source, target, kind), 0):
            self._newest[source, target, kind] = number
            self.signs.note(source, target, node.host.loop.now_s)
        heartbeats = node.heartbeats
        if heartbeats is None or not node.agent_runs:
            return
        if heartbeats.gate.accept_if_new(source, kind, _THIS_LIFE_S, number):
            heartbeats.hear(source, channel, serial)

    def _arrive(self, source: str, target: str, channel: HeartbeatChannel) -> None:
        node = self._nodes[target]
        self.signs.note(source, target, node.host.loop.now_s)
        if node.heartbeats is not None and node.agent_runs:
            node.heartbeats.hear(source, channel)

    # ------------------------------------------------------------------ peer leases

    def _ask(self, source: str) -> None:
        heartbeats = self._nodes[source].heartbeats
        wish = None if heartbeats is None or heartbeats.leases is None else heartbeats.leases.promises_needed()
        if heartbeats is not None and wish is not None:
            term, targets = wish
            for target in targets:
                number = next(self._sent)
                heartbeats.open.add(number)
                self._send(source, target, self._asked, (number, term, heartbeats.now_s, heartbeats))

    def _asked(self, source: str, target: str, what: tuple[int, int, float, SimHeartbeatService]) -> None:
        node = self._nodes[target]
        if node.heartbeats is None or node.heartbeats.leases is None or not node.agent_runs:
            return
        number, term, _, _ = what
        if not node.heartbeats.gate.accept_if_new(source, _QUESTION, _THIS_LIFE_S, number):
            return
        for_s = node.heartbeats.leases.give_promise(source, term)
        if for_s is not None:
            until_s = node.heartbeats.now_s + for_s
            self.granted(target, source, term, node.host.clock.until_s(until_s))
            self._send(target, source, self._answered, (*what, for_s))

    def _answered(self, source: str, target: str, what: tuple[int, int, float, SimHeartbeatService, float]) -> None:
        """To the agent that asked, and to no later one; once."""
        number, term, sent_s, asker, for_s = what
        node = self._nodes[target]
        if node.heartbeats is not asker or asker.leases is None or not node.agent_runs:
            return
        if number in asker.open:
            asker.open.remove(number)
            asker.leases.accept_promise(PeerLease(source, term, sent_s, for_s))


def _of_both(each: Mapping[str, float], source: str, target: str) -> float:
    """Mostly no host is named there at all."""
    return each.get(source, 0.0) + each.get(target, 0.0) if each else 0.0
