"""A heartbeat as bytes: a JSON object, a newline, the HMAC-SHA256 of the object in hexadecimal.

The same form as the fence's own (rust/fence/src/heartbeat.rs), which knows no `process`.
"""

import hmac
import json
import math
from collections import OrderedDict
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final

from flightmode.heartbeat.last_heard import HeartbeatChannel

MAX_BYTES: Final = 1024
_LIVES: Final = 8
_PROCESSES: Final = {
    HeartbeatChannel.AGENT_UDP.value: HeartbeatChannel.AGENT_UDP,
    HeartbeatChannel.AGENT_TCP.value: HeartbeatChannel.AGENT_TCP,
    None: HeartbeatChannel.FENCE,
}


@dataclass(frozen=True, slots=True)
class HeartbeatMessage:
    """One heartbeat."""

    node: str
    channel: HeartbeatChannel
    started_s: float
    """When the sending process started, by its own clock.  It distinguishes restarts."""
    sequence: int


def encode_heartbeat(beat: HeartbeatMessage, key: bytes) -> bytes:
    """Encode and sign an agent's heartbeat."""
    said = {"node": beat.node, "process": beat.channel.value, "started_s": beat.started_s, "sequence": beat.sequence}
    return sign_message(said, key)


def decode_heartbeat(datagram: bytes, key: bytes) -> HeartbeatMessage | None:
    """Decode a heartbeat.  Returns None if it is malformed or not signed with our key."""
    said = verify_message(datagram, key)
    if said is None:
        return None
    try:
        channel = _PROCESSES[said.get("process")]
        node, started_s, sequence = said["node"], float(said["started_s"]), said["sequence"]
    except ValueError, KeyError, TypeError:
        return None
    fits = isinstance(node, str) and type(sequence) is int and math.isfinite(started_s)
    return HeartbeatMessage(node, channel, started_s, sequence) if fits else None


def sign_message(said: Mapping[str, object], key: bytes) -> bytes:
    """Encode an object as JSON, and append its signature."""
    body = json.dumps(said, separators=(",", ":")).encode()
    return body + b"\n" + _hmac_hex(body, key)


def verify_message(datagram: bytes, key: bytes) -> dict[str, Any] | None:
    """Decode a signed object.  Returns None if it is malformed or not signed with our key."""
    body, _, tag = datagram.rstrip(b"\n").partition(b"\n")
    if len(datagram) > MAX_BYTES or not hmac.compare_digest(_hmac_hex(body, key), tag):
        return None
    try:
        said = json.loads(body)
    except ValueError:
        return None
    return said if isinstance(said, dict) else None


def _hmac_hex(body: bytes, key: bytes) -> bytes:
    return hmac.digest(key, body, "sha256").hex().encode()


class ReplayGuard:
    """Accepts each heartbeat only once, so that a replayed one has no effect.

    A restarted process begins again at sequence 1 with another `started_s`.  That is the machine's
    uptime and doesn't grow across reboots, so runs can be told apart but not ordered.  A whole run
    that was recorded before this node began to listen can be replayed once.  That can hide a loss
    until the ttl is over and no longer, because heartbeats only inform.
    """

    def __init__(self, nodes: Collection[str]) -> None:
        self._nodes = nodes
        self._lives: dict[tuple[str, str], OrderedDict[float, int]] = {}

    def accept_if_new(self, node: str, kind: str, started_s: float, sequence: int) -> bool:
        """Whether the message is new, and from a known node."""
        if node not in self._nodes:
            return False
        lives = self._lives.setdefault((node, kind), OrderedDict())
        if sequence <= lives.get(started_s, 0):
            return False
        lives[started_s] = sequence
        lives.move_to_end(started_s)
        if len(lives) > _LIVES:
            lives.popitem(last=False)
        return True
