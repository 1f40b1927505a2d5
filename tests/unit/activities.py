"""Looks at a primary, for the tests of first aid."""

from dataclasses import replace
from typing import Any

from flightmode.model.postgres.postgres_activity import LockWait, PostgresActivity, PostgresSession

REPORT = PostgresSession(1, role="app", database="shop", state_s=300, statement="SELECT slow('secret')")
IDLE = replace(REPORT, state="idle in transaction", state_us=11)


def waiter(
    pid: int, *blockers: int, kind: str = "relation", mode: str = "AccessShareLock", **more: Any
) -> PostgresSession:
    """Return a session that waits for a lock, by default for 20 s."""
    for_s = more.pop("for_s", 20.0)
    wait = LockWait(kind, mode, for_s, 22, blockers)
    return PostgresSession(pid, role="app", database="shop", state_s=for_s, wait=wait, **more)


def alter(pid: int = 2, *blockers: int, **more: Any) -> PostgresSession:
    statement = "ALTER TABLE orders ADD note text DEFAULT 'secret'"
    return waiter(pid, *(blockers or (1,)), mode="AccessExclusiveLock", statement=statement, **more)


def crowd(*blockers: int, count: int = 8, **more: Any) -> list[PostgresSession]:
    return [waiter(100 + each, *blockers, **more) for each in range(count)]


def activity(*sessions: PostgresSession) -> PostgresActivity:
    return PostgresActivity(sessions)


JAM = activity(REPORT, alter(), *crowd(2))
"""ALTER TABLE waits for a report, and eight clients wait behind it."""
