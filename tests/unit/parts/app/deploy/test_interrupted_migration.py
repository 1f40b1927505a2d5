"""Tests when a migration may run, although an earlier run may have committed a part of it."""

from dataclasses import replace

import pytest

from flightmode.model.app.deploy_record import DeployDrain, DeployRecord
from flightmode.parts.app.deploy.rules.interrupted_migration import MigrationStart, choose_migration_start
from flightmode.parts.app.machines.state import DeployMachineState

OPEN = DeployRecord(history=("a",), target="b", attempt="b.7")
FRA = DeployMachineState("fra", "a")


@pytest.mark.parametrize(
    ("record", "machine", "has_lost_markers", "start"),
    [
        (OPEN, FRA, False, MigrationStart.FREELY),
        (OPEN, replace(FRA, migrated="b.3-begun"), False, MigrationStart.FREELY),
        (OPEN, replace(FRA, migrated="b.7-begun"), False, MigrationStart.REFUSED),
        (OPEN, replace(FRA, migrated="b.7-guarded"), False, MigrationStart.AS_REPEAT),
        (replace(OPEN, held_attempt="b.7"), replace(FRA, migrated="b.7-begun"), False, MigrationStart.AS_REPEAT),
        (replace(OPEN, held_attempt="b.7"), FRA, True, MigrationStart.AS_REPEAT),
        (OPEN, FRA, True, MigrationStart.REFUSED),
        (OPEN, replace(FRA, current="b"), True, MigrationStart.FREELY),
        (replace(OPEN, drains=(DeployDrain("fra", 0.0),)), FRA, True, MigrationStart.AS_REPEAT),
    ],
)
def test_the_start(
    record: DeployRecord, machine: DeployMachineState, has_lost_markers: bool, start: MigrationStart
) -> None:
    assert choose_migration_start(record, [machine], has_lost_markers=has_lost_markers) is start
