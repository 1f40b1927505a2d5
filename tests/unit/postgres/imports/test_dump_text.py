"""The entries of pg_dump's script."""

import pytest

from flightmode.parts.imports.postgres.checks import list_changed_keys
from flightmode.parts.imports.postgres.dump_splitter import DumpSection, DumpSplitter, hash_entries
from tests.unit.postgres.imports.dump_text_setup import build_dump, build_entry

FAKE = build_entry("TABLE", "fake", "SELECT 1;")
DUMP = build_dump(
    build_entry("FUNCTION", "f()", f"CREATE FUNCTION f() AS $_$ it's $$\n{FAKE}$_$; -- it's"),
    build_entry("COMMENT", "x", f"COMMENT ON TABLE \"it's\" IS E'\\'\n{FAKE}';"),
    build_entry("TABLE DATA", "t", f"COPY t (a) FROM stdin;\nit's \\\\.\n{FAKE}\\."),
    build_entry("TABLE DATA", "u", "COPY u (a) FROM stdin;\n\\."),
    build_entry("INDEX", "i", "CREATE INDEX i ON t (a);"),
)


@pytest.mark.parametrize("size", [1, 7, len(DUMP)])
def test_no_byte_is_lost_and_no_body_or_row_passes_for_a_header(size: int) -> None:
    splitter = DumpSplitter()
    pieces = [one for at in range(0, len(DUMP), size) for one in splitter.feed(DUMP[at:][:size])]
    pieces.append(splitter.close())
    assert b"".join(each.text if isinstance(each, DumpSection) else each for each in pieces) == DUMP
    names = [each.name for each in pieces if isinstance(each, DumpSection) and each.name]
    assert names == [b"f()", b"x", b"t", b"u", b"i"]


def test_any_change_of_a_statement_is_named_and_the_random_key_is_none() -> None:
    table, view = (build_entry(kind, "x", f"CREATE {kind} x;") for kind in ("TABLE", "VIEW"))
    before = hash_entries(build_dump(table, view))
    assert list_changed_keys(before, hash_entries(build_dump(table, view, key="b"))) == []
    other = view.replace("x;\n", "x WITH (security_invoker);\n")
    assert list_changed_keys(before, hash_entries(build_dump(table, other))) == ["view public.x"]


def test_a_new_object_before_the_first_table_does_not_change_its_neighbour() -> None:
    def hash_functions(*names: bytes) -> dict[str, str]:
        entry = b"--\n-- Name: %s; Type: FUNCTION; Schema: s; Owner: -\n--\n\nCREATE;\n\n\n"
        lines = b"SET default_tablespace = '';\n\nSET default_table_access_method = heap;\n\n"
        table = b"--\n-- Name: t; Type: TABLE; Schema: s; Owner: -\n"
        return hash_entries(b"".join(entry % each for each in names) + lines + table)

    assert hash_functions(b"f").items() < hash_functions(b"f", b"g").items()
