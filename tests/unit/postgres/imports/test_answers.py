"""The rules that keep the application's answers the same."""

from dataclasses import replace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from flightmode.errors import CopyDiffers, ImportFailed
from flightmode.parts.imports.operations.steps import ContentHashes, ImportSteps, check_generated_columns
from flightmode.parts.imports.postgres.checks import find_import_obstacles, list_import_notes, list_path_bound_functions
from flightmode.parts.imports.postgres.copy_database_settings import (
    can_affect_results,
    may_set_unknown,
    parse_stored_settings,
)
from flightmode.parts.imports.postgres.dump_archive import RestoreStages, plan_stages, replace_toc_search_path
from flightmode.parts.imports.postgres.fact_types import (
    ImportedTable,
    ImportRequest,
    SourceFacts,
    SourceRole,
    SourceRowPolicy,
    TargetFacts,
)
from flightmode.parts.imports.postgres.search_path_dependents import (
    CodeDefinition,
    LoadOrder,
    find_load_order,
    find_path_inheritors,
    list_custom_settings,
)
from flightmode.parts.imports.postgres.search_path_parsing import translate_path_for_owners
from flightmode.parts.imports.postgres.temporary_target_database import ImportRecord

FORCED = ImportedTable("public", "notes", has_row_security=True, is_forced=True)
WEB = SourceRole("web")
THEIRS = SourceFacts(15, role=WEB, schemas=["public"], tables=[FORCED], visible=["day", "="])
OURS = TargetFacts(18, 2**30, 2**30, roles=["app", "web"], owner_roles=["app"])
REQUEST = ImportRequest("plan", "shop", "app")


def define(kind: str, name: str, text: str, runs_as: str | None = None) -> CodeDefinition:
    return CodeDefinition(kind, name, name, text, text if kind == "function" else "", runs_as)


def list_obstacles(owner: str = "app", ours: TargetFacts = OURS, **theirs: Any) -> str:
    request = replace(REQUEST, owner=owner)
    return " ".join(find_import_obstacles(replace(THEIRS, **theirs), ours, request))


@pytest.mark.parametrize(
    ("text", "schemas", "closed", "moved"),
    [
        ('"$user", public', ["public"], [], '"$user", public'),
        ('"$user", public', ["app"], [], '"public"'),
        ('$user,Public, "a,""b"', ["web", "app"], [], '"web", "public", "a,""b"'),
        ("secret, public", ["secret"], ["secret"], '"public"'),
        ('"$user"', ["web"], ["web"], '""'),
    ],
)
def test_the_new_owner_finds_the_schemas_that_the_old_role_found(
    text: str, schemas: list[str], closed: list[str], moved: str
) -> None:
    assert translate_path_for_owners(text, "web", ["app"], schemas, closed) == moved


@pytest.mark.parametrize(
    "definitions",
    [
        [define("default", "d", "CURRENT_USER")],
        [define("view", "v", "SELECT USER AS me")],
        [define("function", "audit", "NEW.author := current_user")],
        [
            define("policy", "p", "public.me() = a"),
            define("function", "me", "$f$select session_user$f$"),
        ],
        [define("policy", "p", "pg_has_role(team, 'MEMBER')")],
        [define("function", "f", "SET search_path TO '$user'")],
    ],
)
def test_what_depends_on_the_roles_name_needs_an_owner_of_that_name(definitions: Any) -> None:
    found = {"definitions": definitions, "schemas": ["web"]}
    assert 'databases.shop.owner = "web"' in list_obstacles("app", OURS, **found)
    assert list_obstacles("web", OURS, **found) == ""


def test_a_mere_word_is_no_obstacle() -> None:
    view = define("view", "v", """SELECT "user", u.user, 'current_user' AS user -- user""")
    assert list_obstacles(definitions=[view]) == ""


