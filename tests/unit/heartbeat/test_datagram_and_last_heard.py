"""Which datagrams count as heartbeats, and since when a node counts as listening."""

import hashlib
import hmac
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flightmode.heartbeat.datagram import HeartbeatMessage, ReplayGuard, decode_heartbeat, encode_heartbeat
from flightmode.heartbeat.last_heard import GAP_S, HeartbeatChannel, HeartbeatSerial, HeartbeatTracker
from flightmode.model.cluster.heartbeat import HostStall

KEY = b"0123456789abcdef"
BEAT = HeartbeatMessage("ams", HeartbeatChannel.AGENT_UDP, 17.25, 3)


def test_a_heartbeat_survives_the_journey() -> None:
    assert decode_heartbeat(encode_heartbeat(BEAT, KEY), KEY) == BEAT
    assert decode_heartbeat(encode_heartbeat(BEAT, KEY) + b"\n", KEY) == BEAT


def test_a_heartbeat_of_the_fence_is_one() -> None:
    body = json.dumps({"node": "ams", "term": 3, "started_s": 1.5, "sequence": 9}).encode()
    tag = hmac.new(KEY, body, hashlib.sha256).hexdigest().encode()
    assert decode_heartbeat(body + b"\n" + tag, KEY) == HeartbeatMessage("ams", HeartbeatChannel.FENCE, 1.5, 9)


def test_a_heartbeat_under_another_key_is_none() -> None:
    assert decode_heartbeat(encode_heartbeat(BEAT, b"another key, as long"), KEY) is None


@given(st.integers(0, 10_000), st.integers(1, 255))
def test_a_heartbeat_with_one_byte_changed_is_none(place: int, change: int) -> None:
    datagram = bytearray(encode_heartbeat(BEAT, KEY))
    datagram[place % len(datagram)] ^= change
    assert decode_heartbeat(bytes(datagram), KEY) is None


@given(st.binary(max_size=2000))
def test_noise_is_no_heartbeat(noise: bytes) -> None:
    assert decode_heartbeat(noise, KEY) is None


@pytest.mark.parametrize(
    "said",
    [
        [],
        {},
        {"node": 3, "started_s": 1, "sequence": 1},
        {"node": "ams", "started_s": "x", "sequence": 1},
        {"node": "ams", "started_s": 1, "sequence": 1.5},
        {"node": "ams", "started_s": 1, "sequence": True},
        {"node": "ams", "started_s": 1, "sequence": 1, "process": "proxy"},
        {"node": "ams", "started_s": 1, "sequence": 1, "process": ["agent udp"]},
        {"node": "ams", "started_s": float("nan"), "sequence": 1},
    ],
)
def test_what_is_signed_and_makes_no_sense_is_none(said: object) -> None:
    body = json.dumps(said).encode()
    tag = hmac.new(KEY, body, hashlib.sha256).hexdigest().encode()
    assert decode_heartbeat(body + b"\n" + tag, KEY) is None


# ------------------------------------------------------------------ replays


def admits(gate: ReplayGuard, sequence: int, *, started_s: float = 5.0, kind: str = "fence udp") -> bool:
    return gate.accept_if_new("ams", kind, started_s, sequence)


def test_what_is_sent_again_says_nothing_new() -> None:
    gate = ReplayGuard({"ams"})
    assert [admits(gate, n) for n in (1, 3, 3, 2, 4)] == [True, True, False, False, True]


def test_a_process_that_begins_again_is_heard_also_after_a_reboot() -> None:
    gate = ReplayGuard({"ams"})
    assert admits(gate, 9000, started_s=1e6)
    assert admits(gate, 1, started_s=4.0)
    assert not admits(gate, 9000, started_s=1e6)


def test_each_process_and_channel_counts_for_itself() -> None:
    gate = ReplayGuard({"ams"})
    assert admits(gate, 7)
    assert admits(gate, 7, kind="agent udp")


def test_a_stranger_is_not_admitted() -> None:
    assert not ReplayGuard({"ams"}).accept_if_new("who", "fence udp", 5.0, 1)


def test_the_memory_of_lives_is_bounded() -> None:
    gate = ReplayGuard({"ams"})
    for life in range(1000):
        assert admits(gate, 1, started_s=float(life))
    assert sum(len(lives) for lives in gate._lives.values()) <= 8


# ------------------------------------------------------------------ attention


def ticked(ears: HeartbeatTracker, begin_s: float, end_s: float) -> None:
    at_s = begin_s
    while at_s <= end_s:
        ears.mark_loop_alive(at_s)
        at_s += 0.1


def test_who_is_served_all_the_time_is_attentive_since_the_beginning() -> None:
    ears = HeartbeatTracker(("ams",))
    ticked(ears, 10.0, 20.0)
    listening = ears.snapshot(20.05)
    assert (listening.since_s, listening.attentive_since_s) == (10.0, 10.0)


