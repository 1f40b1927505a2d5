"""The setup that `test_steps.py` shares with other tests."""

from dataclasses import replace
from typing import Any

from flightmode.model.drills.drill import (
    DrillKind,
    DrillRequest,
    DrillsRecord,
    WriterReport,
)
from flightmode.parts.drills.rules.schedule import DrillSchedule
from flightmode.parts.drills.rules.state_machine import (
    DrillStep,
    DrillStepInput,
    advance_drill,
    begin_next_drill,
)
from tests.unit.parts.drills.rules.guard_setup import WELL
from tests.unit.views import WALL_S

NIGHTLY = DrillSchedule("0 9 * * *", "Europe/Berlin", (DrillKind.PRIMARY,), 3600)
"""It is due at WALL_S."""


def taken(drills: DrillsRecord, at_s: float, me: str = "fra", **changes: Any) -> DrillStep:
    look = replace(WELL, node=me, wall_s=WALL_S + at_s, **changes)
    return advance_drill(drills, DrillStepInput(me, look.wall_s, look))


def asked(kind: DrillKind) -> DrillsRecord:
    return begin_next_drill(DrillsRecord(), DrillRequest("r", (kind,), "jo", WALL_S, WALL_S + 9000), WALL_S)


def writer(kind: DrillKind, **changes: Any) -> tuple[WriterReport]:
    return (WriterReport(f"r-{kind}", writes=5, proxy="web1", **changes),)


def in_fault(kind: DrillKind, me: str = "fra") -> DrillsRecord:
    found = taken(taken(asked(kind), 0, me).drills, 0, me, writers=writer(kind))
    assert found.begins
    return found.drills
