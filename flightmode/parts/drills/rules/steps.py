"""Takes a drill from phase to phase.

Every steward asks `step`, and stores its answer by a compare-and-swap.  So any of them may die,
and a step that is repeated or comes late changes nothing.  The target alone takes the step into
the fault, and makes the fault only if its own swap has succeeded.
"""

import math
from dataclasses import dataclass, replace
from typing import Final

from flightmode.model.drill import (
    WITH_FAULT,
    Drill,
    Drills,
    Kind,
    Phase,
    Plan,
    Reason,
    Request,
    Result,
    Verdict,
    WriterOrders,
)
from flightmode.model.duration import duration
from flightmode.parts.drills.rules import evidence, verdict
from flightmode.parts.drills.rules.guard import UNSEEN, unwell
from flightmode.parts.drills.rules.look import Look
from flightmode.parts.drills.rules.plan import plan_of
from flightmode.parts.drills.rules.results import with_recent

GUARD_S: Final = 120.0
READY_S: Final = 60.0
BACK_S: Final = 600.0
COUNT_S: Final = 45.0
LATE_S: Final = 60.0
"""A drill that nobody has looked at for this long after a deadline proves nothing."""
_START_S: Final = 20.0
"""The fault begins within this time of its order, or never."""
ON_A_NODE: Final = WITH_FAULT - {Kind.ENTRY}
"""The drills whose fault the target's steward makes."""


@dataclass(frozen=True, slots=True)
class Turn:
    """What one steward knows when it takes a step."""

    me: str
    wall_s: float
    look: Look | None
    """None if no API answers."""
    obstacle: str = ""
    """Why this machine can't make the running drill's fault."""


@dataclass(frozen=True, slots=True)
class Step:
    """The next value of the record, and what goes with it."""

    drills: Drills
    begins: bool = False
    """Whether the fault, or the work of `restore` and `alert`, begins with this step."""
    result: Result | None = None


def accepted(drills: Drills, request: Request, wall_s: float) -> Drills:
    """Begin the next drill of a request."""
    kind, rest = request.kinds[0], replace(request, kinds=request.kinds[1:])
    deadline_s = min(wall_s + GUARD_S, request.expires_wall_s)
    drill = Drill(f"{request.id}-{kind}", request.id, Plan(kind), Phase.GUARD, wall_s, deadline_s)
    scheduled_s = wall_s if request.scheduled else drills.scheduled_wall_s
    return replace(drills, request=rest, running=drill, scheduled_wall_s=scheduled_s)


def step(drills: Drills, turn: Turn) -> Step:
    """Return the next step.  Its `drills` are the same if there is nothing to do yet."""
    drill, request = drills.running, drills.request
    if drill is None or request is None:
        return Step(drills)
    if drill.fault_wall_s is None:
        return _before_fault(drills, drill, request, turn)
    if turn.wall_s > drill.deadline_wall_s + LATE_S or _clock_jumped(drill, turn):
        late = _cut_short(drill, Verdict.UNKNOWN, "no steward could follow the drill to its end")
        # The time in which nobody looked must not count as the drill's.
        turn = replace(turn, wall_s=drill.deadline_wall_s)
        return _ended(drills, late, turn, *verdict.verdict(late, turn.look))
    if request.aborted_by:
        drill = _cut_short(drill, Verdict.ABORTED, f"{request.aborted_by} aborted it")
    if drill.plan.kind not in WITH_FAULT:
        return _work(drills, drill, turn)
    if is_target(drill, turn.me):
        # It has just been away, so its picture of the others is not to be trusted.
        return Step(drills)
    return _after_fault(drills, drill, turn)


def is_target(drill: Drill, node: str) -> bool:
    """Whether that node's steward makes the fault."""
    return drill.plan.kind in ON_A_NODE and drill.plan.target == node


def is_fault_wanted(drills: Drills) -> bool:
    """Whether the running drill's fault may be on.  If not, its machine ends it."""
    drill, request = drills.running, drills.request
    if drill is None or request is None or request.aborted_by:
        return False
    return drill.phase is Phase.FAULT and drill.ending is None


def not_made(drills: Drills, turn: Turn, why: str) -> Step:
    """End the drill, because the target has certainly not made the fault."""
    assert drills.running is not None
    return _refused(drills, replace(drills.running, fault_wall_s=None), turn, (Reason(why),))


def orders_for(drills: Drills, proxy: str, wall_s: float) -> WriterOrders:
    """Return what that proxy's writer has to do."""
    drill = drills.running
    if drill is None or drill.plan.kind not in WITH_FAULT or drill.phase is Phase.GUARD:
        return WriterOrders()
    for_s = drill.deadline_wall_s + LATE_S - wall_s
    if for_s <= 0 or (drill.phase is not Phase.READY and proxy not in drill.writers):
        return WriterOrders()
    plan = drill.plan
    return WriterOrders(drill.id, plan.kind, plan.target, drill.phase is Phase.COUNT, for_s)


