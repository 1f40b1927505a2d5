"""Takes a drill from phase to phase.

Every steward asks `advance_drill`, and stores its answer by a compare-and-swap.  So any of them may die,
and a step that is repeated or comes late changes nothing.  The target alone takes the step into
the fault, and makes the fault only if its own swap has succeeded.
"""

import math
from dataclasses import dataclass, replace
from typing import Final

from flightmode.model.drills.drill import (
    WITH_FAULT,
    DrillKind,
    DrillPhase,
    DrillPlan,
    DrillRefusal,
    DrillRequest,
    DrillResultRecord,
    DrillsRecord,
    DrillVerdict,
    RunningDrill,
    WriterOrders,
)
from flightmode.model.text.format_duration import humanize_duration
from flightmode.parts.drills.rules import fault_evidence, verdict
from flightmode.parts.drills.rules.cluster_snapshot import DrillSnapshot
from flightmode.parts.drills.rules.plan import plan_drill
from flightmode.parts.drills.rules.preconditions import UNSEEN, list_health_problems
from flightmode.parts.drills.rules.result_retention import add_recent_result

GUARD_S: Final = 120.0
READY_S: Final = 60.0
BACK_S: Final = 600.0
COUNT_S: Final = 45.0
LATE_S: Final = 60.0
"""A drill that nobody has looked at for this long after a deadline proves nothing."""
_START_S: Final = 20.0
"""The fault begins within this time of its order, or never."""
ON_A_NODE: Final = WITH_FAULT - {DrillKind.ENTRY}
"""The drills whose fault the target's steward makes."""


@dataclass(frozen=True, slots=True)
class DrillStepInput:
    """What one steward knows when it takes a step."""

    me: str
    wall_s: float
    look: DrillSnapshot | None
    """None if no API answers."""
    obstacle: str = ""
    """Why this machine can't make the running drill's fault."""


@dataclass(frozen=True, slots=True)
class DrillStep:
    """The next value of the record, and what goes with it."""

    drills: DrillsRecord
    begins: bool = False
    """Whether the fault, or the work of `restore` and `alert`, begins with this step."""
    result: DrillResultRecord | None = None


def begin_next_drill(drills: DrillsRecord, request: DrillRequest, wall_s: float) -> DrillsRecord:
    """Begin the next drill of a request."""
    kind, rest = request.kinds[0], replace(request, kinds=request.kinds[1:])
    deadline_s = min(wall_s + GUARD_S, request.expires_wall_s)
    drill = RunningDrill(f"{request.id}-{kind}", request.id, DrillPlan(kind), DrillPhase.GUARD, wall_s, deadline_s)
    scheduled_s = wall_s if request.scheduled else drills.scheduled_wall_s
    return replace(drills, request=rest, running=drill, scheduled_wall_s=scheduled_s)


def advance_drill(drills: DrillsRecord, turn: DrillStepInput) -> DrillStep:
    """Return the next step.  Its `drills` are the same if there is nothing to do yet."""
    drill, request = drills.running, drills.request
    if drill is None or request is None:
        return DrillStep(drills)
    if drill.fault_wall_s is None:
        return _advance_before_fault(drills, drill, request, turn)
    if turn.wall_s > drill.deadline_wall_s + LATE_S or _has_clock_jumped(drill, turn):
        late = _record_early_end(drill, DrillVerdict.UNKNOWN, "no steward could follow the drill to its end")
        # The time in which nobody looked must not count as the drill's.
        turn = replace(turn, wall_s=drill.deadline_wall_s)
        return _end_drill(drills, late, turn, *verdict.judge_drill(late, turn.look))
    if request.aborted_by:
        drill = _record_early_end(drill, DrillVerdict.ABORTED, f"{request.aborted_by} aborted it")
    if drill.plan.kind not in WITH_FAULT:
        return _advance_faultless_drill(drills, drill, turn)
    if is_target(drill, turn.me):
        # It has just been away, so its picture of the others is not to be trusted.
        return DrillStep(drills)
    return _advance_after_fault(drills, drill, turn)