def test_a_missing_locale_is_an_obstacle_unless_the_nodes_generate_it_or_c_does_the_same() -> None:
    for name, is_like_c in (("lc_monetary", False), ("lc_time", True)):
        ours, settings = replace(OURS, refused_settings=[name]), {name: "en_US.UTF-8"}
        assert ("lacks the locale" in list_obstacles(ours=ours, settings=settings)) != is_like_c
        ours = replace(ours, recipes={"en_US.UTF-8": ("en_US", "UTF-8")})
        theirs = replace(THEIRS, settings=settings)
        assert list(find_import_obstacles(theirs, ours, REQUEST)) == []
        assert "generates the locale en_US.UTF-8" in " ".join(list_import_notes(theirs, ours, REQUEST))


@pytest.mark.parametrize(("applies", "is_member"), [(True, False), (False, True)])
def test_a_policy_must_apply_to_both_roles_or_to_neither(applies: bool, is_member: bool) -> None:
    ours = replace(OURS, owner_roles=["app", "team"] if is_member else ["app"])
    policy = SourceRowPolicy("p", "public.notes", ["team"], applies)
    assert "p on public.notes" in list_obstacles(ours=ours, role=replace(WEB, policies=[policy]))
    same = replace(policy, applies=is_member)
    assert list_obstacles(ours=ours, role=replace(WEB, policies=[same])) == ""


@pytest.mark.parametrize(
    ("theirs", "ours", "words"),
    [
        (
            {"role": replace(WEB, restricted=["public.a"])},
            {},
            "FORCE ROW LEVEL SECURITY",
        ),
        ({"role": SourceRole("web", is_login=False, bypasses=True)}, {}, "… BYPASSRLS"),
        ({"role": SourceRole("web", bypasses=True)}, {}, "BYPASSRLS IN ROLE web"),
        ({}, {"owner_bypasses": True}, "NOBYPASSRLS"),
        (
            {
                "role": replace(WEB, others_that_bypass=["admin"]),
                "definitions": [define("view", "v", "TABLE public.notes", "admin")],
            },
            {},
            "another role than web: view v",
        ),
        ({"settings": {"TimeZone": "Mars"}}, {"refused_settings": ["TimeZone"]}, "TimeZone = Mars"),
        ({"hidden_settings": ["TimeZone"]}, {}, "hides the value"),
        (
            {"definitions": [define("materialized view", "m", "ts_stat('TABLE day'::text)")]},
            {},
            "materialized view m needs it",
        ),
    ],
)
def test_each_way_to_another_answer_is_an_obstacle(theirs: Any, ours: Any, words: str) -> None:
    assert words in list_obstacles("app", replace(OURS, **ours), **theirs)


def test_only_functions_that_maintenance_runs_keep_a_path_and_only_from_17_on() -> None:
    definitions = [
        define("index", "i", "public.outer_one(a), public.exact(a)"),
        define("function", "outer_one", "SELECT * FROM public.v"),
        define("view", "v", 'SELECT public."Inner"(), public.compares()'),
        define("function", "Inner", "SELECT DAY($1)"),
        define("function", "compares", "SELECT $1 IN ($2)"),
        define("function", "exact", "SELECT public.day($1)"),
        define("function", "unused", "SELECT day($1)"),
    ]
    theirs = replace(THEIRS, definitions=definitions)
    assert list_path_bound_functions(theirs, 17) == ["Inner", "compares"]
    assert list_path_bound_functions(theirs, 16) == list_path_bound_functions(replace(theirs, major=17), 18) == []


@pytest.mark.parametrize(
    ("setting", "is_other"),
    [
        ("SET search_path TO 'vault', 'pg_temp'", True),
        ("PERFORM set_config('search_path', $1, true)", True),
        ("SET search_path TO '$user', 'public', 'pg_temp'", False),
    ],
)
def test_a_helper_keeps_the_path_of_its_caller(setting: str, is_other: bool) -> None:
    definitions = [
        define("index", "i", "public.pinned(a)"),
        define("function", "pinned", f"{setting}\nSELECT public.helper()"),
        define("function", "helper", "SELECT day($1)"),
    ]
    helpers = find_path_inheritors(definitions, ["app", "public"], "app", ["public", "vault"])
    assert helpers == (["helper"] if is_other else [])
    theirs = replace(THEIRS, definitions=definitions, helpers=helpers)
    assert ("helper" in list_path_bound_functions(theirs, 17)) != is_other
    assert list_obstacles(definitions=definitions, helpers=helpers) == ""
    shared = [*definitions, define("index", "j", "public.helper()")]
    assert ("schema: helper." in list_obstacles(definitions=shared, helpers=helpers)) == is_other


