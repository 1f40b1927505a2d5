"""Sends heartbeats over UDP and TCP to every other node, five times a second.

One port carries both.  On TCP the sender connects.  A stalled connection is dropped within a
second, so that it can't deliver old heartbeats after a partition.
"""

import asyncio
import itertools
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

import structlog

from flightmode.errors import InternalBug
from flightmode.heartbeat.datagram import HeartbeatMessage, ReplayGuard, decode_heartbeat, encode_heartbeat
from flightmode.heartbeat.last_heard import HeartbeatChannel, HeartbeatTracker
from flightmode.heartbeat.polling_receiver import HeartbeatSockets
from flightmode.heartbeat.port import PeerLeases
from flightmode.heartbeat.promise_exchange import PromiseExchange
from flightmode.heartbeat.tcp_connection import STUCK_S, HeartbeatConnection
from flightmode.model.cluster.heartbeat import ReceivedHeartbeats, RoundTrip
from flightmode.model.cluster.member import ClusterNode, NodeKind

_log = structlog.get_logger("heartbeat")

TICK_S: Final = 0.1
_BEAT_TICKS: Final = 2
_AGAIN_S: Final = 0.2
_OPEN_AGAIN_S: Final = 5.0
_RESOLVE_S: Final = 30.0
_MEASURE_S: Final = 30.0
_UDP: Final = (HeartbeatChannel.AGENT_UDP, HeartbeatChannel.FENCE)
_TCP: Final = (HeartbeatChannel.AGENT_TCP,)

Address = tuple[str, int]


