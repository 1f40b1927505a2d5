"""Decides which copies of the leader's logical slots a standby may have.

PostgreSQL starts a consumer at its slot's position, even if the consumer asks for an earlier one.
So a copy that is ahead of the consumer would silently skip changes after a failover.

A slot that a standby creates begins at the present, which is ahead of the consumer. So it first has
a *pending* name that no consumer knows. It gets the real name once the consumer has passed it. A
promotion can therefore come at any moment, and has nothing to check.
"""

import zlib
from collections.abc import Collection
from typing import Final

from flightmode.model.postgres.logical_slots import LogicalSlot, SlotsReport

PENDING: Final = "fm_pending_"
"""The prefix of pending names."""
_TOLD_S: Final = 86400.0
"""How long a lost slot is reported if nobody creates it again."""


def pending_slot_name(name: str) -> str:
    """Return the name of a slot's pending copy. It fits PostgreSQL's limit of 63 bytes."""
    return f"{PENDING}{name[:42]}_{zlib.crc32(name.encode()):08x}"


def has_all_unconfirmed_changes(copy: LogicalSlot, source: LogicalSlot) -> bool:
    """Whether `copy` would deliver every change that the consumer of `source` has not confirmed."""
    return _is_valid_copy(copy, source) and copy.confirmed <= source.confirmed


def may_keep_real_name(copy: LogicalSlot, source: LogicalSlot | None, *, proven: bool) -> bool:
    """Whether a copy may stay under its real name.

    `proven`: the consumer has once been at or beyond this copy. The leader's slot may be behind it
    all the same, after a crash or a switchover. Older releases created copies without that proof.
    """
    if source is None or not _is_valid_copy(copy, source):
        return False
    return proven or has_all_unconfirmed_changes(copy, source)


def may_stay_pending(copy: LogicalSlot, source: LogicalSlot | None) -> bool:
    """Whether a pending copy can still get its real name."""
    return source is not None and not source.lost and _is_valid_copy(copy, source)


def next_slots_report(before: SlotsReport, term: int, names: Collection[str], wall_s: float) -> SlotsReport:
    """Return the report of a primary that has these slots.

    A slot that vanishes within a term is not lost: its user has dropped it.
    """
    if term < before.term:
        return before
    newly = set(before.names) - set(names) if term > before.term else set()
    still = set(before.lost) - set(names) if wall_s - before.lost_wall_s < _TOLD_S else set()
    lost_wall_s = wall_s if newly else before.lost_wall_s
    return SlotsReport(term, tuple(sorted(names)), tuple(sorted(newly | still)), lost_wall_s)


def _is_valid_copy(copy: LogicalSlot, source: LogicalSlot) -> bool:
    return not copy.lost and (copy.plugin, copy.database) == (source.plugin, source.database)
