"""What a machine has on its disk, and why a step has failed there.  Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.model.app.deploy_record import DeployRecord

UNFINISHED: Final = "unfinished"
"""Stands for the attempt if a migration has failed after an incompatible commit.  The next one inherits that."""
BEGUN: Final = "-begun"
"""Follows the attempt in `DeployMachineState.migrated` from the start of a migration until its success."""
GUARDED: Final = "-guarded"
"""Replaces `BEGUN` if the migration fails after its guard has asked for a hold, and so has seen its connections."""


@dataclass(frozen=True, slots=True)
class Problem:
    """Why a step has failed on one machine.  A step that succeeds returns None."""

    text: str
    """For the user: mostly the command's output.  Never empty."""


@dataclass(frozen=True, slots=True)
class AssetProblem(Problem):
    """The release is healthy, but nothing serves a stylesheet or script of its page."""


@dataclass(frozen=True, slots=True)
class ServingProblem(Problem):
    """The release has failed its check, but its web server is healthy."""


Problems = Mapping[str, Problem]
"""The outcome of a step on several machines.  It names only those on which the step has failed."""


@dataclass(frozen=True, slots=True)
class DeployMachineState:
    """What one machine has on its disk."""

    name: str
    current: str = ""
    """The release to which the link `current` leads.  Empty before the first switch."""
    has_passed: bool = False
    """Whether `current` was started, and has passed the health check."""
    built: frozenset[str] = frozenset()
    """The releases whose build is complete."""
    migrated: str = ""
    """The last attempt whose migration has succeeded here, or one with `BEGUN` or `GUARDED`."""
    has_workers: bool = False
    is_paused: bool = False
    """Whether a deploy has paused its workers."""
    has_layers: bool = False
    """Whether it runs production's containers, whose files a restart discards."""
    incompatible: str = ""
    """The last attempt whose migration, on this machine, has left a schema that the earlier releases don't fit."""


def find_running_release(record: DeployRecord, machines: Sequence[DeployMachineState]) -> str:
    """Return the release that the target would replace.  Empty if no machine has one."""
    if any(record.good in machine.built for machine in machines):
        return record.good
    started = (machine.current for machine in machines if machine.has_passed)
    return next((release for release in started if release not in ("", record.target)), "")