def test_the_superuser_stores_only_settings_that_the_application_has_made_up() -> None:
    libraries = ["auto_explain", "pg_cron", "postgis-3"]
    assert may_set_unknown("shop.currency", libraries)
    for name in ("auto_explain.log_analyze", "cron.host", "PostGIS.gdal_datapath", "role"):
        assert not may_set_unknown(name, libraries)


async def test_a_setting_that_the_code_reads_must_arrive() -> None:
    target: Any = AsyncMock()
    target.apply_settings.return_value = {"pgcrypto.key": "permission denied"}
    steps, record = (
        ImportSteps(target, lambda _: None, 1),
        ImportRecord("copy", "shop", "app", "there"),
    )
    await steps.copy_settings(record, THEIRS, of_answers=True)
    reads = [define("function", "f", "current_setting('pgcrypto.key', true)")]
    with pytest.raises(ImportFailed, match=r"reads the setting pgcrypto\.key"):
        await steps.copy_settings(record, replace(THEIRS, definitions=reads), of_answers=True)


def test_the_strongest_setting_wins_and_those_of_extensions_change_answers() -> None:
    stored = ["TimeZone=UTC", "synchronous_commit=off", "Shop.Rate=a=b", "TimeZone=CET"]
    assert parse_stored_settings(stored) == {"TimeZone": "CET", "shop.rate": "a=b"}
    assert can_affect_results("pg_trgm.similarity_threshold")
    assert not can_affect_results("statement_timeout")
    assert list_custom_settings([define("view", "v", "current_setting('a.b'::text)")]) == {"a.b"}


def test_the_restore_pauses_after_functions_and_enables_row_security_last() -> None:
    kinds = ("FUNCTION", "COMMENT", "FUNCTION", "TABLE", "VIEW", "ROW SECURITY", "INDEX")
    lines = [f"{at}; 0 0 {kind} public x me" for at, kind in enumerate(kinds)]
    late, early = (f"9; 0 0 TABLE DATA public {name} me" for name in "ab")
    stages = plan_stages(["; a remark", *lines, late, early], lines[:5], LoadOrder(late=["public.a"]))
    assert stages == RestoreStages([lines[:3], lines[3:5]], [[early], [late], lines[6:]], lines[5:6])


def test_a_table_that_a_generated_column_reads_is_created_before_it() -> None:
    definitions = [
        define("generated column", "public.a", "public.tax(n)"),
        define("generated column", "public.b", "n * 2"),
        define("function", "tax", "SELECT rate()"),
        define("function", "rate", "AS $function$TABLE c$function$"),
    ]
    order = find_load_order(definitions, [("public", name) for name in "abc"])
    a, b, c = lines = [f"1; 1259 2 TABLE public {name} me" for name in "abc"]
    assert order == LoadOrder({"public.c"}, {"public.a"})
    assert plan_stages(lines, lines, order).schema == [[c, a, b]]


def test_a_dump_gets_another_path_or_the_import_stops() -> None:
    packed = b"\x008\0\0\0SELECT pg_catalog.set_config('search_path', '', false);\n"
    assert replace_toc_search_path(b"a" + packed + b"z", b"SET") == b"a\0\3\0\0\0SETz"
    with pytest.raises(ImportFailed):
        replace_toc_search_path(packed[1:], b"SET")


def test_generated_columns_are_blamed_only_if_the_other_columns_are_equal() -> None:
    source = ContentHashes({"a": (1, 2, 3), "b": (1, 2, 3)}, {})
    with pytest.raises(CopyDiffers, match="generated columns of a get"):
        check_generated_columns(source, ContentHashes({"a": (1, 2, 4), "b": (1, 5, 4)}, {}))
