"""Turns drills that went wrong into signals."""

from collections.abc import Iterator
from typing import Final

from flightmode.alert.signal import ATTENTION, AlertLevel, AlertSignal
from flightmode.errors import DrillProvedNothing, DrillSkipped, DrillWentWrong
from flightmode.model.drill import WITH_FAULT, DrillKind, DrillResultRecord, DrillsRecord, DrillVerdict

WARNS_FOR_S: Final = 86400.0
OVERDUE_S: Final = 60.0
"""Another steward has continued a drill by then."""
_LOOK: Final = "flightmode drill"


def drill_signals(drills: DrillsRecord, wall_s: float) -> Iterator[AlertSignal]:
    """Yield a signal for each kind that went wrong, and for a drill that hangs.

    A failure alerts until its kind passes, because the schedule stands still until then.
    """
    reasons = {each.kind: each.reason for each in drills.recent if each.verdict is DrillVerdict.FAILED}
    yield from (_failed_drill_signal(kind, reasons.get(kind, "it has not passed since")) for kind in drills.failed)
    for each in {each.kind: each for each in drills.recent}.values():
        is_current = each.is_unhealed or wall_s - each.ended_wall_s < WARNS_FOR_S
        if each.kind not in drills.failed and is_current:
            yield from _signals_for_result(each)
    running = drills.running
    if running is not None and wall_s - running.deadline_wall_s >= OVERDUE_S:
        kind = running.plan.kind
        cause = f"The drill `{kind}` has not ended in time, and no steward continues it."
        yield AlertSignal(DrillProvedNothing.code, kind, AlertLevel.WARNING, ATTENTION, cause, _LOOK)


def _failed_drill_signal(kind: DrillKind, reason: str) -> AlertSignal:
    # The other kinds have not touched the cluster, so they can wait until the morning.
    level = AlertLevel.ALARM if kind in WITH_FAULT else AlertLevel.WARNING
    cause = f"The drill `{kind}` has failed: {reason.rstrip('.')}."
    return AlertSignal(DrillWentWrong.code, kind, level, ATTENTION, cause, DrillWentWrong.hint)


def _signals_for_result(result: DrillResultRecord) -> Iterator[AlertSignal]:
    kind, reason = result.kind, result.reason.rstrip(".")
    if result.verdict is DrillVerdict.FAILED:
        yield _failed_drill_signal(kind, reason)
    elif result.verdict is DrillVerdict.UNKNOWN:
        cause = f"The drill `{kind}` has proved nothing: {reason}."
        yield AlertSignal(DrillProvedNothing.code, kind, AlertLevel.WARNING, ATTENTION, cause, _LOOK)
    elif result.verdict is DrillVerdict.REFUSED and result.scheduled:
        cause = f"The scheduled drill `{kind}` did not run: {reason}."
        yield AlertSignal(DrillSkipped.code, kind, AlertLevel.WARNING, ATTENTION, cause, _LOOK)
