"""The interface to heartbeats, which only inform.

A heartbeat shows that its sender lived a moment ago.  A missing one proves nothing by itself: the
cause may be the network, a firewall, or a stall of this node.  Decisions by silence need more
evidence (decide/detect_leader_host_loss.py), and safety never depends on it (S3).

Peer leases travel the same way, but do matter for safety.  An answer counts only if it has the
random nonce of a question from this process, and it counts from when that question was sent.

`network.py` and the simulator implement it.  Both record what they hear in `last_heard.HeartbeatTracker`.
"""

from typing import Protocol

from flightmode.model.cluster.heartbeat import ReceivedHeartbeats
from flightmode.model.cluster.lease import PeerLease


class PeerLeases(Protocol):
    """Requests, gives and accepts promises (S6).  Heartbeats only carry them."""

    def promises_needed(self) -> tuple[int, tuple[str, ...]] | None:
        """Return the term for which promises are wanted, and from which nodes.

        None if none are.
        """

    def give_promise(self, node: str, term: int) -> float | None:
        """Give `node` a promise that counts from now, and return its duration.  None refuses it."""

    def accept_promise(self, leased: PeerLease) -> None:
        """Accept a promise that answers our own question."""


class HeartbeatService(Protocol):
    """Sends this node's heartbeats, and listens to those of the others."""

    @property
    def targets(self) -> tuple[str, ...]:
        """The numeric addresses that the fence is to send its own heartbeats to."""

    def received_heartbeats(self) -> ReceivedHeartbeats:
        """Return what was heard so far.  Never blocks or raises."""

    async def run(self, leases: PeerLeases) -> None:
        """Send and listen until cancelled.  Network errors are never raised."""
