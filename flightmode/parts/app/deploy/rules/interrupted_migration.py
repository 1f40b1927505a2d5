"""Decides whether a deploy's migration may run, although an earlier run may have committed a part of it.  Pure."""

from collections.abc import Sequence
from enum import Enum, auto

from flightmode.model.app.deploy_record import DeployRecord
from flightmode.parts.app.machines.state import BEGUN, GUARDED, DeployMachineState


class MigrationStart(Enum):
    """How the migration may run."""

    FREELY = auto()
    AS_REPEAT = auto()
    """Under the rules of `migration/rules/repeat.py`."""
    REFUSED = auto()
    """Its connections may bypass the guard, which then could not apply those rules."""


def choose_migration_start(
    record: DeployRecord, machines: Sequence[DeployMachineState], *, has_lost_markers: bool
) -> MigrationStart:
    """`has_lost_markers`: this run continues an earlier one, and a machine is left out."""
    markers = {machine.migrated for machine in machines}
    if record.may_be_incompatible or record.attempt + GUARDED in markers:
        return MigrationStart.AS_REPEAT
    if record.attempt + BEGUN in markers:
        return MigrationStart.REFUSED
    # A machine switches only after the migration has succeeded, and every deploy runs a complete one again.
    if not has_lost_markers or any(machine.current == record.target for machine in machines):
        return MigrationStart.FREELY
    # The same holds for a drain, unless an earlier deploy has left it.
    is_drained = any(machine.name in record.drained for machine in machines)
    return MigrationStart.AS_REPEAT if is_drained else MigrationStart.REFUSED
