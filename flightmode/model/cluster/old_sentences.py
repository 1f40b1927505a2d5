"""Reads facts from the sentences of older versions, whose records lack the fields for them.

Never change these patterns.  An older node reads our sentences by them too, and drops the fields
when it rewrites a record.  So the sentences must keep these words while such a node can be upgraded.
"""

import re
from typing import Final

from flightmode.model.cluster.term_cause import TermCause, TermKind
from flightmode.model.wal.lsn import Lsn

FORCED: Final = " accepted a loss of data"
LONGEST: Final = " has the longest history"
DISK_FULL: Final = "whose disk is full"
WAITED_LONGER: Final = "; they waited longer than usual, because "
COPY_STOPPED: Final = "the copy from the first storage has stopped"
LEFT: Final = "left to you: "
ACTION_FAILED: Final = ": failed"
WOULD_LOSE: Final = "It would lose commits"

_TERM_KINDS: Final = (
    (FORCED, TermKind.FORCED),
    (LONGEST, TermKind.LONGEST_HISTORY),
    (DISK_FULL, TermKind.FULL_DISK),
    (WAITED_LONGER, TermKind.HOST_LOST_LATE),
    (" is lost: ", TermKind.HOST_LOST),
    (" has been silent for ", TermKind.LEASE_EXPIRED),
    ("^Postgres ", TermKind.HANDOVER),
    ("^the upgrade to PostgreSQL ", TermKind.UPGRADE_GIVEN_UP),
    (" (did not take up the term that it was given|could not be promoted)$", TermKind.RETURNED),
    ("^a person restored ", TermKind.RESTORED),
    ("switchover", TermKind.SWITCHOVER),
    ("^bootstrap$", TermKind.BOOTSTRAP),
)
_SILENCE: Final = r"(?:has been silent|heard nothing of it) for (\d{1,9}\.\d) s"
_REASSURES: Final = r"notices? nothing|are served|not affected|unaffected|n't notice"
_SERVICE_LEVELS: Final = {
    "Your customers can't save anything.": "stopped",
    "Your customers probably can't save anything.": "probably stopped",
    "Your customers get errors or have to wait.": "hurt",
}


def resolve_term_cause(recorded: TermCause | None, term: int, reason: str) -> TermCause:
    """Return the recorded cause if it is that term's, or else the one that `reason` tells."""
    if recorded is not None and recorded.term == term:
        return recorded
    kind = next((kind for pattern, kind in _TERM_KINDS if re.search(pattern, reason)), TermKind.UNKNOWN)
    silence = re.search(_SILENCE, reason)
    return TermCause(term, kind, float(silence[1]) if silence else None)


def says_customers_are_fine(customers: str, recorded: bool | None = None) -> bool:
    """Whether an alert's sentence says that customers are fine.  `recorded` is its field `reassures`."""
    return re.search(_REASSURES, customers) is not None if recorded is None else recorded


def parse_service_level(customers: str) -> str:
    """Return the value of the `ServiceLevel` that an outage's sentence tells."""
    return _SERVICE_LEVELS.get(customers, "unknown")


def says_commits_would_be_lost(refusal: str) -> bool:
    """Whether a forced failover was refused because a reachable copy has more."""
    return WOULD_LOSE in refusal


def describe_end(end: Lsn) -> str:
    """Say how far the plan of a forced failover leads."""
    return f"this node can get the WAL up to {end}"


def name_silent_copy(name: str) -> str:
    """Return the words with which the refusal of a forced failover names a silent copy."""
    return f"It is unknown what {name} has"


def parse_failed_action(did: tuple[str, ...]) -> str:
    """Return the first action that a decision's event calls failed, or an empty string."""
    return next((each.removesuffix(ACTION_FAILED) for each in did if each.endswith(ACTION_FAILED)), "")


def list_failed_actions(did: list[str], recorded: list[str] | None) -> list[str]:
    """Return the failed actions of a decision in /why.  `recorded` is its key `failed`."""
    return [each for each in did if ": FAILED: " in each] if recorded is None else recorded


def says_second_takes_wal(problem: str | None, recorded: bool | None) -> bool:
    """Whether the second storage works in spite of its `problem`.  `recorded` is its key `takes_wal`."""
    return problem is None or (problem.startswith(COPY_STOPPED) if recorded is None else recorded)


def list_left_work(warnings: list[str], recorded: list[str] | None) -> list[str]:
    """Return what an upgrade's rehearsal leaves to the owner.  `recorded` is its key `left`."""
    return [each.removeprefix(LEFT) for each in warnings if each.startswith(LEFT)] if recorded is None else recorded
