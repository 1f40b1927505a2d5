"""Tracks the nodes that a forced failover has overruled, and that can't know it yet.

A forced failover accepts the loss of what the old leader acknowledges until it learns of it.  That
leader may be cut off, and in mode solo without a deadline (docs/guarantees.md).
This excuses only that node.
"""

import math

from simulator.checkers.checker import FORCED
from simulator.history import BecamePrimary, Fact, PermissionEnded, StateChanged

# How long a process that was told to end at once may take to do so.
_ENDS_S = 0.1
# The fence waits that long before it sends SIGKILL (rust/fence/src/escalation.rs).  Sessions go on
# without their postmaster.
_QUIT_PATIENCE_S = 2.0


class Overruled:
    """Which nodes these are, fact by fact."""

    def __init__(self) -> None:
        self._until_s: dict[str, float] = {}
        self.passed_over: set[str] = set()
        """The nodes whose WAL is abandoned.
        They are cloned again, whatever their timeline's ID is."""
        self._leader = ""

    def heard(self, fact: Fact) -> None:
        """Take note of it, if it is about that."""
        match fact:
            case StateChanged(new=new) if new is not None:
                old, self._leader = fact.old, new.leader
                if old is not None and old.leader != new.leader and FORCED in new.reason:
                    self._until_s[old.leader] = math.inf
                    self.passed_over |= {old.leader, *new.passed_over}
            case PermissionEnded(primary=True) if fact.node in self._until_s:
                patience_s = _QUIT_PATIENCE_S if fact.hung else 0.0
                self._until_s[fact.node] = fact.at_s + patience_s + _ENDS_S
            case BecamePrimary() if fact.node == self._leader:
                self._until_s.pop(fact.node, None)
            case _:
                pass

    def excuses(self, node: str, at_s: float) -> bool:
        """Whether that node may still act as the leader that it was."""
        return at_s < self._until_s.get(node, 0.0)
