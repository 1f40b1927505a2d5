"""Chooses the machine for `flightmode run`.  Pure."""

from collections.abc import Sequence
from dataclasses import dataclass

from flightmode.model.app.deploy_record import DeployRecord
from flightmode.parts.app.machines.state import DeployMachineState


@dataclass(frozen=True, slots=True)
class OneOffCandidate:
    """The state of a machine that has answered."""

    machine: DeployMachineState
    record: DeployRecord
    """Its own copy, which is old if the machine has missed a deploy."""
    has_proxy: bool
    is_healthy: bool


def find_newest_record(candidates: Sequence[OneOffCandidate]) -> DeployRecord:
    """Return the newest of the machines' copies of the record."""
    records = (candidate.record for candidate in candidates)
    return max(records, key=lambda record: record.serial, default=DeployRecord())


def choose_machine(candidates: Sequence[OneOffCandidate]) -> DeployMachineState | None:
    """Return the best machine for the command, or None if none has a suitable release.

    The command may be the repair of a broken application.  So a machine whose web server is down
    is only ranked lower, and until a first deploy has succeeded, a built release is enough.
    """
    record = find_newest_record(candidates)

    def runs_good_release(candidate: OneOffCandidate) -> bool:
        return bool(record.good) and candidate.machine.current == record.good

    def runs_healthy_target(candidate: OneOffCandidate) -> bool:
        return bool(record.target) and candidate.machine.current == record.target and candidate.machine.has_passed

    def has_built_first_release(candidate: OneOffCandidate) -> bool:
        return candidate.record.attempt == record.attempt and record.failed_first in candidate.machine.built

    def rank(candidate: OneOffCandidate) -> tuple[bool, ...]:
        return candidate.has_proxy, candidate.is_healthy, candidate.machine.name not in record.drained

    for is_suitable in (runs_good_release, runs_healthy_target, has_built_first_release):
        if suitable := list(filter(is_suitable, candidates)):
            return max(suitable, key=rank).machine
    return None
