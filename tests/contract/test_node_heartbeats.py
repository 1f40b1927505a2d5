"""Heartbeats over real sockets: arrival, silence, and the rejection of forged ones."""

import asyncio
import contextlib
import gc
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from bench.harness.ports import free_port
from flightmode.heartbeat import network
from flightmode.heartbeat.datagram import HeartbeatMessage, encode_heartbeat
from flightmode.heartbeat.last_heard import HeartbeatChannel
from flightmode.heartbeat.network import NetworkHeartbeats
from flightmode.heartbeat.tcp_connection import HANDSHAKES, HeartbeatConnection
from flightmode.model.cluster.heartbeat import HeartbeatTimes, RoundTrip
from flightmode.model.cluster.member import ClusterNode, NodeKind
from tests.contract.node_heartbeats_setup import KEY, Leases, now_s, running
from tests.integration.fence_process import FenceProcess
from tests.wait import WAIT_S, until


@pytest.fixture
def nodes() -> tuple[ClusterNode, ...]:
    kinds = {"ams": NodeKind.DATABASE, "fra": NodeKind.DATABASE, "wit": NodeKind.WITNESS}
    return tuple(ClusterNode(name, kind, "127.0.0.1", heartbeat_port=free_port()) for name, kind in kinds.items())


def heard(heartbeats: NetworkHeartbeats, name: str) -> HeartbeatTimes:
    found = heartbeats.received_heartbeats().times_for_node(name)
    assert found is not None
    return found


async def test_an_agent_that_ends_waits_for_no_peer(nodes: tuple[ClusterNode, ...]) -> None:
    """The peers keep their connections open, and the next agent must start in time to renew."""
    ams, fra, _ = nodes
    async with running(fra, nodes) as other:
        heartbeats = NetworkHeartbeats(ams, nodes, KEY, now_s)
        task = asyncio.create_task(heartbeats.run(Leases()))
        await until(lambda: udp_and_tcp(heartbeats, "fra") and udp_and_tcp(other, "ams"))
        task.cancel()
        ended, _ = await asyncio.wait({task}, timeout=WAIT_S)
        assert ended


