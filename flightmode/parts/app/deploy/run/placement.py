"""Chooses the machine for `flightmode run`.  Pure."""

from collections.abc import Sequence
from dataclasses import dataclass

from flightmode.model.app.deploy_record import DeployRecord
from flightmode.parts.app.machines.state import DeployMachineState


@dataclass(frozen=True, slots=True)
class OneOffCandidate:
    """A machine that has answered."""

    machine: DeployMachineState
    record: DeployRecord
    """Its own copy, which is old if the machine has missed a deploy."""
    has_proxy: bool
    is_healthy: bool


def find_newest_record(candidates: Sequence[OneOffCandidate]) -> DeployRecord:
    """Return the record that counts."""
    return max((each.record for each in candidates), key=lambda each: each.serial, default=DeployRecord())


def choose_machine(candidates: Sequence[OneOffCandidate]) -> DeployMachineState | None:
    """Return the best machine with the good release, or None.

    If a deploy has switched them all, its release will do where it has passed the check.  A web
    server that is down only counts against a machine, because the command may be its repair.  For
    the same reason, a built release will do until a first deploy has succeeded.
    """
    record = find_newest_record(candidates)
    deployed = [each for each in candidates if each.machine.current]
    fit = [each for each in deployed if each.machine.current == record.good] or [
        each for each in deployed if each.machine.current == record.target and each.machine.has_passed
    ]
    fit = fit or [
        each
        for each in candidates
        if each.record.attempt == record.attempt and record.failed_first in each.machine.built
    ]

    def rank(each: OneOffCandidate) -> tuple[bool, ...]:
        return each.has_proxy, each.is_healthy, each.machine.name not in record.drained

    return max(fit, key=rank).machine if fit else None