# ------------------------------------------------------------------------- before the fault


def _before_fault(drills: Drills, drill: Drill, request: Request, turn: Turn) -> Step:
    look = turn.look
    if request.aborted_by:
        why = f"{request.aborted_by} aborted it, and nothing was touched"
        return _ended(drills, drill, turn, Verdict.ABORTED, why)
    if turn.wall_s > drill.deadline_wall_s or _clock_jumped(drill, turn):
        late = Reason(drill.why or "no steward took it up in time", "flightmode logs --steward")
        return _refused(drills, drill, turn, drill.plan.refusals or (late,))
    if look is None or look.node != turn.me:
        return Step(drills)
    plan = plan_of(drill.plan.kind, look, drills, scheduled=request.scheduled)
    if plan.not_applicable:
        return _ended(drills, drill, turn, Verdict.NOT_APPLICABLE, plan.not_applicable)
    if drill.phase is Phase.GUARD:
        return _guard(drills, replace(drill, plan=plan), request, turn, look)
    if plan.kind in ON_A_NODE and not is_target(drill, turn.me):
        return Step(drills)
    changed = look.state is not None and look.state.term != drill.term
    if changed or turn.obstacle or (not plan.refusals and plan.target != drill.plan.target):
        reason = Reason(turn.obstacle or "the roles have just changed")
        return _refused(drills, drill, turn, (reason,))
    drill = replace(drill, plan=replace(drill.plan, refusals=plan.refusals))
    if plan.refusals:
        return Step(replace(drills, running=drill))
    return _ready(drills, drill, turn, look)


def _guard(drills: Drills, drill: Drill, request: Request, turn: Turn, look: Look) -> Step:
    plan = drill.plan
    if plan.refusals or look.state is None:
        waits = [each.wait_s for each in plan.refusals if each.wait_s is not None]
        until_s = turn.wall_s + max(waits) + GUARD_S if waits else 0.0
        until_s = max(drill.deadline_wall_s, min(until_s, request.expires_wall_s))
        why = (*plan.refusals, UNSEEN)[0].what
        why += f" (at most {math.ceil(max(waits) / 60)} min more)" if waits else ""
        return Step(replace(drills, running=replace(drill, deadline_wall_s=until_s, why=why)))
    drill = replace(drill, term=look.state.term, leader=look.state.leader)
    if plan.kind not in WITH_FAULT:
        return _begun(drills, drill, turn, plan.limit_s or 0.0)
    if plan.kind in ON_A_NODE and not is_target(drill, turn.me):
        why = f"the steward of {plan.target} has not answered"
        return Step(replace(drills, running=replace(drill, why=why)))
    if turn.obstacle:
        reason = Reason(f"{turn.me} can't make the fault: {turn.obstacle}", "flightmode provision")
        return _refused(drills, drill, turn, (reason,), goes_on=True)
    until_s = min(turn.wall_s + READY_S, request.expires_wall_s)
    ready = replace(drill, phase=Phase.READY, deadline_wall_s=until_s, why="no writer has started")
    return Step(replace(drills, running=ready))


def _ready(drills: Drills, drill: Drill, turn: Turn, look: Look) -> Step:
    found = [each for each in look.writers if each.drill == drill.id]
    ready = tuple(sorted(each.proxy for each in found if each.writes))
    failing = [each for each in found if not each.writes and each.problem]
    if failing:
        why = f"the writer on {failing[0].proxy} can't write: {failing[0].problem}"
        return Step(replace(drills, running=replace(drill, why=why)))
    unserved = [e for e in found if e.web_requests is not None and e.web_failed == e.web_requests]
    if unserved:
        why = f"the writer on {unserved[0].proxy} has got no page from the website"
        why += f" ({unserved[0].problem})" if unserved[0].problem else ""
        return Step(replace(drills, running=replace(drill, why=why)))
    if not ready:
        return Step(replace(drills, running=drill))
    # A proxy that is left out could pause for long or lose rows, and the drill would still pass.
    if late := sorted({*look.proxies, *(each.proxy for each in found)} - set(ready)):
        why = f"the writer on {late[0]} has not started. An older release of the proxy has none"
        return Step(replace(drills, running=replace(drill, why=why)))
    drill = replace(drill, writers=ready)
    if over := evidence.over_limit(drill, look):
        return _refused(drills, drill, turn, (Reason(f"{over}, even without a fault"),))
    plan = drill.plan
    return _begun(drills, drill, turn, max(plan.fault_s, plan.limit_s or 0.0) + _START_S)


def _begun(drills: Drills, drill: Drill, turn: Turn, for_s: float) -> Step:
    drill = replace(drill, phase=Phase.FAULT, fault_wall_s=turn.wall_s, why="")
    drill = replace(drill, deadline_wall_s=turn.wall_s + for_s)
    return Step(replace(drills, running=drill), begins=True)


# ------------------------------------------------------------------------- after the fault