def test_a_gap_begins_the_attention_anew() -> None:
    ears = HeartbeatTracker(("ams",))
    ticked(ears, 10.0, 12.0)
    ticked(ears, 13.0, 14.0)
    assert ears.snapshot(14.0).attentive_since_s == 13.0


def test_a_gap_that_has_not_ended_is_one() -> None:
    """The agent may decide before the late tick arrives."""
    ears = HeartbeatTracker(("ams",))
    ticked(ears, 10.0, 12.0)
    later_s = 12.0 + GAP_S + 0.2
    assert ears.snapshot(later_s).attentive_since_s == later_s


def test_who_has_stopped_does_not_listen() -> None:
    ears = HeartbeatTracker(("ams",))
    ears.mark_loop_alive(10.0)
    ears.mark_stopped()
    assert ears.snapshot(10.1).since_s is None


def test_what_is_heard_is_kept_by_node_and_channel() -> None:
    ears = HeartbeatTracker(("ams", "fra"))
    for at_s, channel in enumerate(HeartbeatChannel):
        ears.record_heartbeat("ams", channel, float(at_s))
    ears.record_heartbeat("who", HeartbeatChannel.FENCE, 9.0)
    heard = ears.snapshot(10.0).times_for_node("ams")
    assert heard is not None
    assert heard.times_if_all_known == (0.0, 1.0, 2.0)
    assert ears.snapshot(10.0).times_for_node("who") is None
    fra = ears.snapshot(10.0).times_for_node("fra")
    assert fra is not None
    assert fra.times_if_all_known is None


def stalls_after(
    serial: HeartbeatSerial, channel: HeartbeatChannel = HeartbeatChannel.FENCE, listens_until_s: float = 12.0
) -> tuple[HostStall, ...]:
    """Return the stalls after heartbeat 7 at 10 s, and this one at 12 s."""
    ears = HeartbeatTracker(("ams",))
    ears.mark_loop_alive(10.0)
    ears.record_heartbeat("ams", channel, 10.0, (1.0, 7))
    ticked(ears, 10.0, listens_until_s)
    ears.record_heartbeat("ams", channel, 12.0, serial)
    return ears.snapshot(12.0).stalls


def test_a_process_that_continues_where_it_fell_silent_stood_still() -> None:
    assert stalls_after((1.0, 8)) == (HostStall("ams", 12.0, 2.0),)


def test_a_restart_a_cut_or_a_stall_of_the_listener_is_no_stall_of_the_sender() -> None:
    assert stalls_after((11.9, 1)) == ()
    assert stalls_after((1.0, 27)) == ()
    assert stalls_after((1.0, 9), HeartbeatChannel.AGENT_TCP) == ()
    assert stalls_after((1.0, 8), listens_until_s=10.2) == ()


def test_a_host_did_not_stand_still_while_its_fence_was_heard() -> None:
    ears = HeartbeatTracker(("ams",))
    ticked(ears, 9.0, 12.0)
    ears.record_heartbeat("ams", HeartbeatChannel.AGENT_UDP, 10.0, (1.0, 7))
    ears.record_heartbeat("ams", HeartbeatChannel.FENCE, 11.9, (0.5, 90))
    ears.record_heartbeat("ams", HeartbeatChannel.AGENT_UDP, 12.0, (1.0, 9))
    assert ears.snapshot(12.0).stalls == ()


@pytest.mark.parametrize(
    ("silences_s", "kept_s"),
    [
        ((0.9,), []),
        ((3.0, *(1.2,) * 50), [3.0, 1.2]),
        ((1.4, 1.0), [1.4, 1.0]),
        ((1.1, 1.4), [1.4]),
        ((4.9, 5.1), [4.9, 5.1]),
        ((5.0, 5.3), [5.0, 5.3]),
    ],
)
def test_the_list_of_stalls_stays_short_and_keeps_those_that_count(
    silences_s: tuple[float, ...], kept_s: list[float]
) -> None:
    ears, at_s = HeartbeatTracker(("ams",)), 10.0
    for sequence, silence_s in enumerate((1.0, *silences_s)):
        ticked(ears, at_s, at_s + silence_s)
        at_s += silence_s
        ears.record_heartbeat("ams", HeartbeatChannel.FENCE, at_s, (1.0, sequence))
    assert [each.lasted_s for each in ears.snapshot(at_s).stalls] == kept_s


def test_a_datagram_that_is_lost_beside_a_stall_does_not_hide_it() -> None:
    assert stalls_after((1.0, 11), HeartbeatChannel.AGENT_UDP) == (HostStall("ams", 12.0, 2.0),)
