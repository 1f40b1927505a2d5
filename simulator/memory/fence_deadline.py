"""The primary's permission: the rule of rust/fence/src/deadline.rs, in Python.

The simulator's fence uses it, so that the simulator's results hold for the real fence.
tests/contract/test_fence.py tests both in the same way.
"""

import math
from dataclasses import dataclass
from enum import StrEnum

from flightmode.errors import FenceRefused

JUMP_S = 0.5
"""How far the two clocks may move apart since a deadline began to count and mean nothing (S1)."""


class Grant(StrEnum):
    """What was granted."""

    NOTHING = "none"
    ARMED = "armed"
    LIFTED = "lifted"


@dataclass(slots=True)
class Permission:
    """The permission of one node.  Raises FenceRefused where a grant is not taken."""

    term: int = 0
    grant: Grant = Grant.NOTHING
    until_s: float = 0.0
    ended: str | None = None
    """Why it is not in force any more: deadline | clock jump | void"""
    not_stopped: bool = False
    """What ran as a primary when it ended may still live."""
    _apart_s: float | None = None
    """How far the wall clock was ahead of CLOCK_BOOTTIME at the last look."""
    _settled_s: float | None = None
    """The same at the grant before the one in force, or at the last jump since: short standstills
    add up.  Not at that grant itself, for it counts from a moment before."""
    _granted_s: float | None = None
    """The same at the last grant, or at the last jump since."""
    _jumped_s: float = -math.inf
    """When they were last seen to have moved apart."""
    _jumped: bool = False
    """The deadline is earlier than it was granted."""

    @property
    def deadline_s(self) -> float | None:
        """The instant at which somebody must look again."""
        return self.until_s if self.grant is Grant.ARMED and self.ended is None else None

    def allows(self, term: int, now_s: float) -> bool:
        granted = self.grant is Grant.LIFTED or (self.grant is Grant.ARMED and now_s < self.until_s)
        return granted and self.ended is None and term == self.term

    def look(self, now_s: float, wall_s: float, *, primary: bool) -> str | None:
        """Look at both clocks, BEFORE any request is served; why it has just ended, if it has."""
        stood_s = self._stood_s(wall_s - now_s)
        if stood_s:
            self._jumped_s = now_s
        if self.deadline_s is None:
            return None
        self.until_s -= stood_s
        self._jumped |= stood_s > 0
        if now_s < self.until_s:
            return None
        return self.end("clock jump" if self._jumped else "deadline", primary=primary)

    def _stood_s(self, apart_s: float) -> float:
        """For how long this machine may have stood still since what is granted began to count, if
        that is not known yet."""
        self._apart_s = apart_s
        if self._settled_s is None:
            self._settled_s = self._granted_s = apart_s
        moved_s = abs(apart_s - self._settled_s)
        if moved_s <= JUMP_S:
            return 0.0
        self._settled_s = self._granted_s = apart_s
        return moved_s

    def extend(self, term: int, deadline_s: float, now_s: float, counted_s: float | None = None) -> None:
        """`counted_s`: from when that was counted."""
        if not math.isfinite(deadline_s):
            raise FenceRefused("bad_request", "the deadline is not a finite number")
        if counted_s is not None and counted_s < self._jumped_s:
            raise FenceRefused("stood_still", "this machine may have been frozen since the deadline was computed")
        self._may_grant(term)
        in_force = term == self.term and self.ended is None and self.grant is not Grant.NOTHING
        if deadline_s <= now_s and not in_force:
            late_s = now_s - deadline_s
            raise FenceRefused("past_deadline", f"the deadline passed {late_s:.3f} s ago")
        self._set(term, Grant.ARMED, deadline_s)

    def lift(self, term: int) -> None:
        self._may_grant(term)
        self._set(term, Grant.LIFTED)

    def follow(self, term: int) -> None:
        """Somebody else leads in this term: what was granted for an older one is over."""
        self._may_grant(term)
        if term > self.term:
            self._set(term, Grant.NOTHING)

    def end(self, why: str, *, primary: bool) -> str:
        self.ended = why
        self.not_stopped |= primary
        return why

    def stopped(self) -> None:
        """Everything that ran is gone: a new grant may be taken."""
        self.not_stopped = False

    def _set(self, term: int, grant: Grant, until_s: float = 0.0) -> None:
        self.term, self.grant, self.until_s, self.ended = term, grant, until_s, None
        self._jumped = False
        self._settled_s, self._granted_s = self._granted_s, self._apart_s

    def _may_grant(self, term: int) -> None:
        if term < self.term:
            raise FenceRefused("older_term", f"the fence is already in term {self.term}")
        if self.not_stopped:
            raise FenceRefused("not_stopped", "the last permission's server has not stopped yet")