class NetworkHeartbeats:
    """Implements `port.HeartbeatService` over the network."""

    def __init__(
        self,
        me: ClusterNode,
        nodes: tuple[ClusterNode, ...],
        key: bytes,
        now_s: Callable[[], float],
        listen: str | None = None,
    ) -> None:
        """`key` is the cluster's heartbeat key.  `now_s` returns CLOCK_BOOTTIME in seconds.

        It listens on `listen`, by default the node's own address.
        """
        self._listen = listen or me.host
        self._me = me
        self._peers = tuple(node for node in nodes if node.name != me.name)
        self._key = key
        self._now_s = now_s
        self._started_s = now_s()
        self._sequence = 0
        databases = {node.name for node in self._peers if node.kind is NodeKind.DATABASE}
        self._ears = HeartbeatTracker(databases)
        self._gate = ReplayGuard(databases)
        self._promises = PromiseExchange(me.name, key, self._gate, self._started_s)
        self._leases: PeerLeases | None = None
        self._mailbox: HeartbeatSockets | None = None
        self._addresses: Mapping[str, Address] = {}
        self._links: dict[str, HeartbeatConnection] = {}
        self._deaf: str | None = "not listening for heartbeats yet"

    @property
    def targets(self) -> tuple[str, ...]:
        return tuple(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in self._addresses.values())

    def received_heartbeats(self) -> ReceivedHeartbeats:
        measured = ((to, link.round_trip_ms()) for to, link in sorted(self._links.items()))
        trips = tuple(RoundTrip(to, ms) for to, ms in measured if ms is not None)
        return replace(self._ears.snapshot(self._now_s(), self._deaf), round_trips=trips)

    async def run(self, leases: PeerLeases) -> None:
        self._leases = leases
        while True:
            try:
                await self._listen_and_send()
            except* OSError as failures:
                failure = failures.exceptions[0]
                self._deaf = f"can't listen for heartbeats: {failure}"
                _log.warning("no heartbeats", why=str(failure))
            except* Exception as failures:
                # Heartbeats only inform, so a bug here must not end the agent,
                # which renews the primary.
                self._deaf = InternalBug.with_code(f"can't listen for heartbeats: {failures.exceptions[0]!r}")
                _log.exception("heartbeats failed unexpectedly")
            finally:
                self._ears.mark_stopped()
            await asyncio.sleep(_OPEN_AGAIN_S)

    async def _listen_and_send(self) -> None:
        """Listen and send until cancelled, or until the port fails."""
        where = (self._listen, self._me.heartbeat_port)
        self._mailbox = HeartbeatSockets(where, self._handle_datagram, self._handle_tcp_message, self._now_s)
        try:
            async with asyncio.TaskGroup() as tasks:
                self._deaf = None
                tasks.create_task(self._poll_and_send_loop(self._mailbox))
                tasks.create_task(self._resolve_peers())
                if self._me.kind is NodeKind.DATABASE:
                    for peer in self._peers:
                        tasks.create_task(self._keep_peer_connected(peer))
                        tasks.create_task(self._measure_round_trip(peer.name))
        finally:
            self._mailbox.close()
            self._mailbox = None

    async def _poll_and_send_loop(self, mailbox: HeartbeatSockets) -> None:
        """Receive at each tick, and send at every second one.  Sharing a tick saves wake-ups."""
        for turn in itertools.count():
            mailbox.drain()
            self._ears.mark_loop_alive(self._now_s())
            if self._me.kind is NodeKind.DATABASE and turn % _BEAT_TICKS == 0:
                self._send_to_all_peers(mailbox)
            await asyncio.sleep(TICK_S)

    # ------------------------------------------------------------------ sending

    async def _resolve_peers(self) -> None:
        """Resolve the peers' names in advance, so that nothing waits for DNS during a failure."""
        while True:
            found: dict[str, Address] = dict(self._addresses)
            for peer in self._peers:
                with suppress(OSError):
                    found[peer.name] = await _resolve_address(peer)
            self._addresses = found
            whole = len(found) == len(self._peers)
            await asyncio.sleep(_RESOLVE_S if whole else 1.0)

    def _encode_next_heartbeat(self, channel: HeartbeatChannel) -> bytes:
        self._sequence += 1
        return encode_heartbeat(HeartbeatMessage(self._me.name, channel, self._started_s, self._sequence), self._key)

    def _send_to_all_peers(self, mailbox: HeartbeatSockets) -> None:
        assert self._leases is not None
        datagram, line = (
            self._encode_next_heartbeat(HeartbeatChannel.AGENT_UDP),
            self._encode_next_heartbeat(HeartbeatChannel.AGENT_TCP) + b"\n",
        )
        for address in self._addresses.values():
            mailbox.send(datagram, address)
        for link in self._links.values():
            link.send_heartbeat(line)
        for node, question in self._promises.due_requests(self._leases, self._now_s()).items():
            if node in self._addresses:
                mailbox.send(question, self._addresses[node])

    async def _keep_peer_connected(self, peer: ClusterNode) -> None:
        while True:
            address = self._addresses.get(peer.name)
            if address is not None:
                with suppress(OSError, TimeoutError):
                    await self._hold_connection(peer.name, address)
            await asyncio.sleep(_AGAIN_S)

    async def _hold_connection(self, peer: str, address: Address) -> None:
        """Keep one connection to the peer until it breaks or stalls."""
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(STUCK_S):
            _, link = await loop.create_connection(HeartbeatConnection, *address)
        self._links[peer] = link
        try:
            await link.lost.wait()
        finally:
            del self._links[peer]
            link.abort()

    async def _measure_round_trip(self, peer: str) -> None:
        """Time a new handshake now and then, to notice a link that becomes slow."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(_MEASURE_S)
            if (link := self._links.get(peer)) is None:
                continue
            with suppress(OSError, TimeoutError):
                async with asyncio.timeout(STUCK_S):
                    _, trial = await loop.create_connection(HeartbeatConnection, *self._addresses[peer])
                if (took_ms := trial.round_trip_ms()) is not None:
                    link.handshakes_ms.append(took_ms)
                trial.abort()

    # ------------------------------------------------------------------ hearing

    def _handle_tcp_message(self, line: bytes, heard_s: float) -> bool:
        """Process a TCP message, which can only be a heartbeat."""
        return self._record_heartbeat(line, heard_s, _TCP)

    def _handle_datagram(self, datagram: bytes, heard_s: float) -> bool:
        """Process a datagram from any sender: a heartbeat or a lease message."""
        if self._record_heartbeat(datagram, heard_s, _UDP):
            return True
        answer = None if self._leases is None else self._promises.handle_datagram(datagram, self._leases)
        address = None if answer is None else self._addresses.get(answer[0])
        if answer is not None and address is not None and self._mailbox is not None:
            self._mailbox.send(answer[1], address)
        return answer is not None

    def _record_heartbeat(self, said: bytes, heard_s: float, channels: tuple[HeartbeatChannel, ...]) -> bool:
        """Record a heartbeat.  Returns False if it is not a genuine one."""
        beat = decode_heartbeat(said, self._key)
        if beat is None or beat.channel not in channels:
            return False
        if self._gate.accept_if_new(beat.node, beat.channel.value, beat.started_s, beat.sequence):
            self._ears.record_heartbeat(beat.node, beat.channel, heard_s, (beat.started_s, beat.sequence))
        return True


async def _resolve_address(node: ClusterNode) -> Address:
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(node.host, node.heartbeat_port, type=socket.SOCK_DGRAM)
    host, port = found[0][4][:2]
    return str(host), int(port)
