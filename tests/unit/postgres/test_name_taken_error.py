"""Checks the advice for a restored table whose name is taken."""

from flightmode.postgres.restore.table_restore_outcome import SourceTable
from flightmode.postgres.restore.tables.plan import BESIDE, build_name_taken_error


def test_the_suggested_schema_is_one_word() -> None:
    error = build_name_taken_error(SourceTable("shop", f"{BESIDE} in May", "orders", "app"))
    assert f"add --into '{BESIDE} in May_2'," in error.message