def is_target(drill: RunningDrill, node: str) -> bool:
    """Whether that node's steward makes the fault."""
    return drill.plan.kind in ON_A_NODE and drill.plan.target == node


def is_fault_wanted(drills: DrillsRecord) -> bool:
    """Whether the running drill's fault may be on.  If not, its machine ends it."""
    drill, request = drills.running, drills.request
    if drill is None or request is None or request.aborted_by:
        return False
    return drill.phase is DrillPhase.FAULT and drill.ending is None


def end_without_fault(drills: DrillsRecord, turn: DrillStepInput, why: str) -> DrillStep:
    """End the drill, because the target has certainly not made the fault."""
    assert drills.running is not None
    return _refuse_drill(drills, replace(drills.running, fault_wall_s=None), turn, (DrillRefusal(why),))


def writer_orders_for(drills: DrillsRecord, proxy: str, wall_s: float) -> WriterOrders:
    """Return what that proxy's writer has to do."""
    drill = drills.running
    if drill is None or drill.plan.kind not in WITH_FAULT or drill.phase is DrillPhase.GUARD:
        return WriterOrders()
    for_s = drill.deadline_wall_s + LATE_S - wall_s
    if for_s <= 0 or (drill.phase is not DrillPhase.READY and proxy not in drill.writers):
        return WriterOrders()
    plan = drill.plan
    return WriterOrders(drill.id, plan.kind, plan.target, drill.phase is DrillPhase.COUNT, for_s)


# ------------------------------------------------------------------------- before the fault


def _advance_before_fault(
    drills: DrillsRecord, drill: RunningDrill, request: DrillRequest, turn: DrillStepInput
) -> DrillStep:
    look = turn.look
    if request.aborted_by:
        why = f"{request.aborted_by} aborted it, and nothing was touched"
        return _end_drill(drills, drill, turn, DrillVerdict.ABORTED, why)
    if turn.wall_s > drill.deadline_wall_s or _has_clock_jumped(drill, turn):
        late = DrillRefusal(drill.why or "no steward took it up in time", "flightmode logs --steward")
        return _refuse_drill(drills, drill, turn, drill.plan.refusals or (late,))
    if look is None or look.node != turn.me:
        return DrillStep(drills)
    plan = plan_drill(drill.plan.kind, look, drills, scheduled=request.scheduled)
    if plan.not_applicable:
        return _end_drill(drills, drill, turn, DrillVerdict.NOT_APPLICABLE, plan.not_applicable)
    if drill.phase is DrillPhase.GUARD:
        return _advance_guard_phase(drills, replace(drill, plan=plan), request, turn, look)
    if plan.kind in ON_A_NODE and not is_target(drill, turn.me):
        return DrillStep(drills)
    changed = look.state is not None and look.state.term != drill.term
    if changed or turn.obstacle or (not plan.refusals and plan.target != drill.plan.target):
        reason = DrillRefusal(turn.obstacle or "the roles have just changed")
        return _refuse_drill(drills, drill, turn, (reason,))
    drill = replace(drill, plan=replace(drill.plan, refusals=plan.refusals))
    if plan.refusals:
        return DrillStep(replace(drills, running=drill))
    return _advance_ready_phase(drills, drill, turn, look)


def _advance_guard_phase(
    drills: DrillsRecord, drill: RunningDrill, request: DrillRequest, turn: DrillStepInput, look: DrillSnapshot
) -> DrillStep:
    plan = drill.plan
    if plan.refusals or look.state is None:
        waits = [each.wait_s for each in plan.refusals if each.wait_s is not None]
        until_s = turn.wall_s + max(waits) + GUARD_S if waits else 0.0
        until_s = max(drill.deadline_wall_s, min(until_s, request.expires_wall_s))
        why = (*plan.refusals, UNSEEN)[0].what
        why += f" (at most {math.ceil(max(waits) / 60)} min more)" if waits else ""
        return DrillStep(replace(drills, running=replace(drill, deadline_wall_s=until_s, why=why)))
    drill = replace(drill, term=look.state.term, leader=look.state.leader)
    if plan.kind not in WITH_FAULT:
        return _enter_fault_phase(drills, drill, turn, plan.limit_s or 0.0)
    if plan.kind in ON_A_NODE and not is_target(drill, turn.me):
        why = f"the steward of {plan.target} has not answered"
        return DrillStep(replace(drills, running=replace(drill, why=why)))
    if turn.obstacle:
        reason = DrillRefusal(f"{turn.me} can't make the fault: {turn.obstacle}", "flightmode provision")
        return _refuse_drill(drills, drill, turn, (reason,), goes_on=True)
    until_s = min(turn.wall_s + READY_S, request.expires_wall_s)
    ready = replace(drill, phase=DrillPhase.READY, deadline_wall_s=until_s, why="no writer has started")
    return DrillStep(replace(drills, running=ready))


