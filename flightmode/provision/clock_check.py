"""Decides which clock is wrong when a host's clock differs from ours.  Pure."""

from collections.abc import Sequence
from dataclasses import dataclass

CLOCK_OFF_S = 2.0
"""Certificates and people depend on wall clocks.  Leases don't."""
SYNCHRONISED = "timedatectl show --property=NTPSynchronized --value"
"""A shell command that prints `yes` where a time server keeps the clock right."""


@dataclass(frozen=True, slots=True)
class Ahead:
    """How far a host's clock is ahead of ours.

    It was read at some time between our request and the answer, so only two bounds are known.
    """

    least_s: float
    most_s: float

    @property
    def surely_s(self) -> float:
        """The offset within the bounds that is closest to zero."""
        return min(max(0.0, self.least_s), self.most_s)

    @property
    def differs(self) -> bool:
        return abs(self.surely_s) > CLOCK_OFF_S

    def beyond(self, other: "Ahead") -> "Ahead":
        """How far it is ahead of that clock."""
        return Ahead(self.least_s - other.most_s, self.most_s - other.least_s)


@dataclass(frozen=True, slots=True)
class Clock:
    """A host's clock."""

    name: str
    ahead: Ahead
    synchronised: bool = False


def right_ones(clocks: Sequence[Clock]) -> Sequence[Clock]:
    """Return the hosts that show that our own clock is wrong.  Empty if nothing shows that.

    No host may agree with us, and the synchronised hosts must agree with each other.  If none is
    synchronised, there must be several hosts, and all must agree.
    """
    if not all(each.ahead.differs for each in clocks):
        return ()
    right = [each for each in clocks if each.synchronised] or (clocks if len(clocks) > 1 else ())
    differ = any(one.ahead.beyond(other.ahead).differs for one in right for other in right)
    return () if differ else right


def ours_is_wrong(right: Sequence[Clock]) -> str:
    """Build the message that our clock is wrong.  `right` comes from `right_ones`."""
    off_s, names = right[0].ahead.surely_s, ", ".join(each.name for each in right)
    why = "Their clocks agree"
    if right[0].synchronised:
        why = (
            f"{'Their clocks are' if len(right) > 1 else 'Its clock is'} synced with a time server"
        )
    return (
        f"the clock of this machine, where you typed the command, is {abs(off_s):.1f} s "
        f"{'behind' if off_s > 0 else 'ahead of'} the time on {names}. {why}, so set the clock "
        "here: `sudo timedatectl set-ntp true`"
    )
