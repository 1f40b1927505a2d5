"""What the outside heartbeat may report, and whether it has arrived.  Pure."""

from dataclasses import dataclass
from typing import Final

from flightmode.model.api_and_ssh_address import STALE_S
from flightmode.model.customer_verdict import CustomerVerdict
from flightmode.model.format_duration import humanize_duration
from flightmode.model.status import Status

HEARTBEAT_DUTY: Final = "heartbeat"
HURT: Final = "your customers are hurt"
_LATE_S: Final = 300.0


@dataclass(frozen=True, slots=True)
class HeartbeatPing:
    """The last report of the duty `heartbeat`."""

    wall_s: float
    every_s: float
    problem: str = ""
    """Why it did not arrive."""
    withheld: str = ""
    """Why it reported no success."""

    @property
    def has_arrived(self) -> bool:
        return not self.problem and not self.withheld

    def describe(self, wall_s: float) -> str:
        if self.problem:
            return f"the outside heartbeat does not arrive: {self.problem}"
        if self.withheld:
            return f"the outside heartbeat is held back: {self.withheld}"
        return f"the outside service took a heartbeat {humanize_duration(max(wall_s - self.wall_s, 0))} ago"


def ping_if_fresh(ping: HeartbeatPing | None, wall_s: float) -> HeartbeatPing | None:
    """Return the report, unless the next one is overdue.  The address may have been removed."""
    return ping if ping is not None and wall_s - ping.wall_s < ping.every_s + _LATE_S else None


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
        return HURT if status.store_reachable else "your customers seem to be hurt"
    # The verdict is unknown or a planned maintenance, or the node is too old to have one.
    if status.writes is None or any(each.hurts for each in status.findings or ()):
        return "no primary is known to serve"
    return ""
