"""Warns when the outside service does not take the heartbeat."""

from collections.abc import Iterator
from typing import Final

from flightmode.alert.signal import AlertLevel, AlertSignal
from flightmode.errors import HeartbeatLost
from flightmode.health.outside_heartbeat_rules import HeartbeatPing, ping_if_fresh

_AWAY_S: Final = 600.0
"""The service's own short outages are not worth a message."""


def heartbeat_signals(last: HeartbeatPing | None, wall_s: float) -> Iterator[AlertSignal]:
    """Yield a warning if the last heartbeat did not arrive."""
    ping = ping_if_fresh(last, wall_s)
    if ping is not None and ping.problem:
        yield AlertSignal(
            HeartbeatLost.code,
            "",
            AlertLevel.WARNING,
            "If all your machines fail, nobody may be told.",
            f"The outside heartbeat does not arrive: {ping.problem}.",
            f"flightmode explain {HeartbeatLost.code}",
            after_s=_AWAY_S,
        )
