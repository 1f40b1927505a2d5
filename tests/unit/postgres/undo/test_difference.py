"""Decides which DDL an undo can take back."""

import pytest

from flightmode.errors import UndoRefused
from flightmode.parts.undo.repair.schema_definitions import SchemaDefinition, parse_schema_dump
from flightmode.parts.undo.repair.transaction_diff import list_drops_or_refuse

TABLE = SchemaDefinition("TABLE", "public", "t", "CREATE TABLE public.t (a int, b int);")
VIEW = SchemaDefinition("VIEW", "public", "v", "CREATE VIEW public.v AS SELECT 1;")


def test_the_lines_between_the_entries_of_a_dump_belong_to_none() -> None:
    dump = (
        f"x;\n\n--\n-- Name: v; Type: VIEW; Schema: public; Owner: app\n--\n\n{VIEW.sql}\n\n"
        "SET default_tablespace = '';\n\nSET default_table_access_method = heap;\n\n"
        f"--\n-- Name: t; Type: TABLE; Schema: public; Owner: app\n--\n\n{TABLE.sql}\n\n"
        "--\n-- PostgreSQL database dump complete\n--\n\n\\unrestrict abc\n\n"
    )
    assert parse_schema_dump(dump) == [VIEW, TABLE]


def test_an_altered_table_is_refused_also_beside_a_drop() -> None:
    narrow = SchemaDefinition("TABLE", "public", "t", "CREATE TABLE public.t (a int);")
    with pytest.raises(UndoRefused, match=r"created or altered table public\.t"):
        list_drops_or_refuse([TABLE, VIEW], [narrow], [], has_tables=True)


def test_a_dropped_view_alone_is_refused_with_the_sql_that_creates_it() -> None:
    with pytest.raises(UndoRefused, match="CREATE VIEW"):
        list_drops_or_refuse([TABLE, VIEW], [TABLE], [], has_tables=False)


def test_a_schema_may_be_dropped_and_created_empty() -> None:
    empty = SchemaDefinition("SCHEMA", "-", "public", "ALTER SCHEMA public OWNER TO app;")
    assert list_drops_or_refuse([TABLE], [empty], ["public"], has_tables=True) == [TABLE]
    with pytest.raises(UndoRefused, match="schema public"):
        list_drops_or_refuse([TABLE], [empty], [], has_tables=True)
