"""Decides when a migration gives way to customers, and when it is stopped.  Pure."""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

GIVE_WAY_S: Final = 0.25
"""How long customers may queue behind a migration that is waiting for a lock.  Most transactions end sooner."""
VACUUM_S: Final = 1.3
"""The same if only autovacuum blocks it.  PostgreSQL cancels autovacuum after `deadlock_timeout`, 1 s by default."""
LONGEST_HELD_S: Final = 10.0
"""The longest that a transaction may run during a hold, whatever the budget.  The hold expires a little later."""
TRYING_S: Final = 600.0
"""For how long a transaction is retried."""
MOST_TRIES: Final = 30
_CUSTOMER_MODES: Final = ("AccessShareLock", "RowShareLock", "RowExclusiveLock")
"""The table locks of reads and writes.  A session that asks for a stronger one is doing maintenance."""
_OWN_PROGRAMS: Final = "flightmode"
_REMEDIES: Final = (
    (
        r"CREATE\s+(UNIQUE\s+)?INDEX",
        "Build the index with CREATE INDEX CONCURRENTLY. In Django, that is `AddIndexConcurrently` in a migration "
        "with `atomic = False`. In Alembic, it is `postgresql_concurrently=True` in an `autocommit_block()`.",
    ),
    (
        r"ALTER\b.*\b(UNIQUE|PRIMARY\s+KEY)\b",
        "Build a unique index with CREATE UNIQUE INDEX CONCURRENTLY, and then ADD CONSTRAINT ... USING INDEX.",
    ),
    (
        r"ALTER\b.*\b(REFERENCES|CHECK)\b",
        "Add the constraint as NOT VALID, and run VALIDATE CONSTRAINT in a later deploy.",
    ),
    (r"ALTER\b.*\bTYPE\b", "Add a column of the new type, fill it in small transactions, and then switch to it."),
    (
        r"ALTER\b.*\bSET\s+NOT\s+NULL\b",
        "First add CHECK (column IS NOT NULL) as NOT VALID, and run VALIDATE CONSTRAINT in a later deploy.",
    ),
)
_BATCHES: Final = (
    "Change many rows in small transactions, in a migration of their own. Django needs `atomic = False` for that, and "
    "Alembic an `autocommit_block()`."
)


@dataclass(frozen=True, slots=True)
class LockWait:
    """One session waits for a lock, and another blocks it.  Both are named by their `application_name`."""

    waiter: str
    blocker: str
    lock_type: str
    mode: str
    blocker_pid: int
    blocker_transaction: str
    """The blocker's virtual transaction ID."""
    is_vacuum: bool = False
    """Whether the blocker is autovacuum."""


class Obstacle(Enum):
    """What a migration waits for."""

    NONE = auto()
    LOCK = auto()
    VACUUM = auto()
    HOLD = auto()


class Verdict(Enum):
    """What happens to a migration's transaction."""

    CONTINUE = auto()
    GIVE_WAY = auto()
    STOP = auto()


@dataclass(frozen=True, slots=True)
class TransactionState:
    """A migration's open transaction."""

    delay_s: float | None
    """How long customers have waited for it, behind a lock or in a hold.  None if nobody waits."""
    obstacle: Obstacle = Obstacle.NONE
    is_repeatable: bool = True
    is_after_incompatible: bool = False
    """Whether the migration has already committed an incompatible change."""
    is_held: bool = False


def judge_transaction(state: TransactionState, budget_s: float) -> Verdict:
    """Return what to do now.  `budget_s` is `app.lock_timeout_s`.

    After an incompatible commit, the budget stops nothing: customers need the new release, which needs the migration.
    """
    if state.delay_s is None:
        return Verdict.CONTINUE
    if state.is_held:
        budget_s = min(budget_s, LONGEST_HELD_S)
    patience_s = {Obstacle.LOCK: GIVE_WAY_S, Obstacle.VACUUM: VACUUM_S, Obstacle.HOLD: 0.0}.get(state.obstacle)
    if patience_s is not None and state.is_repeatable and state.delay_s >= min(patience_s, budget_s):
        return Verdict.GIVE_WAY
    return Verdict.STOP if state.delay_s >= budget_s and not state.is_after_incompatible else Verdict.CONTINUE


def blocks_customers(waits: Iterable[LockWait], session: str, migration: str) -> bool:
    """Whether a read or a write waits behind this session.  `migration` is the name prefix of the guard's sessions."""
    for wait in waits:
        is_query = wait.lock_type in ("tuple", "transactionid") or wait.mode in _CUSTOMER_MODES
        if wait.blocker == session and is_query and not wait.waiter.startswith((migration, _OWN_PROGRAMS)):
            return True
    return False


def find_obstacle(own_waits: Iterable[LockWait]) -> Obstacle:
    """Return what a session with these waits is waiting for."""
    vacuum_flags = [wait.is_vacuum for wait in own_waits]
    if not vacuum_flags:
        return Obstacle.NONE
    return Obstacle.VACUUM if all(vacuum_flags) else Obstacle.LOCK


def compute_backoff_s(tries: int) -> float:
    """Return the minimum delay before the next try.  It lets the queued customers through."""
    return min(0.5 * 2.0 ** (tries - 1), 10.0)


def advise_on_statement(statement: str) -> str:
    """Say how to do the work of a statement that has locked its table for too long."""
    flags = re.IGNORECASE | re.DOTALL
    return next((remedy for pattern, remedy in _REMEDIES if re.search(pattern, statement, flags)), _BATCHES)
