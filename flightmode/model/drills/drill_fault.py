"""The faults that a drill can make on a machine, and their limits."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final


class DrillFaultKind(StrEnum):
    """Each has the name of its drill."""

    PRIMARY = "primary"
    """The postmaster gets SIGKILL.  Nothing is undone: the agent recovers."""
    HOST = "host"
    """The node goes silent, and its processes die at once.  They start again after the time."""
    LINK = "link"
    """The node's processes run on, cut off from the other nodes and from the application."""
    STANDBY = "standby"
    """Like HOST."""
    WITNESS = "witness"
    """Like HOST."""
    ENTRY = "entry"
    """The web entry's HAProxy gets SIGKILL, and starts again after the time."""


LONGEST_S: Final = 300
"""No fault lasts longer."""
MOST_IN_A_DAY: Final = 12
"""A machine refuses further faults, so that a stolen account can't keep it down."""
DRILL_ID: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
NODE_RUNNER: Final = "flightmode-fault"
ENTRY_RUNNER: Final = "flightmode-fault-entry"
"""The names of the runners' units, without their endings."""
SOCKET_VARIABLE: Final = "FLIGHTMODE_FAULT_SOCKET"
"""Names the runner's socket.  There is no default, so a demo never reaches a real node's runner."""


def fault_runner_socket(runner: str) -> str:
    """Where that runner listens on a provisioned host."""
    return f"/run/{runner}.sock"


@dataclass(frozen=True, slots=True)
class FaultOrder:
    """All that a runner is told."""

    fault: DrillFaultKind
    drill_id: str
    """Matches DRILL_ID.  A machine makes one fault for each id, however often it is told."""
    seconds: int
    """From 1 to LONGEST_S.  The machine then undoes the fault without any help."""


Obstacles = Mapping[DrillFaultKind, str]
"""The faults that a machine can't make now, each with the reason as a clause."""
