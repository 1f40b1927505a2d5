"""Decides which clock is wrong when a host's clock differs from ours.  Pure."""

from collections.abc import Sequence
from dataclasses import dataclass

CLOCK_OFF_S = 2.0
"""Certificates and people depend on wall clocks.  Leases don't."""
SYNCHRONISED = "timedatectl show --property=NTPSynchronized --value"
"""A shell command that prints `yes` where a time server keeps the clock right."""


@dataclass(frozen=True, slots=True)
class ClockOffset:
    """How far a host's clock is ahead of ours.

    It was read at some time between our request and the answer, so only two bounds are known.
    """

    least_s: float
    most_s: float

    @property
    def minimum_offset_s(self) -> float:
        """The offset within the bounds that is closest to zero."""
        return min(max(0.0, self.least_s), self.most_s)

    @property
    def is_significant(self) -> bool:
        return abs(self.minimum_offset_s) > CLOCK_OFF_S

    def relative_to(self, other: ClockOffset) -> ClockOffset:
        """How far it is ahead of that clock."""
        return ClockOffset(self.least_s - other.most_s, self.most_s - other.least_s)


@dataclass(frozen=True, slots=True)
class HostClock:
    """A host's clock."""

    name: str
    ahead: ClockOffset
    synchronised: bool = False


def clocks_disproving_ours(clocks: Sequence[HostClock]) -> Sequence[HostClock]:
    """Return the hosts that show that our own clock is wrong.  Empty if nothing shows that.

    No host may agree with us, and the synchronised hosts must agree with each other.  If none is
    synchronised, there must be several hosts, and all must agree.
    """
    if not all(each.ahead.is_significant for each in clocks):
        return ()
    right = [each for each in clocks if each.synchronised] or (clocks if len(clocks) > 1 else ())
    differ = any(one.ahead.relative_to(other.ahead).is_significant for one in right for other in right)
    return () if differ else right


def describe_wrong_local_clock(right: Sequence[HostClock]) -> str:
    """Build the message that our clock is wrong.  `right` comes from `clocks_disproving_ours`."""
    off_s, names = right[0].ahead.minimum_offset_s, ", ".join(each.name for each in right)
    why = "Their clocks agree"
    if right[0].synchronised:
        why = f"{'Their clocks are' if len(right) > 1 else 'Its clock is'} synced with a time server"
    return (
        f"the clock of this machine, where you typed the command, is {abs(off_s):.1f} s "
        f"{'behind' if off_s > 0 else 'ahead of'} the time on {names}. {why}, so set the clock "
        "here: `sudo timedatectl set-ntp true`"
    )
