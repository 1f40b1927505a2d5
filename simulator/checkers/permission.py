"""I8: a primary's permission ends in time."""

from collections.abc import Iterator

from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import FORCED, Violation
from simulator.history import Extended, History, Promised, StateChanged, Stood

_SILENT = "has been silent"
_RATE = 1.03
# Two clocks of one machine differ in rate by up to so much (conditions.py), and that hides part of
# a stop: as much as they drifted since the fence looked last, which it does at its deadline at the
# latest.  A fence that is told nothing may not have looked for as long (seed 811199).
_DRIFT = 0.02


def permission_ends_in_time(history: History, policy: Policy) -> Iterator[Violation]:
    """I8: no deadline lies beyond what the last committed renewal allows.

    And what it is for: when somebody takes over from a silent leader, that has stopped.
    """
    last: dict[tuple[str, int, int], float] = {}
    paused_until: dict[int, float] = {}
    promises: dict[tuple[str, int], float] = {}
    stops: list[Stood] = []
    hidden_s = _DRIFT * policy.ttl_s
    for fact in history.facts:
        match fact:
            case StateChanged(new=ClusterState() as new):
                offered = fact.old is not None and fact.old.handover is not None
                forced = _forced_in_time(fact, promises)
                if fact.ran and (_SILENT in new.reason or offered or forced):
                    how = "by a handover" if offered else "by force" if forced else "by silence"
                    what = f"{fact.node} took over {how} and the old primary still runs"
                    yield Violation(fact.at_s, "I8", what)
                if new.leader == fact.node:
                    last[fact.node, fact.life, new.term] = fact.sent_s
                if new.pause is not None:
                    paused_until[new.term] = new.pause.until_wall_s
            case Promised():
                known_s = promises.get((fact.to, fact.term), 0.0)
                promises[fact.to, fact.term] = max(known_s, fact.until_s)
            case Stood():
                stops.append(fact)
            case Extended():
                sent_s = last.get((fact.node, fact.life, fact.term))
                allowed_s = -1.0
                if sent_s is not None:
                    # The others counted on while this machine stood still.
                    sent_s -= sum(stop.for_s - hidden_s for stop in stops if _since(sent_s, stop, fact))
                    allowed_s = sent_s + policy.ttl_s * (1 - policy.margin)
                if fact.term in paused_until:
                    paused_s = fact.now_s + paused_until[fact.term] - fact.wall_s + 1.0
                    allowed_s = max(allowed_s, paused_s)
                promised_s = promises.get((fact.node, fact.term), 0.0) - fact.at_s
                # Clocks differ in rate by less than the margin; that of the simulation has none.
                allowed_s = max(allowed_s, fact.now_s + promised_s * _RATE)
                if fact.deadline_s > allowed_s + 1e-6:
                    what = (
                        f"{fact.node} may run until {fact.deadline_s:.3f} of its clock in term "
                        f"{fact.term}; its last renewal allows {allowed_s:.3f}"
                    )
                    yield Violation(fact.at_s, "I8", what)
            case _:
                pass


def _forced_in_time(fact: StateChanged, promises: dict[tuple[str, int], float]) -> bool:
    """A person forced it, and all that the old leader was allowed has an end, and is over."""
    old, new = fact.old, fact.new
    if old is None or new is None or old.leader == new.leader or FORCED not in new.reason:
        return False
    promised_s = promises.get((old.leader, old.term), 0.0)
    return old.mode is CommitMode.SYNC and old.pause is None and promised_s < fact.at_s


def _since(sent_s: float, stop: Stood, extended: Extended) -> bool:
    """Whether the machine stood still after it had sent that.

    What was sent in the instant of the stop, by that clock, was sent as the machine went on.
    """
    same = (stop.node, stop.life) == (extended.node, extended.life)
    return same and stop.now_s > sent_s
