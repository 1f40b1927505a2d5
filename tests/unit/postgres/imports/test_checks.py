"""The checks before an import."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.parts.imports.postgres.checks import find_import_obstacles, list_changed_keys, list_import_notes
from flightmode.parts.imports.postgres.excluded_object_dependents import find_referring_functions
from flightmode.parts.imports.postgres.fact_types import (
    ImportedTable,
    ImportRequest,
    OfferedExtension,
    SourceExtension,
    SourceFacts,
    TargetFacts,
    TextSample,
)
from flightmode.parts.imports.postgres.locales import ImportLocale, choose_locale
from flightmode.parts.imports.postgres.search_path_dependents import CodeDefinition
from flightmode.parts.imports.postgres.source_address_and_provider import detect_provider
from flightmode.parts.imports.postgres.temporary_target_database import sort_by_dependencies
from flightmode.provision.commands.locale_generation import find_localedef_recipe

GIB = 2**30
ORDERS = ImportedTable("public", "orders", 2 * GIB)
THEIRS = SourceFacts(17, tables=[ORDERS], extensions=[SourceExtension("citext", "public", "1.6")])
OURS = TargetFacts(17, 5 * GIB, 20 * GIB, {"citext": OfferedExtension("1.6")}, ["app"], ["und-x-icu"])
REQUEST = ImportRequest("plan", "shop", "app", follow=True)


def test_a_source_of_our_version_that_just_fits_has_no_obstacle_and_no_surprise() -> None:
    plain = replace(REQUEST, follow=False)
    assert list(find_import_obstacles(THEIRS, OURS, REQUEST)) == []
    assert list(find_import_obstacles(replace(THEIRS, major=12, cannot_follow=["no"]), OURS, plain)) == []
    assert list(list_import_notes(THEIRS, OURS, plain)) == []


@pytest.mark.parametrize(
    ("theirs", "ours", "words"),
    [
        ({"major": 19}, {}, "use a cluster with 19"),
        ({"major": 20}, {}, "supports 19 at most"),
        ({"major": 11}, {}, "12 or later"),
        ({}, {"in_the_way": ["public.users"]}, "not empty: it has public.users"),
        ({}, {"roles": []}, "flightmode provision"),
        ({}, {"owner_is_superuser": True}, "can act as a superuser"),
        ({}, {"free_bytes": 5 * GIB - 1}, "needs 5.0 GiB"),
        ({}, {"offered": {}}, "lacks the extension citext"),
        (
            {},
            {"offered": {"citext": OfferedExtension("1.6", is_trusted=False)}},
            "databases.shop.extensions",
        ),
        ({"unreadable": ["public.orders"]}, {}, "BYPASSRLS"),
        ({"need_superuser": ["public.f()"]}, {}, "public.f()"),
        ({"policy_roles": ["app", "anon"]}, {}, "lacks: anon."),
        ({"collations": ["en_US"]}, {}, "lacks: en_US."),
        ({"locale": "en_US.UTF-8"}, {}, "add --accept locale"),
        ({"encoding": "LATIN1", "ctype": "de_DE"}, {}, "only the letters A to Z"),
        ({"dependents": ["view v needs auth.users"]}, {}, "leaves out: view v needs auth.users"),
        ({"mentions": ["function f() needs auth.uid"]}, {}, "add --accept omissions"),
        ({"skipped": ["event trigger audit", "publication p"]}, {}, "the event trigger audit,"),
        (
            {"cannot_follow": ["no"], "provider": detect_provider(["rds_superuser"])},
            {},
            "rds.logical",
        ),
        ({}, {"free_workers": 0}, "max_logical_replication_workers"),
    ],
)
def test_each_obstacle_is_named(theirs: Any, ours: Any, words: str) -> None:
    (found,) = find_import_obstacles(replace(THEIRS, **theirs), replace(OURS, **ours), REQUEST)
    assert words in found


def test_flightmode_toml_allows_an_extension_that_needs_a_superuser() -> None:
    ours = replace(OURS, offered={"citext": OfferedExtension("1.6", is_trusted=False)})
    assert list(find_import_obstacles(THEIRS, ours, replace(REQUEST, extensions=["citext"]))) == []


@pytest.mark.parametrize(
    "trait",
    [
        {"has_key": False},
        {"is_logged": False},
        {"is_owned": False},
        {"has_replica_trigger": True},
        {"has_fragile_check": True},
    ],
)
def test_a_table_that_is_unsafe_to_publish_is_left_for_finish(trait: Any) -> None:
    table = replace(ORDERS, **trait)
    assert ORDERS.is_replicated
    assert not table.is_replicated
    told = " ".join(list_import_notes(replace(THEIRS, tables=[table]), OURS, REQUEST))
    assert "(2048 MiB): public.orders" in told


@pytest.mark.parametrize(
    ("theirs", "words"),
    [
        ({"is_replica": True}, "read replica"),
        ({"tables": [replace(ORDERS, is_logged=False)]}, "empties the unlogged tables public."),
        (
            {"extensions": [SourceExtension("cron", "cron", "1", [["cron", "job"]])]},
            "lost: cron.job",
        ),
    ],
)
def test_what_the_copy_can_lose_is_said_before(theirs: Any, words: str) -> None:
    assert words in " ".join(list_import_notes(replace(THEIRS, **theirs), OURS, REQUEST))


def test_a_slot_without_a_limit_and_row_security_are_pointed_out() -> None:
    theirs = replace(THEIRS, limits_slots=False, tables=[replace(ORDERS, has_row_security=True)])
    told = " ".join(list_import_notes(theirs, OURS, REQUEST))
    assert "max_slot_wal_keep_size" in told
    assert "app will see all rows of public.orders" in told


ENGLISH = {"locale": "en_US.utf8", "ctype": "en_US.utf8"}
GENERATES = {"recipes": {"en_US.utf8": ("en_US", "UTF-8")}}


@pytest.mark.parametrize(
    ("theirs", "ours", "locale", "is_same"),
    [
        (ENGLISH, GENERATES | {"sorts_alike": True}, ("en_US.utf8", "en_US.utf8"), True),
        (ENGLISH, GENERATES, ("C.UTF-8", "C.UTF-8", "en-US"), False),
        (ENGLISH | {"sample": TextSample([b"B", b"a"])}, GENERATES, ("C", "en_US.utf8"), True),
        (ENGLISH | {"locale": "C"}, GENERATES, ("C", "en_US.utf8"), True),
        ({"locale": "de", "is_icu": True, "icu_rules": "&b"}, {}, ("C", "C", "de", "&b"), True),
        ({"locale": "de", "is_icu": True}, {"collations": []}, ("C.UTF-8", "C.UTF-8"), False),
        ({"builtin": "PG_UNICODE_FAST"}, {}, ("C", "C", None, None, "PG_UNICODE_FAST"), True),
        ({"ctype": "C.utf8"}, {}, ("C.UTF-8", "C.UTF-8"), True),
        ({"locale": "POSIX"}, {}, ("C", "C"), True),
        ({"locale": "de_DE", "encoding": "LATIN1"}, {}, ("C", "C", "de-DE"), False),
        ({"locale": "de_DE", "encoding": "SQL_ASCII"}, {}, ("C", "C"), False),
    ],
)
def test_the_copy_gets_the_rules_of_the_source_or_the_operator_must_accept_others(
    theirs: Any, ours: Any, locale: Any, is_same: bool
) -> None:
    facts = replace(THEIRS, **theirs), replace(OURS, **ours)
    assert choose_locale(*facts) == ImportLocale(*locale)
    assert bool(list(find_import_obstacles(*facts, REQUEST))) != is_same
    assert list(find_import_obstacles(*facts, replace(REQUEST, accept=["locale"]))) == []


def test_only_a_locale_of_the_c_librarys_list_is_generated() -> None:
    supported = "de_DE.UTF-8 UTF-8\nde_DE ISO-8859-1\nde_DE@euro ISO-8859-15\n"
    assert find_localedef_recipe("de_DE.utf8", supported) == ("de_DE", "UTF-8")
    assert find_localedef_recipe("de_DE", supported) == ("de_DE", "ISO-8859-1")
    assert find_localedef_recipe("de_DE.iso885915@euro", supported) == ("de_DE@euro", "ISO-8859-15")
    for name in ("de_DE.KOI8-R", "../de_DE", "de_DE.UTF-8\n", "German_Germany.1252"):
        assert find_localedef_recipe(name, supported) is None


@pytest.mark.parametrize(
    ("text", "is_named"),
    [
        ('SELECT "auth" . UID()', True),
        ("SET search_path TO 'auth'\nSELECT uid()", True),
        ("SELECT verify()", True),
        ("SELECT auth.id, uid(), sign(1) FROM t AS auth -- auth.uid()", False),
    ],
)
def test_a_function_that_names_what_is_left_out_is_found(text: str, is_named: bool) -> None:
    names = [("auth", "uid", True), ("ext", "verify", True), ("ext", "sign", True)]
    function = CodeDefinition("function", "f", "f()", text)
    found = find_referring_functions([function], [*names, ("pg_catalog", "sign", False)], ["ext"])
    assert bool(found) == is_named


def test_what_was_added_removed_or_changed_is_a_difference() -> None:
    before, after = {"same": 1, "gone": 1, "other": 1}, {"same": 1, "new": 1, "other": 2}
    assert list_changed_keys(before, after) == ["gone", "new", "other"]


def test_an_extension_comes_once_and_after_those_that_it_requires() -> None:
    offered = {"earth": OfferedExtension("1", requires=["cube", "plpgsql"])}
    assert sort_by_dependencies(["earth", "cube", "earth"], offered) == ["cube", "earth"]


def test_a_read_replica_is_an_obstacle_unless_the_copy_may_lack_writes() -> None:
    replica = replace(THEIRS, is_replica=True)
    plain = replace(REQUEST, follow=False)
    (obstacle,) = find_import_obstacles(replica, OURS, plain)
    assert "--accept writes" in obstacle
    assert list(find_import_obstacles(replica, OURS, replace(plain, accept=["writes"]))) == []
