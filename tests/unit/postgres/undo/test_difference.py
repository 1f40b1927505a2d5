"""Decides which DDL an undo can take back."""

import pytest

from flightmode.errors import UndoRefused
from flightmode.parts.undo.repair.definitions import Definition, parse
from flightmode.parts.undo.repair.difference import only_drops

TABLE = Definition("TABLE", "public", "t", "CREATE TABLE public.t (a int, b int);")
VIEW = Definition("VIEW", "public", "v", "CREATE VIEW public.v AS SELECT 1;")


def test_the_lines_between_the_entries_of_a_dump_belong_to_none() -> None:
    dump = (
        f"x;\n\n--\n-- Name: v; Type: VIEW; Schema: public; Owner: app\n--\n\n{VIEW.sql}\n\n"
        "SET default_tablespace = '';\n\nSET default_table_access_method = heap;\n\n"
        f"--\n-- Name: t; Type: TABLE; Schema: public; Owner: app\n--\n\n{TABLE.sql}\n\n"
        "--\n-- PostgreSQL database dump complete\n--\n\n\\unrestrict abc\n\n"
    )
    assert parse(dump) == [VIEW, TABLE]


def test_an_altered_table_is_refused_also_beside_a_drop() -> None:
    narrow = Definition("TABLE", "public", "t", "CREATE TABLE public.t (a int);")
    with pytest.raises(UndoRefused, match=r"created or altered table public\.t"):
        only_drops([TABLE, VIEW], [narrow], [], has_tables=True)


def test_a_dropped_view_alone_is_refused_with_the_sql_that_creates_it() -> None:
    with pytest.raises(UndoRefused, match="CREATE VIEW"):
        only_drops([TABLE, VIEW], [TABLE], [], has_tables=False)


def test_a_schema_may_be_dropped_and_created_empty() -> None:
    empty = Definition("SCHEMA", "-", "public", "ALTER SCHEMA public OWNER TO app;")
    assert only_drops([TABLE], [empty], ["public"], has_tables=True) == [TABLE]
    with pytest.raises(UndoRefused, match="schema public"):
        only_drops([TABLE], [empty], [], has_tables=True)