def _advance_ready_phase(
    drills: DrillsRecord, drill: RunningDrill, turn: DrillStepInput, look: DrillSnapshot
) -> DrillStep:
    found = [each for each in look.writers if each.drill == drill.id]
    ready = tuple(sorted(each.proxy for each in found if each.writes))
    failing = [each for each in found if not each.writes and each.problem]
    if failing:
        why = f"the writer on {failing[0].proxy} can't write: {failing[0].problem}"
        return DrillStep(replace(drills, running=replace(drill, why=why)))
    unserved = [e for e in found if e.web_requests is not None and e.web_failed == e.web_requests]
    if unserved:
        why = f"the writer on {unserved[0].proxy} has got no page from the website"
        why += f" ({unserved[0].problem})" if unserved[0].problem else ""
        return DrillStep(replace(drills, running=replace(drill, why=why)))
    if not ready:
        return DrillStep(replace(drills, running=drill))
    # A proxy that is left out could pause for long or lose rows, and the drill would still pass.
    if late := sorted({*look.proxies, *(each.proxy for each in found)} - set(ready)):
        why = f"the writer on {late[0]} has not started"
        return DrillStep(replace(drills, running=replace(drill, why=why)))
    drill = replace(drill, writers=ready)
    if over := fault_evidence.describe_excess_pause(drill, look):
        return _refuse_drill(drills, drill, turn, (DrillRefusal(f"{over}, even without a fault"),))
    plan = drill.plan
    return _enter_fault_phase(drills, drill, turn, max(plan.fault_s, plan.limit_s or 0.0) + _START_S)


def _enter_fault_phase(drills: DrillsRecord, drill: RunningDrill, turn: DrillStepInput, for_s: float) -> DrillStep:
    drill = replace(drill, phase=DrillPhase.FAULT, fault_wall_s=turn.wall_s, why="")
    drill = replace(drill, deadline_wall_s=turn.wall_s + for_s)
    return DrillStep(replace(drills, running=drill), begins=True)


# ------------------------------------------------------------------------- after the fault


def _advance_after_fault(drills: DrillsRecord, drill: RunningDrill, turn: DrillStepInput) -> DrillStep:
    look, wall_s = turn.look, turn.wall_s
    assert drill.fault_wall_s is not None
    is_over = wall_s >= drill.deadline_wall_s
    has_run = wall_s >= drill.fault_wall_s + drill.plan.fault_s
    if drill.phase is DrillPhase.COUNT:
        if (is_over and look is not None) or not verdict.list_uncounted_writers(drill, look):
            return _end_drill(drills, drill, turn, *verdict.judge_drill(drill, look))
        return DrillStep(replace(drills, running=drill))
    if look is not None:
        drill = replace(drill, is_bypassed=fault_evidence.is_killed_entry_bypassed(drill, look))
        if found := fault_evidence.find_reason_to_abort(drill, look):
            drill = _record_early_end(drill, *found)
    if drill.phase is DrillPhase.FAULT:
        if look is not None and not drill.seen and not is_over:
            drill = replace(drill, seen=fault_evidence.find_fault_evidence(drill, look))
        # Unseen, the fault may still begin.  The cluster would look healthy, and get a second one.
        if is_over or (drill.seen and has_run):
            drill = replace(drill, phase=DrillPhase.BACK, deadline_wall_s=wall_s + BACK_S)
    elif look is not None and not list_health_problems(look):
        drill = replace(_enter_count_phase(drill, wall_s), whole_wall_s=wall_s)
    elif is_over and look is not None and look.state is not None:
        why = f"the cluster was not healthy after {humanize_duration(BACK_S)}: {list_health_problems(look)[0].what}"
        drill = _enter_count_phase(_record_early_end(drill, DrillVerdict.FAILED, why), wall_s)
    return DrillStep(replace(drills, running=drill))


