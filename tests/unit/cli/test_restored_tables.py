"""What `restore --table` prints."""

import pytest

from flightmode.cli.restored_tables_report import show_tables, tables_json
from flightmode.postgres.restore.table_restore_outcome import (
    RestoredTable,
    SourceTable,
    TableRestoreOutcome,
    UnrestoredObject,
)

SQL = 'CREATE VIEW ":smile:" AS\n SELECT ' + "1, " * 60 + "2;"
OUTCOME = TableRestoreOutcome(
    "shop",
    (
        RestoredTable(
            SourceTable("shop", "old", "t1_notes", "app"),
            2,
            SourceTable("shop", "t1", "notes", "app"),
        ),
    ),
    ("type public.mood",),
    (UnrestoredObject("view a\nDROP TABLE b;", "no role", SQL),),
    ("A note.",),
)


def test_the_output_says_which_table_is_which_and_its_sql_can_be_pasted(
    capsys: pytest.CaptureFixture[str],
) -> None:
    show_tables([OUTCOME])
    said = capsys.readouterr().out
    first = '"old"."t1_notes" is in shop: 2 rows of "t1"."notes"\n'
    assert said.startswith(f"{first}also back: type public.mood\nA note.\n")
    assert said.endswith(f"\n-- view a\\nDROP TABLE b;: no role\n{SQL}\n")


def test_the_json_has_the_same_facts() -> None:
    table = {"table": '"old"."t1_notes"', "rows": 2, "from": '"t1"."notes"', "database": "shop"}
    missing = {"database": "shop", "what": "view a\nDROP TABLE b;", "why": "no role", "sql": SQL}
    assert tables_json([OUTCOME]) == {
        "tables": [table],
        "objects": ["type public.mood"],
        "missing": [missing],
        "notes": ["A note."],
    }
