"""Reads facts from stored records that have only a sentence for them, as releases before 0.3.0 wrote them.

These are the terms in etcd, the history, the archived decisions and the alert book.  Never change the patterns.
"""

import re
from typing import Final

from flightmode.model.cluster.term_cause import TermCause, TermKind

FORCED: Final = " accepted a loss of data"
LONGEST: Final = " has the longest history"
DISK_FULL: Final = "whose disk is full"
WAITED_LONGER: Final = "; they waited longer than usual, because "
ACTION_FAILED: Final = ": failed"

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


def parse_failed_action(did: tuple[str, ...]) -> str:
    """Return the first action that a decision's event calls failed, or an empty string."""
    return next((each.removesuffix(ACTION_FAILED) for each in did if each.endswith(ACTION_FAILED)), "")


def list_failed_actions(did: list[str], recorded: list[str] | None) -> list[str]:
    """Return the failed actions of a decision in /why.  `recorded` is its key `failed`."""
    return [each for each in did if ": FAILED: " in each] if recorded is None else recorded
