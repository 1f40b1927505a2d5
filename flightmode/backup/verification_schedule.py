"""Decides which base backups are read back, and what follows from one that can't be read (B7).

A chain is a full backup with its incremental ones.  It is read from its start, so that each stored
file is fetched once.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Final

from flightmode.backup.wal_gaps import ALARM_S
from flightmode.model.backups.backup_archive import (
    BackupReadBack,
    BaseBackup,
    RehearsalReport,
    RepositoryContents,
    SecondRehearsal,
)

_CHAINS: Final = 2
"""How many chains a scheduled rehearsal reads.  One new chain comes each week by default."""
REHEARSE_AGAIN_S: Final = 6 * 3600.0
"""The delay after a failed rehearsal."""

Chain = tuple[BaseBackup, ...]


def is_second_rehearsal_due(
    first: RehearsalReport, last: SecondRehearsal | None, every_s: float, wall_s: float
) -> bool:
    """Whether it is the second storage's turn: each `every_s`, halfway between two of the first's."""
    if not every_s or last is None:
        return bool(every_s)
    age_s = wall_s - last.wall_s
    if last.problem is not None:
        return age_s >= min(REHEARSE_AGAIN_S, every_s)
    return age_s >= every_s or (age_s >= every_s / 2 and every_s / 2 <= wall_s - first.wall_s < every_s * 3 / 4)


def list_backup_chains(contents: RepositoryContents) -> list[Chain]:
    """Group the backups that a restore may use, the oldest first."""
    return [tuple(some) for _, some in groupby(contents.usable_backups, lambda each: each.full_backup_label)]


def choose_chains_to_verify(
    chains: Sequence[Chain], read: Sequence[BackupReadBack], since_s: float, *, doubts_newest: bool
) -> list[Chain]:
    """Return the chains whose turn it is: those that have waited longest.

    A sound one that was read after `since_s` has no turn, so failing rehearsals stay cheap.
    """
    known = {each.full: each for each in read}
    waiting = []
    for chain in chains:
        last = known.get(chain[0].full_backup_label)
        if doubts_newest and chain is chains[-1]:
            waiting.append((0.0, chain))
        elif last is None:
            waiting.append((chain[0].began_wall_s, chain))
        elif last.unreadable is not None or last.wall_s <= since_s:
            waiting.append((last.wall_s, chain))
    return [chain for _, chain in sorted(waiting, key=lambda each: each[0])[:_CHAINS]]


def record_chain_result(
    read: Sequence[BackupReadBack], full: str, unreadable: str | None, wall_s: float
) -> tuple[BackupReadBack, ...]:
    """Replace a chain's result.  Damage that was known keeps the time at which it was found."""
    known = (x.found_wall_s for x in read if (x.full, x.unreadable) == (full, unreadable))
    new = BackupReadBack(full, wall_s, unreadable, next(known, wall_s))
    return (*(each for each in read if each.full != full), new)


def list_unreadable_backups(tried: RehearsalReport | None) -> tuple[str, ...]:
    """Return the first backup that can't be read of each chain that has one."""
    return tuple(x.unreadable for x in (() if tried is None else tried.read) if x.unreadable)


def list_unreadable_in_second(tried: RehearsalReport | None) -> tuple[str, ...]:
    """Return the same for the second storage."""
    read = () if tried is None or tried.second is None else tried.second.read
    return tuple(each.unreadable for each in read if each.unreadable)


def mark_unreadable(contents: RepositoryContents, labels: Collection[str]) -> RepositoryContents:
    """Flag these backups, and the later ones of their chains, which may need the same file."""
    broken, marked = set[str](), []
    for each in contents.complete:
        if each.label in labels:
            broken.add(each.full_backup_label)
        marked.append(replace(each, unreadable=each.full_backup_label in broken))
    return replace(contents, complete=tuple(marked))


def describe_unreadable(tried: RehearsalReport | None, wall_s: float) -> str | None:
    """Say in one sentence which backups were lately found unreadable.  None: none was."""
    read = () if tried is None else tried.read
    found = [x.unreadable for x in read if x.unreadable and wall_s - x.found_wall_s < ALARM_S]
    if not found:
        return None
    more = f", and {len(found) - 1} more" if len(found) > 1 else ""
    return f"the backup {found[0]} can't be read back from the backup storage{more}"
