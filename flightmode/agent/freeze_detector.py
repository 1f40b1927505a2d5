"""Detects that this machine was frozen, which invalidates its earlier permissions (S1).

A paused virtual machine misses the time in which other nodes count its silence, and so does its
CLOCK_BOOTTIME. The wall clock is corrected when it wakes. The fence detects this itself: it moves
its deadline earlier by that amount, and refuses any deadline counted from before the freeze. This
module covers what the agent still holds: a renewal or promise requested before the freeze. The
agent discards it and requests a new one at once, while some time is left.
"""

from flightmode.agent.clock import Clock

# The same threshold as the fence's. Normal drift between the two clocks is far smaller.
_JUMP_S = 0.5
_EVER_S = -1e9


class FreezeDetector:
    """Detects jumps of the wall clock.

    It is sampled often, so that a gradual correction is no jump.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._apart_s = clock.wall_s() - clock.now_s()
        self.since_s = _EVER_S
        """The `now_s` of the last freeze.  Renewals and promises requested earlier are void."""

    def record_freeze(self) -> None:
        """Record a freeze that the fence has reported.

        The fence adds up small jumps.  `check_clock_jump` misses them: it compares only consecutive samples.
        """
        self.since_s = self._clock.now_s()

    def check_clock_jump(self) -> float:
        """Check whether the wall clock has jumped since the last call, and return `since_s`."""
        now_s = self._clock.now_s()
        apart_s = self._clock.wall_s() - now_s
        if abs(apart_s - self._apart_s) > _JUMP_S:
            self.since_s = now_s
        self._apart_s = apart_s
        return self.since_s
