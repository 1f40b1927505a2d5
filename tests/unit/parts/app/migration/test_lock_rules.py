"""Tests when a migration gives way or is stopped, and what the user is told to do instead."""

import pytest

from flightmode.parts.app.migration.rules import locks
from flightmode.parts.app.migration.rules.locks import LockWait, Obstacle, TransactionState, Verdict

MIGRATION = "migration 0a1b-"
SESSION = f"{MIGRATION}1"


@pytest.mark.parametrize(
    ("state", "budget_s", "verdict"),
    [
        (TransactionState(None, Obstacle.LOCK), 2, Verdict.CONTINUE),
        (TransactionState(10.0, is_held=True), 600, Verdict.STOP),
        (TransactionState(None, Obstacle.HOLD), 2, Verdict.CONTINUE),
        (TransactionState(0.2, Obstacle.LOCK), 2, Verdict.CONTINUE),
        (TransactionState(0.25, Obstacle.LOCK), 2, Verdict.GIVE_WAY),
        (TransactionState(0.1, Obstacle.LOCK), 0.1, Verdict.GIVE_WAY),
        (TransactionState(9.0, Obstacle.LOCK), 2, Verdict.GIVE_WAY),
        (TransactionState(1.1, Obstacle.VACUUM), 2, Verdict.CONTINUE),
        (TransactionState(1.3, Obstacle.VACUUM), 2, Verdict.GIVE_WAY),
        (TransactionState(0.0, Obstacle.HOLD), 2, Verdict.GIVE_WAY),
        (TransactionState(1.9), 2, Verdict.CONTINUE),
        (TransactionState(2.0), 2, Verdict.STOP),
        (TransactionState(2.0), 5, Verdict.CONTINUE),
        (TransactionState(1.9, Obstacle.LOCK, is_repeatable=False), 2, Verdict.CONTINUE),
        (TransactionState(2.0, Obstacle.LOCK, is_repeatable=False), 2, Verdict.STOP),
        (TransactionState(60.0, is_after_incompatible=True), 2, Verdict.CONTINUE),
        (TransactionState(0.3, Obstacle.LOCK, is_after_incompatible=True), 2, Verdict.GIVE_WAY),
    ],
)
def test_the_verdict_depends_on_how_long_customers_wait(
    state: TransactionState, budget_s: float, verdict: Verdict
) -> None:
    assert locks.judge_transaction(state, budget_s) is verdict


@pytest.mark.parametrize(
    ("waiter", "blocker", "lock_type", "mode", "counts"),
    [
        ("", SESSION, "relation", "AccessShareLock", True),
        ("gunicorn", SESSION, "relation", "RowExclusiveLock", True),
        ("celery", SESSION, "transactionid", "ShareLock", True),
        ("celery", SESSION, "tuple", "ExclusiveLock", True),
        ("", SESSION, "relation", "ShareUpdateExclusiveLock", False),
        ("", SESSION, "advisory", "ExclusiveLock", False),
        ("", "psql", "relation", "AccessShareLock", False),
        (f"{MIGRATION}2", SESSION, "relation", "AccessShareLock", False),
        ("flightmode agent", SESSION, "relation", "AccessShareLock", False),
    ],
)
def test_only_the_reads_and_writes_of_others_count(
    waiter: str, blocker: str, lock_type: str, mode: str, counts: bool
) -> None:
    wait = LockWait(waiter, blocker, lock_type, mode, 4711, "3/17")
    assert locks.blocks_customers([wait], SESSION, MIGRATION) == counts


def test_autovacuum_is_the_obstacle_only_if_nothing_else_is() -> None:
    report = LockWait(SESSION, "psql", "relation", "AccessExclusiveLock", 1, "3/17")
    vacuum = LockWait(SESSION, "", "relation", "AccessExclusiveLock", 2, "4/9", is_vacuum=True)
    found = [locks.find_obstacle(waits) for waits in ([], [vacuum], [vacuum, report])]
    assert found == [Obstacle.NONE, Obstacle.VACUUM, Obstacle.LOCK]


def test_the_pause_between_tries_doubles_up_to_ten_seconds() -> None:
    assert [locks.compute_backoff_s(tries) for tries in (1, 2, 5, 6, locks.MOST_TRIES)] == [0.5, 1, 8, 10, 10]


@pytest.mark.parametrize(
    ("statement", "advice"),
    [
        ('CREATE INDEX "shop_order_note_1a2b" ON "shop_order" ("note")', "AddIndexConcurrently"),
        ("create unique index ix_email\n  on users (email)", "CREATE INDEX CONCURRENTLY"),
        ('ALTER TABLE "shop_order" ADD CONSTRAINT "note_uniq" UNIQUE ("note")', "USING INDEX"),
        ("ALTER TABLE orders ADD PRIMARY KEY (id)", "USING INDEX"),
        ("ALTER TABLE orders ADD FOREIGN KEY(user_id) REFERENCES users (id)", "Add the constraint as NOT VALID"),
        ('ALTER TABLE "shop_order" ALTER COLUMN "id" TYPE bigint USING "id"::bigint', "a column of the new type"),
        ('ALTER TABLE "shop_order" ALTER COLUMN "note" SET NOT NULL', "CHECK (column IS NOT NULL)"),
        ('UPDATE "shop_order" SET "note" = \'\' WHERE "note" IS NULL', "small transactions, in a migration"),
    ],
)
def test_the_advice_fits_the_statement(statement: str, advice: str) -> None:
    assert advice in locks.advise_on_statement(statement)