def _after_fault(drills: Drills, drill: Drill, turn: Turn) -> Step:
    look, wall_s = turn.look, turn.wall_s
    assert drill.fault_wall_s is not None
    is_over = wall_s >= drill.deadline_wall_s
    has_run = wall_s >= drill.fault_wall_s + drill.plan.fault_s
    if drill.phase is Phase.COUNT:
        if (is_over and look is not None) or not verdict.uncounted(drill, look):
            return _ended(drills, drill, turn, *verdict.verdict(drill, look))
        return Step(replace(drills, running=drill))
    if look is not None:
        drill = replace(drill, is_bypassed=evidence.is_bypassed(drill, look))
        if found := evidence.trouble(drill, look):
            drill = _cut_short(drill, *found)
    if drill.phase is Phase.FAULT:
        if look is not None and not drill.seen and not is_over:
            drill = replace(drill, seen=evidence.seen(drill, look))
        # Unseen, the fault may still begin.  The cluster would look healthy, and get a second one.
        if is_over or (drill.seen and has_run):
            drill = replace(drill, phase=Phase.BACK, deadline_wall_s=wall_s + BACK_S)
    elif look is not None and not unwell(look):
        drill = replace(_to_count(drill, wall_s), whole_wall_s=wall_s)
    elif is_over and look is not None and look.state is not None:
        why = f"the cluster was not healthy after {duration(BACK_S)}: {unwell(look)[0].what}"
        drill = _to_count(_cut_short(drill, Verdict.FAILED, why), wall_s)
    return Step(replace(drills, running=drill))


def _to_count(drill: Drill, wall_s: float) -> Drill:
    return replace(drill, phase=Phase.COUNT, deadline_wall_s=wall_s + COUNT_S)


def _work(drills: Drills, drill: Drill, turn: Turn) -> Step:
    """Wait for the rehearsal, or for the answers to the test alarm."""
    look, is_over = turn.look, turn.wall_s >= drill.deadline_wall_s
    if drill.ending is not None:
        return _ended(drills, drill, turn, drill.ending, drill.why)
    if look is None:
        return Step(drills)
    done, limit = replace(drill, whole_wall_s=turn.wall_s), duration(drill.plan.limit_s or 0.0)
    if drill.plan.kind is Kind.ALERT:
        silent = ", ".join(each for each in look.policy.people if each not in look.answered)
        if look.answered and not silent:
            return _ended(drills, done, turn, Verdict.PASSED, "everyone answered the test alarm")
        if is_over:
            why = f"{silent or 'people'} did not answer the test alarm within {limit}"
            return _ended(drills, drill, turn, Verdict.FAILED, why)
        return Step(replace(drills, running=replace(drill, why=f"{silent} must press the button")))
    last = None if look.backups is None else look.backups.rehearsal
    if last is not None and last.wish == drill.id:
        if last.problem is not None:
            return _ended(drills, drill, turn, Verdict.FAILED, last.problem)
        why = f"{last.node} restored the backups, and read all data"
        return _ended(drills, done, turn, Verdict.PASSED, why)
    if is_over:
        return _ended(drills, drill, turn, Verdict.UNKNOWN, f"no restore ended within {limit}")
    return Step(drills)


# ------------------------------------------------------------------------- the end


def _clock_jumped(drill: Drill, turn: Turn) -> bool:
    return turn.wall_s < drill.began_wall_s - LATE_S


def _cut_short(drill: Drill, ending: Verdict, why: str) -> Drill:
    """Record the first reason to end.  Only a failure replaces another one."""
    replaces = ending is Verdict.FAILED and drill.ending is not Verdict.FAILED
    return replace(drill, ending=ending, why=why) if drill.ending is None or replaces else drill


def _refused(
    drills: Drills, drill: Drill, turn: Turn, reasons: tuple[Reason, ...], *, goes_on: bool = False
) -> Step:
    drill = replace(drill, plan=replace(drill.plan, refusals=reasons))
    return _ended(drills, drill, turn, Verdict.REFUSED, reasons[0].what, goes_on=goes_on)


def _ended(
    drills: Drills, drill: Drill, turn: Turn, found: Verdict, why: str, *, goes_on: bool = False
) -> Step:
    """Store the result, and begin the request's next drill if all is well."""
    request, plan = drills.request, drill.plan
    assert request is not None
    result = Result(
        drill.id,
        plan.kind,
        found,
        why,
        drill.began_wall_s,
        turn.wall_s,
        request.id,
        request.asked_by,
        request.scheduled,
        plan.target,
        drill.fault_wall_s,
        plan.limit_s,
        verdict.figures(drill, turn.look),
        plan.refusals if found is Verdict.REFUSED else (),
        drill.failover_term if drill.seen else 0,
    )
    after = replace(with_recent(drills, result), request=None, running=None)
    goes_on = goes_on or found in (Verdict.PASSED, Verdict.NOT_APPLICABLE)
    if goes_on and request.kinds and not request.aborted_by:
        after = accepted(after, request, turn.wall_s)
    return Step(after, result=result)