@pytest.mark.slow
def test_an_agent_that_ends_leaves_no_trace_in_its_log(
    nodes: tuple[ClusterNode, ...], caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise every restart would distract a reader who searches the log for errors."""
    ams, fra, _ = nodes

    async def life() -> None:
        beats = [NetworkHeartbeats(each, nodes, KEY, now_s) for each in (ams, fra)]
        running = [asyncio.create_task(each.run(Leases())) for each in beats]
        await until(lambda: udp_and_tcp(beats[0], "fra") and udp_and_tcp(beats[1], "ams"))
        assert not any(each.done() for each in running)

    # A task of an earlier test may log an error when it is collected.
    gc.collect()
    caplog.clear()
    asyncio.run(life())
    assert caplog.text == ""


def udp_and_tcp(heartbeats: NetworkHeartbeats, name: str) -> bool:
    of = heard(heartbeats, name)
    return of.agent_udp_s is not None and of.agent_tcp_s is not None


@pytest.mark.slow
async def test_agents_hear_each_other_on_both_ways(nodes: tuple[ClusterNode, ...]) -> None:
    ams, fra, wit = nodes
    async with running(ams, nodes) as a, running(fra, nodes) as f, running(wit, nodes) as w:
        await until(lambda: udp_and_tcp(a, "fra") and udp_and_tcp(f, "ams"))
        await until(lambda: udp_and_tcp(w, "ams") and udp_and_tcp(w, "fra"))
        assert a.received_heartbeats().times_for_node("wit") is None, "a witness has nothing to say"
        assert a.received_heartbeats().deaf is None


@pytest.mark.slow
async def test_a_fence_is_heard_beside_its_agent(nodes: tuple[ClusterNode, ...], tmp_path: Path) -> None:
    fra, key = nodes[1], tmp_path / "heartbeat"
    key.write_bytes(KEY + b"\n")
    key.chmod(0o600)
    async with running(fra, nodes) as heartbeats:
        async with FenceProcess("--heartbeat-key", str(key)) as signed:
            await signed.client.send_heartbeats((f"127.0.0.1:{fra.heartbeat_port}",))
            await until(lambda: heard(heartbeats, "ams").fence_s is not None)
            first = heard(heartbeats, "ams").fence_s
            await until(lambda: heard(heartbeats, "ams").fence_s != first)
        assert heard(heartbeats, "ams").agent_udp_s is None


@pytest.mark.slow
async def test_a_sender_that_continues_after_a_silence_stood_still(nodes: tuple[ClusterNode, ...]) -> None:
    fra = nodes[1]
    async with running(fra, nodes) as heartbeats:

        def listened_s() -> float:
            last_s = max(
                heard(heartbeats, "ams").agent_udp_s or 0.0, heartbeats.received_heartbeats().attentive_since_s
            )
            return now_s() - last_s

        await until(lambda: heartbeats.received_heartbeats().since_s is not None)
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            first, second = (HeartbeatMessage("ams", HeartbeatChannel.AGENT_UDP, 1.0, each) for each in (1, 3))
            sender.sendto(encode_heartbeat(first, KEY), ("127.0.0.1", fra.heartbeat_port))
            await until(lambda: heard(heartbeats, "ams").agent_udp_s is not None and listened_s() > 1.1)
            sender.sendto(encode_heartbeat(second, KEY), ("127.0.0.1", fra.heartbeat_port))
        await until(lambda: [each.node for each in heartbeats.received_heartbeats().stalls] == ["ams"])


@pytest.mark.slow
async def test_who_ends_falls_silent_and_who_returns_is_heard_again(
    nodes: tuple[ClusterNode, ...],
) -> None:
    ams, fra, _ = nodes
    async with running(fra, nodes) as listener:
        async with running(ams, nodes):
            await until(lambda: udp_and_tcp(listener, "ams"))
        await until(lambda: now_s() - max(times(listener)) > 0.6, "ams has fallen silent")
        silent_s = now_s()
        async with running(ams, nodes):
            await until(lambda: min(times(listener)) > silent_s, "ams is heard again")


def times(heartbeats: NetworkHeartbeats) -> tuple[float, float]:
    of = heard(heartbeats, "ams")
    assert of.agent_udp_s is not None
    assert of.agent_tcp_s is not None
    return of.agent_udp_s, of.agent_tcp_s


@pytest.mark.slow
async def test_another_key_is_another_cluster(nodes: tuple[ClusterNode, ...]) -> None:
    ams, fra, wit = nodes
    async with (
        running(fra, nodes) as f,
        running(wit, nodes, b"x" * 20) as w,
        running(ams, nodes),
    ):
        await until(lambda: udp_and_tcp(f, "ams"))
        assert heard(w, "ams") == HeartbeatTimes("ams")


@pytest.mark.slow
async def test_a_stranger_on_tcp_is_shown_the_door(nodes: tuple[ClusterNode, ...]) -> None:
    fra = nodes[1]
    async with running(fra, nodes) as heartbeats:
        await until(lambda: heartbeats.received_heartbeats().deaf is None)
        where = ("127.0.0.1", fra.heartbeat_port)
        for said in (b"GET / HTTP/1.1\r\n\r\n", b"x" * 5000, b"\n\n"):
            reader, writer = await asyncio.open_connection(*where)
            writer.write(said)
            with contextlib.suppress(ConnectionError):
                async with asyncio.timeout(WAIT_S):
                    assert await reader.read() == b""
            writer.transport.abort()
        genuine = encode_heartbeat(HeartbeatMessage("ams", HeartbeatChannel.AGENT_TCP, 1.0, 1), KEY) + b"\n"
        _, writer = await asyncio.open_connection(*where)
        writer.write(genuine)
        await until(lambda: heard(heartbeats, "ams").agent_tcp_s is not None)
        writer.transport.abort()


@pytest.mark.slow
async def test_strangers_can_not_take_all_connections_for_long(
    nodes: tuple[ClusterNode, ...],
) -> None:
    ams, fra, _ = nodes
    async with running(fra, nodes) as heartbeats:
        await until(lambda: heartbeats.received_heartbeats().deaf is None)
        links = [await asyncio.open_connection("127.0.0.1", fra.heartbeat_port) for _ in range(40)]
        async with running(ams, nodes):
            await until(lambda: udp_and_tcp(heartbeats, "ams"))
        for _, writer in links:
            writer.transport.abort()


@pytest.mark.slow
async def test_a_port_that_is_taken_is_said_and_tried_again(nodes: tuple[ClusterNode, ...]) -> None:
    ams = nodes[0]
    with socket.socket(type=socket.SOCK_DGRAM) as taken:
        taken.bind(("127.0.0.1", ams.heartbeat_port))
        async with running(ams, nodes) as heartbeats:
            await until(lambda: "can't listen" in (heartbeats.received_heartbeats().deaf or ""))
            assert heartbeats.received_heartbeats().since_s is None
            taken.close()
            await until(lambda: heartbeats.received_heartbeats().since_s is not None)


async def test_the_fence_is_told_numbers_and_not_names(nodes: tuple[ClusterNode, ...]) -> None:
    named = (nodes[0], replace(nodes[1], host="localhost"), nodes[2])
    async with running(named[0], named) as heartbeats:
        await until(lambda: len(heartbeats.targets) == 2)
        assert all(each.rpartition(":")[0] in ("127.0.0.1", "[::1]") for each in heartbeats.targets)


@pytest.mark.slow
async def test_a_promise_is_asked_for_and_given_over_the_same_port(
    nodes: tuple[ClusterNode, ...],
) -> None:
    ams, fra, _ = nodes
    leader, standby = Leases(wishes=(3, ("fra",))), Leases(for_s=5.0)
    began_s = now_s()
    async with running(fra, nodes, leases=standby), running(ams, nodes, leases=leader):
        await until(lambda: len(leader.taken) >= 2)
    first, second, *_ = leader.taken
    assert (first.by, first.term, first.for_s) == ("fra", 3, 5.0)
    assert began_s <= first.sent_s < second.sent_s <= now_s()
    assert standby.taken == []


async def test_who_promises_nothing_is_not_believed_to(nodes: tuple[ClusterNode, ...]) -> None:
    ams, fra, _ = nodes
    leader = Leases(wishes=(4, ("fra",)))
    async with (
        running(fra, nodes, leases=Leases(for_s=5.0)) as f,
        running(ams, nodes, leases=leader),
    ):
        await until(lambda: udp_and_tcp(f, "ams"))
        asked_s = now_s()
        await until(lambda: now_s() > asked_s + 0.6)
    assert leader.taken == []


async def test_a_database_node_measures_its_round_trips(nodes: tuple[ClusterNode, ...]) -> None:
    ams, _, wit = nodes
    async with running(wit, nodes) as witness, running(ams, nodes) as heartbeats:
        await until(lambda: bool(heartbeats.received_heartbeats().round_trips))
        assert [each.to for each in heartbeats.received_heartbeats().round_trips] == ["wit"]
        assert witness.received_heartbeats().round_trips == ()


@pytest.mark.slow
async def test_a_link_that_becomes_slow_is_noticed_by_new_handshakes(
    nodes: tuple[ClusterNode, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    class Slowed(HeartbeatConnection):
        """Every connection but the one with the heartbeats has a long round trip."""

        speaks = False

        def send_heartbeat(self, beat: bytes) -> None:
            self.speaks = True
            super().send_heartbeat(beat)

        def round_trip_ms(self) -> int | None:
            return super().round_trip_ms() if self.speaks else 180

    def is_slow() -> bool:
        link = heartbeats._links.get("fra")
        speaks = isinstance(link, Slowed) and link.speaks
        return speaks and heartbeats.received_heartbeats().round_trips == (RoundTrip("fra", 180),)

    monkeypatch.setattr(network, "HeartbeatConnection", Slowed)
    monkeypatch.setattr(network, "_MEASURE_S", 0.02)
    async with running(nodes[1], nodes), running(nodes[0], nodes) as heartbeats:
        await until(is_slow)


def test_a_few_slow_handshakes_do_not_count() -> None:
    link = HeartbeatConnection()
    link.handshakes_ms.extend([180] * (HANDSHAKES - 1))
    assert link.round_trip_ms() is None
    link.handshakes_ms.append(20)
    assert link.round_trip_ms() == 20
