"""Decides which results of drills are kept."""

from dataclasses import replace
from typing import Final

from flightmode.model.drills.drill import ALL, DrillResultHistory, DrillResultRecord, DrillsRecord, DrillVerdict
from flightmode.parts.drills.rules.preconditions import ENTRY_FLAPS_S

KEPT: Final = 12
"""For each kind."""


def add_recent_result(drills: DrillsRecord, result: DrillResultRecord) -> DrillsRecord:
    """Add a result.  An earlier one of its kind stays while alerts or the guard need it."""
    kept = tuple(
        each
        for each in drills.recent
        if each.kind is not result.kind
        or (each.window is not None and each.window.covers(result.ended_wall_s))
        or (result.fault_wall_s is None and _is_fresh_fault(each, result.ended_wall_s))
    )
    failed = drills.failed
    if result.kind in ALL and result.verdict in (DrillVerdict.PASSED, DrillVerdict.NOT_APPLICABLE):
        failed = tuple(each for each in failed if each is not result.kind)
    elif result.kind in ALL and result.verdict is DrillVerdict.FAILED:
        failed = tuple(dict.fromkeys((*failed, result.kind)))
    return replace(drills, recent=(*kept, result), failed=failed)


def _is_fresh_fault(result: DrillResultRecord, wall_s: float) -> bool:
    return result.fault_wall_s is not None and wall_s - result.ended_wall_s < ENTRY_FLAPS_S


def add_to_history(history: DrillResultHistory, result: DrillResultRecord) -> DrillResultHistory:
    """Add a result, once.  The last of each verdict stays, and those without a fault go first."""
    results = [*(each for each in history.results if each.id != result.id), result]
    own = [each for each in results if each.kind is result.kind]
    if len(own) > KEPT:
        last = {each.verdict: each for each in own}
        spare = (each for each in own if each is not last[each.verdict])
        results.remove(min(spare, key=lambda each: each.fault_wall_s is not None))
    return DrillResultHistory(tuple(results))
