"""Shrinks a plan that breaks an invariant to a small one that still breaks it."""

from collections.abc import Callable, Iterator
from dataclasses import fields, replace

from simulator.conditions import fair
from simulator.fault import Fault
from simulator.run import Plan, run

_RUNS = 300
"""The most runs that shrinking a plan may take."""


def shrunk(plan: Plan) -> Plan:
    """The smallest plan found that breaks the same invariant first; `plan`, if it breaks none."""
    broken = first_broken(plan)
    if broken is None:
        return plan
    return smaller(plan, _simpler, lambda each: first_broken(each) == broken)


def first_broken(plan: Plan) -> str | None:
    violations = run(plan).violations
    return violations[0].invariant if violations else None


def smaller[T](whole: T, simpler: Callable[[T], Iterator[T]], fails: Callable[[T], bool], *, runs: int = _RUNS) -> T:
    """Take away what is not needed, until nothing more can be taken away, or after `runs` tries.

    `simpler`: what has less in it, and that with much less first.
    """
    left = runs
    while left > 0:
        for each in simpler(whole):
            left -= 1
            if fails(each):
                whole = each
                break
            if left <= 0:
                break
        else:
            break
    return whole


def _simpler(plan: Plan) -> Iterator[Plan]:
    """Plans with less in them, those with much less first."""
    for faults in _fewer(plan.faults):
        yield replace(plan, faults=faults)
    if plan.left_out:
        yield replace(plan, left_out="")
    for after in _fewer(plan.after):
        yield replace(plan, after=after)
    if plan.then:
        yield replace(plan, then="")
    if plan.weather != fair():
        yield replace(plan, weather=fair())
        for each in fields(fair()):
            kind = getattr(fair(), each.name)
            if getattr(plan.weather, each.name) != kind:
                yield replace(plan, weather=replace(plan.weather, **{each.name: kind}))
    last_s = max((fault.at_s + fault.lasts_s for fault in plan.faults), default=0.0)
    if last_s + 5.0 < plan.lasts_s:
        yield replace(plan, lasts_s=last_s + 5.0)


def _fewer(faults: tuple[Fault, ...]) -> Iterator[tuple[Fault, ...]]:
    """Without a half, a quarter, … one of them."""
    size = len(faults)
    while size > 1:
        size = (size + 1) // 2
        for begin in range(0, len(faults), size):
            yield (*faults[:begin], *faults[begin + size :])
    if len(faults) == 1:
        yield ()
