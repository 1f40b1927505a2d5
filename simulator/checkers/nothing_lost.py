"""I2, I3, S8: what clients were told or shown is in the history of every later leader."""

from collections.abc import Iterator

from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import FORCED, Violation
from simulator.checkers.forced_failover import Overruled
from simulator.history import Acknowledged, BecamePrimary, Forgot, History, Restored, Seen, Standing, StateChanged


def nothing_acknowledged_is_lost(history: History, policy: Policy) -> Iterator[Violation]:
    """I2, I3, S8: what clients were told or shown is in every later leader's WAL.

    A person who forces a failover accepts that the new leader lacks some of it, unless that node
    was in the sync set.  They also accept what the old leader tells clients until it learns of the
    failover.  A person who restores the leader's data accepts what that lacks, but only once the
    leader has given up the standby.  A row that a disk forgets must be kept if a machine has it that
    the next primary must wait for.  The other ones are left to `reachable_copies.py`.
    """
    kept: dict[int, str] = {}
    given_up: set[int] = set()
    claimed: StateChanged | None = None
    overruled = Overruled()
    restored: Restored | None = None
    for fact in history.facts:
        overruled.heard(fact)
        match fact:
            case StateChanged(new=ClusterState() as new) if fact.holds is not None:
                claimed = fact
                counted_on = fact.old is not None and new.leader in fact.old.sync
                if FORCED in new.reason and not counted_on:
                    kept = {row: how for row, how in kept.items() if row in fact.holds}
            case Forgot():
                given_up |= fact.rows - fact.awaited
                kept = {row: how for row, how in kept.items() if row not in given_up}
            case Restored():
                restored = fact
            case StateChanged(new=ClusterState(sync=()) as new) if restored is not None:
                if new.leader == restored.node:
                    kept = {row: how for row, how in kept.items() if row in restored.holds}
                restored = None
            case Acknowledged() if fact.row in given_up:
                # The answer was on its way when the disk forgot the row.
                continue
            case Acknowledged() | Seen():
                others = not _of_leader(fact.node, claimed)
                if others and overruled.excuses(fact.node, fact.at_s):
                    continue
                how = "acknowledged" if isinstance(fact, Acknowledged) else "shown"
                yield from _too_late(fact, how, claimed)
                kept[fact.row] = f"{how} by {fact.node} at {fact.at_s:.3f}"
            case BecamePrimary() if _of_leader(fact.node, claimed) or not overruled.excuses(fact.node, fact.at_s):
                yield from _missing(fact.at_s, fact.node, kept, fact.holds)
            case Standing(state=ClusterState(leader=leader)) if leader == fact.node:
                yield from _missing(fact.at_s, fact.node, kept, fact.holds)
            case _:
                pass


def _of_leader(node: str, claimed: StateChanged | None) -> bool:
    return claimed is None or claimed.new is None or claimed.new.leader == node


def _too_late(fact: Acknowledged | Seen, how: str, claimed: StateChanged | None) -> Iterator[Violation]:
    """Report a row from another node than the leader, which the leader lacked when it took over."""
    if _of_leader(fact.node, claimed) or claimed is None or claimed.holds is None:
        return
    if fact.row not in claimed.holds:
        leader = claimed.new.leader if claimed.new is not None else "nobody"
        what = f"row {fact.row} was {how} by {fact.node} after {leader} took over"
        yield Violation(fact.at_s, "I3", what)


def _missing(at_s: float, node: str, kept: dict[int, str], holds: frozenset[int]) -> Iterator[Violation]:
    lost = sorted(set(kept) - holds)
    if lost:
        what = f"{node} leads without {len(lost)} rows, first {lost[0]} ({kept[lost[0]]})"
        invariant = "I2" if any("acknowledged" in kept[row] for row in lost) else "S8"
        yield Violation(at_s, invariant, what)
