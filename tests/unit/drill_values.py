"""Drills and results for the tests of what shows them, or alerts about them."""

from dataclasses import replace
from typing import Any

from flightmode.model.drills.drill import (
    DrillKind,
    DrillMeasurements,
    DrillPhase,
    DrillPlan,
    DrillResultRecord,
    DrillsRecord,
    DrillVerdict,
    RunningDrill,
)

NOW = 1.0e9
LIMIT_S, FAULT_S, PHASE_S = 8.0, 40.0, 100.0


def plan(kind: DrillKind = DrillKind.HOST, **changes: Any) -> DrillPlan:
    made = DrillPlan(kind, "ams", "ams stops", "a short pause", "it starts again", FAULT_S, LIMIT_S)
    return replace(made, **changes)


def running(kind: DrillKind = DrillKind.HOST, **changes: Any) -> DrillsRecord:
    """A drill whose fault began on ams at `NOW`."""
    made = RunningDrill("d1", "r1", plan(kind), DrillPhase.FAULT, NOW - 10, NOW + PHASE_S, fault_wall_s=NOW)
    return DrillsRecord(running=replace(made, **changes))


def result(
    kind: DrillKind = DrillKind.HOST, verdict: DrillVerdict = DrillVerdict.PASSED, **changes: Any
) -> DrillResultRecord:
    """A drill whose fault began on ams at `NOW`, and that ended a minute later."""
    figures = DrillMeasurements(2.5, 900, 1, 0, whole_after_s=50.0)
    made = DrillResultRecord(f"{kind}-{verdict}", kind, verdict, "its reason", NOW - 10, NOW + 60, "r1")
    made = replace(made, target="ams", fault_wall_s=NOW, limit_s=LIMIT_S, figures=figures)
    return replace(made, **changes)
