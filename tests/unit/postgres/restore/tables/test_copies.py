"""The names of the tables that `restore --into` creates."""

import pytest

from flightmode.errors import RequestWrong
from flightmode.postgres.restore.table_restore_outcome import SourceTable
from flightmode.postgres.restore.tables.plan_data_only_copies import check_schema_name, choose_copy_names


def names(*tables: str, encoding: str = "utf-8") -> list[str]:
    parts = (each.partition(".") for each in tables)
    return choose_copy_names([SourceTable("shop", schema, name, "app") for schema, _, name in parts], encoding)


def test_only_tables_of_the_same_name_get_their_schema_in_front() -> None:
    assert names("t1.notes", "t2.notes", "t1.orders") == ["t1_notes", "t2_notes", "orders"]


def test_a_new_name_never_takes_that_of_another_table() -> None:
    assert names("a.b", "c.b", "x.a_b") == ["a_b_2", "c_b", "a_b"]


def test_long_names_stay_distinct_within_63_bytes_of_the_databases_encoding() -> None:
    tables = ("ä" * 31 + "1.n", "ä" * 31 + "2.n", "ä" * 40 + ".n", "ä" * 41 + ".n")
    assert names(*tables) == ["ä" * 31 + "1", "ä" * 31 + "2", "ä" * 31, "ä" * 30 + "_2"]
    assert names(*tables, encoding="latin-1")[2] == "ä" * 40 + "_n"


@pytest.mark.parametrize("schema", ["", "pg_old", "ä" * 32])
def test_a_schema_name_that_postgresql_would_refuse_or_cut_is_refused(schema: str) -> None:
    check_schema_name("a" * 63)
    with pytest.raises(RequestWrong, match="1 to 63 bytes"):
        check_schema_name(schema)
