"""What the outside heartbeat may report, and whether it has arrived.  Pure."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from flightmode.errors import HeartbeatLost
from flightmode.health.finding import Finding, confirm, doubt, warn
from flightmode.model.hosts.api_and_ssh_address import STALE_S
from flightmode.model.monitoring.status import Status
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.traffic.customer_verdict import CustomerVerdict

HEARTBEAT_DUTY: Final = "heartbeat"
HURT: Final = "your customers' requests fail or hang"
NOBODY: Final = "no alarm would reach anybody"
_LATE_S: Final = 300.0
_AWAY_S: Final = 600.0
"""The service's own short outages are not worth a message."""


@dataclass(frozen=True, slots=True)
class HeartbeatPing:
    """The last heartbeat to the outside service."""

    wall_s: float
    every_s: float
    """The time between two heartbeats."""
    problem: str = ""
    """Why it did not arrive; empty: nothing went wrong."""
    withheld: str = ""
    """Why no success was reported; empty: it was."""


def check_heartbeat(ping: HeartbeatPing | None, wall_s: float, *, is_expected: bool = False) -> Iterator[Finding]:
    """Judge the last heartbeat.  An overdue report may be that of an address that was removed."""
    if ping is None or wall_s - ping.wall_s >= ping.every_s + _LATE_S:
        if is_expected:
            yield doubt("no node has sent the outside heartbeat recently", HeartbeatLost.hint)
    elif ping.problem:
        text = f"the outside heartbeat does not arrive: {ping.problem}"
        yield warn(HeartbeatLost, text, customers="If all your machines fail, nobody may be told.", after_s=_AWAY_S)
    elif ping.withheld:
        yield doubt(f"the outside heartbeat is suspended: {ping.withheld}", HeartbeatLost.hint)
    else:
        yield confirm(f"the outside service received a heartbeat {humanize_duration(max(wall_s - ping.wall_s, 0))} ago")


def reason_to_withhold_ping(status: Status | None) -> str:
    """Return why the heartbeat must not report success, or an empty string.

    Only `HURT` is certain enough to be reported as a failure.  A node without etcd may only be cut
    off, while the others serve and send their own heartbeats.
    """
    if status is None or status.age_s > STALE_S:
        return "no node reports a fresh status"
    if status.customers == CustomerVerdict.SERVED:
        return ""
    if CustomerVerdict.parse(status.customers).hurts_customers:
        return HURT if status.store_reachable else "your customers' requests seem to fail or hang"
    # The verdict is unknown or a planned maintenance.
    if status.writes is None or any(each.hurts for each in status.findings):
        return "no primary is known to accept writes"
    return ""
