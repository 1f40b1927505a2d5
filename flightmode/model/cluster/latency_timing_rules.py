"""What the round trip between two nodes costs, and which timings it needs."""

import math
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from flightmode.model.cluster.heartbeat import RoundTrip

if TYPE_CHECKING:
    from flightmode.model.cluster.policy import Policy

NEAR_S: Final = 0.005
"""Below this round trip, nodes count as being in one place."""
FARTHEST_S: Final = 0.15
"""A call to etcd has one second.  With a new connection it takes five round trips, and a lost
packet one more."""
_RETRANSMIT_S: Final = 0.2
"""TCP waits for this long, plus a round trip, before it sends a lost packet again."""


def longest_round_trip_s(round_trips: Iterable[RoundTrip]) -> float:
    """The longest of the round trips; 0 if there is none."""
    return max((each.ms for each in round_trips), default=0) / 1e3


def packet_loss_delay_s(round_trip_s: float) -> float:
    """How much later data arrives if one packet of it is lost."""
    return round_trip_s + _RETRANSMIT_S


def find_too_short_timings(policy: Policy, round_trip_s: float) -> dict[str, float]:
    """Return the settings of [timing] that don't fit the round trip, each with its least value.

    A call to etcd takes two round trips: one to its leader, and one from there to a majority.
    """
    if round_trip_s < NEAR_S:
        return {}
    call_s, lost_s = 2 * round_trip_s, packet_loss_delay_s(round_trip_s)
    least = {
        # A call may take a fifth of the ttl.
        "ttl_s": 5 * (call_s + lost_s),
        # A leader reads, renews and then publishes its record.
        "member_fresh_s": policy.renew_every_s + 3 * call_s + lost_s,
        # A standby ends its iteration (two calls), reads, detaches, reads and claims.
        "handover_patience_s": 5 * call_s + lost_s,
        # The same packet may be lost twice, and TCP then waits twice as long.
        "standby_silent_s": round_trip_s + 3 * lost_s,
    }
    rounded = {name: math.ceil(round(10 * least_s, 6)) / 10 for name, least_s in least.items()}
    return {name: each_s for name, each_s in rounded.items() if getattr(policy, name) < each_s}


def describe_commit_latency(primary: str, standby: str, round_trip_s: float) -> str:
    """Say what the round trip between the two database nodes costs each commit."""
    between = f"the round trip between {primary} and {standby}"
    if round_trip_s < 0.001:
        return f"{between} is under 1 ms: it hardly delays a commit"
    return (
        f"{between} is {round_trip_s * 1e3:.0f} ms: each commit takes that much longer, so one "
        f"connection makes at most {1 / round_trip_s:.0f} commits a second"
    )
