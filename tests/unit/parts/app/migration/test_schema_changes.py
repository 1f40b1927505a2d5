"""Tests which changes of a schema the running release can't stand."""

import json
from dataclasses import replace

import pytest

from flightmode.parts.app.migration.rules import schema
from flightmode.parts.app.migration.rules.schema import Column, Table

OPTIONAL = Column((1043, 104), is_not_null=False, has_default=False)
REQUIRED = replace(OPTIONAL, is_not_null=True)
FILLED = replace(REQUIRED, has_default=True)
ORDERS = Table("orders", {"note": OPTIONAL})


@pytest.mark.parametrize(
    ("before", "after", "change"),
    [
        (OPTIONAL, OPTIONAL, ""),
        (None, OPTIONAL, ""),
        (None, FILLED, ""),
        (REQUIRED, OPTIONAL, ""),
        (REQUIRED, FILLED, ""),
        (replace(OPTIONAL, has_default=True), OPTIONAL, ""),
        (None, REQUIRED, "requires a value for"),
        (OPTIONAL, REQUIRED, "requires a value for"),
        (OPTIONAL, FILLED, "requires a value for"),
        (FILLED, REQUIRED, "requires a value for"),
        (OPTIONAL, None, "drops or renames"),
        (OPTIONAL, replace(OPTIONAL, type=(25, -1)), "changes the type of"),
        (OPTIONAL, replace(OPTIONAL, type=(1043, 204)), "changes the type of"),
    ],
)
def test_a_change_of_a_column(before: Column | None, after: Column | None, change: str) -> None:
    old, new = ({1: Table("orders", {"note": column} if column else {})} for column in (before, after))
    changes = schema.list_incompatible_changes(old, new, is_complete=True)
    assert changes == ((f"{change} orders.note",) if change else ())


@pytest.mark.parametrize(
    ("after", "is_complete", "is_lost"),
    [
        ({}, True, True),
        ({}, False, False),
        ({1: None}, False, True),
        ({1: replace(ORDERS, name="purchases")}, False, True),
        ({1: replace(ORDERS, name="purchases"), 2: ORDERS}, False, False),
        ({1: ORDERS, 2: Table("refunds", {"reason": REQUIRED})}, True, False),
    ],
    ids=["dropped", "not locked", "locked and gone", "renamed", "renamed behind a view", "another table"],
)
def test_a_table_must_keep_its_name(after: schema.Catalog, is_complete: bool, is_lost: bool) -> None:
    changes = schema.list_incompatible_changes({1: ORDERS}, after, is_complete=is_complete)
    assert changes == (("drops or renames orders",) if is_lost else ())


def test_the_catalog_names_a_schema_unless_it_is_public() -> None:
    note = ["note", 1043, 104, False, False]
    rows = [[1, "public", "orders", [note]], [2, "billing", "empty", None], [3, None, None, None]]
    assert schema.parse_catalog(json.dumps(rows)) == {1: ORDERS, 2: Table("billing.empty", {}), 3: None}
    assert schema.parse_catalog("") == {}


def test_the_catalog_is_compared_after_each_command_that_may_change_a_table() -> None:
    assert all(map(schema.may_change_tables, ("ALTER TABLE", "DROP VIEW", "DROP TYPE", "DO", "CALL")))
    assert not any(map(schema.may_change_tables, ("CREATE INDEX", "UPDATE 5", "DELETE 1", "COMMIT")))


@pytest.mark.parametrize(
    ("statement", "looks_so"),
    [
        ('ALTER TABLE "shop_order" DROP COLUMN "note" CASCADE', True),
        ('ALTER TABLE "shop_order" RENAME COLUMN "note" TO "remark"', True),
        ('ALTER TABLE "shop_order" ALTER COLUMN "paid" DROP DEFAULT', True),
        ("alter table orders\n  alter column total type numeric(12, 2)", True),
        ("ALTER TABLE orders ALTER COLUMN note SET NOT NULL", True),
        ("ALTER TABLE orders SET SCHEMA archive", True),
        ("DROP TABLE IF EXISTS orders", True),
        ("DROP MATERIALIZED VIEW totals", True),
        ('ALTER TABLE "shop_order" ADD COLUMN "drop_off" varchar(100) NULL', False),
        ('ALTER TABLE "shop_order" DROP CONSTRAINT "note_uniq"', False),
        ("ALTER TABLE orders VALIDATE CONSTRAINT positive", False),
        ('DROP INDEX CONCURRENTLY IF EXISTS "note_idx"', False),
        ("CREATE INDEX CONCURRENTLY ON orders (type) WHERE note IS NOT NULL", False),
        ("CREATE TABLE refunds (id bigint NOT NULL)", False),
    ],
)
def test_a_statement_that_commits_by_itself_is_judged_by_its_text(statement: str, looks_so: bool) -> None:
    assert schema.looks_incompatible(statement) == looks_so
