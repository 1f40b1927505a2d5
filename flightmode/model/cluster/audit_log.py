"""The audit log of people's actions, and the rule for which records it keeps."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

BY_TOKEN: Final = "token from "
"""How the name of a caller with the token begins.  Its address follows."""
KEPT: Final = 50
"""For each person and each kind of action.  The log is one record in etcd."""


@dataclass(frozen=True, slots=True)
class AuditEntry:
    """Something that a person did."""

    who: str
    """The name on the certificate, the address from which the token was used, or the person who pressed a message's
    button."""
    # Its first word is the kind of action, like `restart` in "restart fra".
    what: str
    wall_s: float


@dataclass(frozen=True, slots=True)
class AuditLogRecord:
    """One record in etcd, oldest first."""

    deeds: tuple[AuditEntry, ...] = ()

    def add_missing_entries(self, new: Iterable[AuditEntry]) -> AuditLogRecord:
        """Return the log with those of `new` that it lacks.

        An action only pushes out the same person's oldest one of the same kind.  So no number of
        requests erases another person's record, or the pause that the limit on pauses counts from.
        """
        every = sorted(dict.fromkeys((*self.deeds, *new)), key=lambda each: each.wall_s)
        counts, kept = Counter[tuple[str, str]](), list[AuditEntry]()
        for each in reversed(every):
            who = BY_TOKEN if each.who.startswith(BY_TOKEN) else each.who
            share = who, each.what.partition(" ")[0]
            counts[share] += 1
            if counts[share] <= KEPT:
                kept.append(each)
        return AuditLogRecord(tuple(reversed(kept)))
