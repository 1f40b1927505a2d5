"""Helpers that run given faults on one simulated cluster, and query the result.

ams leads from the beginning.  fra is its standby, and is in the sync set after a few seconds.
"""

from dataclasses import replace
from itertools import pairwise

from flightmode.model.cluster.cluster_state import ClusterState
from simulator.conditions import Weather, fair
from simulator.fault import Fault
from simulator.history import Acknowledged, PermissionEnded, StateChanged
from simulator.run import Plan, Result, run

AT_S = 20.0


def play(
    *faults: Fault,
    lasts_s: float = 50.0,
    weather: Weather | None = None,
    fast: bool = True,
    three: bool = False,
    backups: bool = False,
) -> Result:
    """Run a cluster with these faults, and assert that no invariant is violated."""
    kind = weather or fair()
    result = run(Plan(7, kind, faults, lasts_s, fast=fast, three=three, backups=backups))
    assert result.violations == [], story(result)
    for state in {each.new.term: each.new for each in result.history.of(StateChanged) if each.new}.values():
        assert state.cause == replace(state, cause=None).term_cause, "an older node must read the same cause"
    return result


def story(result: Result) -> str:
    lines = [f"{at_s:8.3f} {who:6} {what}" for at_s, who, what in result.history.story]
    return "\n".join([*map(str, result.violations), *lines])


def states(result: Result) -> list[tuple[float, ClusterState]]:
    """Return each change of term, leader, mode, handover or pause: its time and the new state."""
    found: list[tuple[float, ClusterState]] = []
    for fact in result.history.of(StateChanged):
        assert fact.new is not None
        if not found or _meaning(found[-1][1]) != _meaning(fact.new):
            found.append((fact.at_s, fact.new))
    return found


def _meaning(state: ClusterState) -> tuple[object, ...]:
    return state.term, state.leader, state.mode, state.handover, state.pause


def leaders(result: Result) -> list[str]:
    terms = {state.term: state.leader for _, state in states(result)}
    return [terms[term] for term in sorted(terms)]


def began_s(result: Result, term: int) -> float:
    return next(at_s for at_s, state in states(result) if state.term == term)


def gap_s(result: Result, after_s: float) -> float:
    """Return the longest gap between acknowledged commits, from just before `after_s` on."""
    times = [fact.at_s for fact in result.history.of(Acknowledged) if fact.at_s > after_s - 0.5]
    return max(late - early for early, late in pairwise(times))


def rules(result: Result, node: str) -> list[str]:
    return [what.partition(" ->")[0] for _, who, what in result.history.story if who == node]


def fenced(result: Result) -> list[PermissionEnded]:
    """Return the events in which a fence stopped a primary because its permission ended."""
    return [each for each in result.history.of(PermissionEnded) if each.primary]
