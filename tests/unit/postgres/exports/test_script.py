"""What an export changes in pg_dump's script."""

import io
from typing import Any

from flightmode.parts.exports.dump_rewriter import ScriptRewriter
from flightmode.parts.exports.source_database_properties import ExportFacts, parse_facts
from flightmode.parts.imports.postgres.copy_database_settings import MEANING
from tests.unit.postgres.imports.dump_text_setup import build_dump, build_entry

ANSWER: dict[str, Any] = {
    "major": 15,
    "encoding": "UTF8",
    "locale_probe": "abc",
    "database": {"datlocprovider": "i", "datcollate": "C", "datctype": "C", "datlocale": "sv"},
    "forced": ["public.t"],
    "bypasses": False,
    "owner": "app",
    "owner_roles": ["app"],
    "tables": [["public", "t"], ["public", "late"]],
    "views": [["public.m", "app"]],
    "schemas": ["app", "public"],
    "extensions": ["pg_trgm"],
    "stored": ["DateStyle=German", "log_statement=all"],
    "built_in": dict.fromkeys(MEANING) | {"search_path": '"$user", public', "TimeZone": "GMT"},
    "privileged": ["log_statement"],
    "files": {"timezone": "CET", "datestyle": "ISO", "pg_trgm.a": "1", "other.b": "2", "port": "1"},
    "visible": [["app", "day"]],
    "definitions": [
        {"kind": "generated column", "name": "public.late", "label": "g", "text": "app.f(a)"},
        {"kind": "index", "name": "", "label": "i", "text": "app.f(a)"},
        {"kind": "function", "name": "f", "label": "app.f(text)", "text": "t", "body": "day($1)"},
    ],
}


def rewrite(facts: ExportFacts, *entries: str) -> str:
    rewriter = ScriptRewriter(facts, io.BytesIO())
    return b"".join((*rewriter.feed(build_dump(*entries)), *rewriter.close())).decode()


def test_the_file_gets_the_settings_of_the_owner_and_none_of_the_server() -> None:
    assert parse_facts(ANSWER).settings == {
        "TimeZone": "CET",
        "DateStyle": "German",
        "search_path": '"$user", public',
        "pg_trgm.a": "1",
    }


def test_settings_come_before_rows_and_views_are_refreshed_under_row_security() -> None:
    rows = "COPY t (a) FROM stdin;\nCOMMENT ON EXTENSION x;\n\\."
    text = rewrite(
        parse_facts(ANSWER),
        *(build_entry("TABLE", name, f"CREATE TABLE {name};") for name in ("late", "t")),
        build_entry("TABLE DATA", "late", "COPY late (a) FROM stdin;\n1\n\\."),
        build_entry("TABLE DATA", "t", rows),
        build_entry("MATERIALIZED VIEW DATA", "m", "REFRESH MATERIALIZED VIEW public.m;"),
    )
    order = (
        *("('TimeZone', 'CET')", "CREATE TABLE t;", "CREATE TABLE late;"),
        *("app.f(text) SET search_path = 'app', 'public'", rows),
        *(
            "COPY late (a) FROM stdin;\n1\n\\.\n",
            "row_security = on",
            "REFRESH MATERIALIZED VIEW public.m",
            "RESET search_path",
        ),
        *("ALTER DATABASE", "\\unrestrict"),
    )
    assert sorted(order, key=text.index) == list(order)


def test_nothing_needs_the_rights_of_whoever_owns_an_extension() -> None:
    text = rewrite(
        parse_facts(ANSWER),
        build_entry("SCHEMA", "ext", "CREATE SCHEMA ext;"),
        build_entry("COMMENT", "EXTENSION x", "COMMENT ON EXTENSION x IS 'a;\nb';"),
        build_entry("COMMENT", "TABLE t", "COMMENT ON TABLE t IS 'kept';"),
        build_entry("TABLE DATA", "theirs", "COPY theirs (a) FROM stdin;\n\\."),
    )
    assert "CREATE SCHEMA IF NOT EXISTS ext;" in text
    assert "IS 'kept';" in text
    assert not any(each in text for each in ("ON EXTENSION", "b';", "COPY", "\\.\n"))


def test_the_file_checks_the_locale_and_the_role_and_refreshes_with_the_owners_money() -> None:
    facts = parse_facts(ANSWER | {"stored": ["lc_monetary=ja_JP.UTF-8"]})
    text = rewrite(facts, build_entry("MATERIALIZED VIEW DATA", "m", "REFRESH m;"))
    order = (
        *("('lc_monetary', 'ja_JP.UTF-8')", "REFRESH m;", "'ja_JP.UTF-8', True)"),
        *("rolbypassrls <> False", "<> 'abc'", "ICU_LOCALE ''sv''", "FROM public.m AS v"),
    )
    assert sorted(order, key=text.index) == list(order)


def test_a_role_that_would_mislead_a_function_is_refused_before_anything_is_created() -> None:
    schema = build_entry("SCHEMA", "app", "CREATE SCHEMA app;")
    pinned = {"kind": "function", "name": "f", "label": "f()", "text": 'search_path="$user"'}
    text = rewrite(parse_facts(ANSWER | {"definitions": [pinned]}), schema)
    order = ("ANY (ARRAY['app', 'public']", "would mean the schema", "CREATE SCHEMA")
    assert sorted(order, key=text.index) == list(order)
    assert "would mean" not in rewrite(parse_facts(ANSWER), schema)


def test_no_line_of_a_comment_becomes_a_statement() -> None:
    comment = "COMMENT ON SCHEMA s IS 'a;\nSET x = 1; DROP TABLE t; --';"
    entry = build_entry("COMMENT", "SCHEMA s", comment) + "SET default_tablespace = '';\n\n"
    text = rewrite(parse_facts(ANSWER), entry)
    assert "'" + comment.replace("'", "''") + "'; EXCEPTION" in text


def test_only_a_policy_for_the_owner_passes_to_the_role_that_loads_the_file() -> None:
    policy = "CREATE POLICY p ON public.t FOR SELECT TO {} USING (true);"
    for roles, is_changed in (("app, other", True), ("other", False)):
        text = rewrite(parse_facts(ANSWER), build_entry("POLICY", "t p", policy.format(roles)))
        assert ("'CURRENT_USER'" in text) == (policy.format(roles) not in text) == is_changed
