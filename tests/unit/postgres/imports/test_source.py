"""The source's address, and what pg_dump and pg_restore are told."""

import pytest

from flightmode.errors import RequestWrong
from flightmode.parts.imports.postgres.dump_archive import dump_arguments, filter_restore_list
from flightmode.parts.imports.postgres.fact_types import SourceFacts
from flightmode.parts.imports.postgres.source_address_and_provider import ImportSource

URL = "postgres://me:hunter2@db.example.com/shop"


def test_the_password_is_only_in_the_secret_connection_string() -> None:
    source = ImportSource.parse(URL)
    arguments = dump_arguments(source, SourceFacts(17, excluded_schemas=['A*"']), "3-1", 4)
    assert "hunter2" not in f"{source} {source!r} {source.conninfo_without_password} {arguments}"
    assert ImportSource.parse(source.conninfo_with_password) == source
    assert {"--snapshot=3-1", "--jobs=4", '--exclude-schema="A*"""'} <= set(arguments)


@pytest.mark.parametrize(
    ("query", "mode"),
    [
        ("", "require"),
        ("?sslmode=prefer", "require"),
        ("?sslmode=disable", "disable"),
        ("?sslrootcert=system", "verify-full"),
    ],
)
def test_tls_is_required_unless_it_is_switched_off(query: str, mode: str) -> None:
    assert ImportSource.parse(URL + query).words["sslmode"] == mode


@pytest.mark.parametrize(
    "url",
    [
        "",
        "mysql://me:hunter2@db/shop",
        "postgres://me:hunter2@db",
        "postgres://me:a@hunter2@db/shop",
        "postgres://me:hunter2/x@db/shop",
        "postgres://me:hunter2%zz@db/shop",
        "postgres://me:hunter2@%2Frun/shop",
        "postgres://me:hunter2@one,two/shop",
        URL + "?passfile=/etc/x",
        URL + "?sslmode=yes",
    ],
)
def test_a_wrong_url_is_refused_without_quoting_its_password(url: str) -> None:
    with pytest.raises(RequestWrong) as refusal:
        ImportSource.parse(url)
    assert "hunter2" not in str(refusal.value)


@pytest.mark.parametrize(
    ("host", "has_other_pid", "pools"),
    [
        ("db.example.com", False, False),
        ("db.example.com", True, True),
        ("ep-a.aws.neon.tech", True, False),
        ("ep-a-pooler.aws.neon.tech", True, True),
        ("aws-0.pooler.supabase.com:5432", True, False),
        ("aws-0.pooler.supabase.com:6543", True, True),
    ],
)
def test_a_pooler_is_recognised(host: str, has_other_pid: bool, pools: bool) -> None:
    source = ImportSource.parse(f"postgres://me@{host}/shop")
    assert source.is_transaction_pooler(has_other_pid=has_other_pid) is pools


def test_the_owner_restores_all_but_what_exists_or_needs_a_superuser() -> None:
    kept = ["7; 2615 3 SCHEMA - mine me", "8; 1259 4 TABLE public EXTENSION x me"]
    skipped = [
        "1; 2615 1 SCHEMA - heroku ext me",
        "2; 3079 2 EXTENSION - citext ",
        "3; 0 0 COMMENT - EXTENSION citext ",
        "4; 3466 9 EVENT TRIGGER - theirs admin",
        "5; 0 8 MATERIALIZED VIEW DATA public total me",
    ]
    assert list(filter_restore_list("\n".join(skipped + kept), ["heroku ext"])) == kept