def _enter_count_phase(drill: RunningDrill, wall_s: float) -> RunningDrill:
    return replace(drill, phase=DrillPhase.COUNT, deadline_wall_s=wall_s + COUNT_S)


def _advance_faultless_drill(drills: DrillsRecord, drill: RunningDrill, turn: DrillStepInput) -> DrillStep:
    """Wait for the rehearsal, or for the answers to the test alarm."""
    look, is_over = turn.look, turn.wall_s >= drill.deadline_wall_s
    if drill.ending is not None:
        return _end_drill(drills, drill, turn, drill.ending, drill.why)
    if look is None:
        return DrillStep(drills)
    done, limit = (replace(drill, whole_wall_s=turn.wall_s), humanize_duration(drill.plan.limit_s or 0.0))
    if drill.plan.kind is DrillKind.ALERT:
        silent = ", ".join(each for each in look.policy.people if each not in look.answered)
        if look.answered and not silent:
            return _end_drill(drills, done, turn, DrillVerdict.PASSED, "everyone answered the test alarm")
        if is_over:
            why = f"{silent or 'people'} did not answer the test alarm within {limit}"
            return _end_drill(drills, drill, turn, DrillVerdict.FAILED, why)
        return DrillStep(replace(drills, running=replace(drill, why=f"{silent} must press the button")))
    last = None if look.backups is None else look.backups.rehearsal
    if last is not None and last.wish == drill.id:
        if last.problem is not None:
            return _end_drill(drills, drill, turn, DrillVerdict.FAILED, last.problem)
        why = f"{last.node} restored the backups, and read all data"
        return _end_drill(drills, done, turn, DrillVerdict.PASSED, why)
    if is_over:
        return _end_drill(drills, drill, turn, DrillVerdict.UNKNOWN, f"no restore ended within {limit}")
    return DrillStep(drills)


# ------------------------------------------------------------------------- the end


def _has_clock_jumped(drill: RunningDrill, turn: DrillStepInput) -> bool:
    return turn.wall_s < drill.began_wall_s - LATE_S


def _record_early_end(drill: RunningDrill, ending: DrillVerdict, why: str) -> RunningDrill:
    """Record the first reason to end.  Only a failure replaces another one."""
    replaces = ending is DrillVerdict.FAILED and drill.ending is not DrillVerdict.FAILED
    return replace(drill, ending=ending, why=why) if drill.ending is None or replaces else drill


def _refuse_drill(
    drills: DrillsRecord,
    drill: RunningDrill,
    turn: DrillStepInput,
    reasons: tuple[DrillRefusal, ...],
    *,
    goes_on: bool = False,
) -> DrillStep:
    drill = replace(drill, plan=replace(drill.plan, refusals=reasons))
    return _end_drill(drills, drill, turn, DrillVerdict.REFUSED, reasons[0].what, goes_on=goes_on)


def _end_drill(
    drills: DrillsRecord,
    drill: RunningDrill,
    turn: DrillStepInput,
    found: DrillVerdict,
    why: str,
    *,
    goes_on: bool = False,
) -> DrillStep:
    """Store the result, and begin the request's next drill if all is well."""
    request, plan = drills.request, drill.plan
    assert request is not None
    result = DrillResultRecord(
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
        verdict.sum_writer_reports(drill, turn.look),
        plan.refusals if found is DrillVerdict.REFUSED else (),
        drill.failover_term if drill.seen else 0,
    )
    after = replace(add_recent_result(drills, result), request=None, running=None)
    goes_on = goes_on or found in (DrillVerdict.PASSED, DrillVerdict.NOT_APPLICABLE)
    if goes_on and request.kinds and not request.aborted_by:
        after = begin_next_drill(after, request, turn.wall_s)
    return DrillStep(after, result=result)
