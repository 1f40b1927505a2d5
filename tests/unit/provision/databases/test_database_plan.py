"""What is created of [databases], what is only reported, and what is refused."""

from dataclasses import replace

import pytest

from flightmode.config import Config, parse_config
from flightmode.errors import ConfigInvalid
from flightmode.postgres.sql import scram_verifier
from flightmode.provision.commands import psql_commands
from flightmode.provision.databases.database_plan import (
    DatabaseInventory,
    ExistingDatabase,
    ExistingRole,
    describe_differences,
    list_missing_extensions,
    plan_database_changes,
)
from flightmode.provision.databases.database_sql import AvailableExtension, create_extension
from tests.unit.config.parsing_setup import GOOD

OFFERED = {
    "cube": AvailableExtension(trusted=True),
    "earthdistance": AvailableExtension(requires=["cube"]),
}
OURS = ExistingRole(is_ours=True, logs_in=True, createdb=False, verifier=scram_verifier.make_verifier("word"))
NEW = DatabaseInventory("ams", {"app": OURS}, {}, {"ams": OFFERED, "fra": OFFERED})
OWNED = '[databases.shop]\nowner = "shop"\n'


def config(tables: str) -> Config:
    return parse_config(f"{GOOD}\n{tables}")


def titles(tables: str, found: DatabaseInventory, password: str = "word") -> list[str]:
    passwords = {"app": password, "shop": password}
    todo = plan_database_changes(config(tables), found, passwords)
    assert not any(f"'{password}'" in each.script for each in todo)
    return [each.title for each in todo]


def test_a_role_comes_before_its_database_and_a_requirement_before_its_extension() -> None:
    tables = f'{OWNED}createdb = true\nextensions = ["earthdistance", "cube", "plpgsql"]'
    assert titles(tables, NEW) == [
        "create the role shop",
        "allow shop to create databases",
        "create the database shop, owned by shop",
        "create the extension cube in shop",
        "create the extension earthdistance in shop",
    ]


def test_an_existing_database_keeps_its_owner_and_gets_only_what_it_lacks() -> None:
    tables = '[databases.shop]\nextensions = ["earthdistance"]'
    found = replace(NEW, databases={"shop": ExistingDatabase("old", extensions=["cube", "citext"])})
    assert titles(tables, found) == ["create the extension earthdistance in shop"]
    (told,) = describe_differences(config(tables), found, {"app": ["other", "word"]})
    assert "belongs to old, not to app" in told
    closed = replace(NEW, databases={"shop": ExistingDatabase("app", is_open=False)})
    assert titles(tables, closed) == []
    assert "accepts no connections" in describe_differences(config(tables), closed, {"app": ["word"]})[0]


def test_only_an_owner_that_we_made_gets_its_password_again() -> None:
    found = replace(NEW, roles={"shop": OURS}, databases={"shop": ExistingDatabase("shop")})
    assert titles(OWNED, found) == []
    assert titles(OWNED, found, "new") == ["set the password of shop"]
    theirs = replace(found, roles={"shop": replace(OURS, is_ours=False)})
    assert titles(OWNED, theirs, "new") == []
    assert "secrets/owner-shop" in describe_differences(config(OWNED), theirs, {"shop": ["new"]})[0]
    of_app = replace(NEW, databases={"shop": ExistingDatabase("app")})
    assert titles("[databases.shop]", of_app, "new") == []


def test_the_right_to_create_databases_changes_only_if_the_file_says_so() -> None:
    found = replace(NEW, roles={"app": replace(OURS, createdb=True)})
    found = replace(found, databases={"shop": ExistingDatabase("app")})
    assert titles("[databases.shop]", found) == []
    assert titles("[databases.shop]\ncreatedb = true", found) == []
    (revoke,) = plan_database_changes(config("[databases.shop]\ncreatedb = false"), found, {"app": "word"})
    assert revoke.script == 'ALTER ROLE "app" NOCREATEDB;'


def test_an_extension_that_only_the_standby_lacks_is_refused_with_its_package() -> None:
    found = replace(NEW, offered={"ams": {"postgis": AvailableExtension()}, "fra": {}})
    (told,) = list_missing_extensions(config('[databases.shop]\nextensions = ["postgis"]'), found)
    assert 'missing on fra: have "postgis" in postgres.extensions' in told
    for listed, comes in (("postgis_raster", True), ("vector", False)):
        both = config(f'[postgres]\nextensions = ["{listed}"]\n[databases.a]\nextensions = ["postgis"]')
        assert list_missing_extensions(both, found)
        assert (list_missing_extensions(both, found, after_rollout=True) == []) is comes
    assert list_missing_extensions(config('[databases.shop]\nextensions = ["cube"]'), NEW) == []


def test_the_superuser_never_has_the_application_s_code_on_its_path() -> None:
    assert "search_path=pg_catalog " in psql_commands.sql_script_command(config(""), "ams", "shop")
    assert create_extension('a"b', OFFERED["cube"]) == 'CREATE EXTENSION "a""b" SCHEMA "public";'
    assert "SET SCHEMA public" in create_extension("a", AvailableExtension(relocatable=True))
    for stays in (
        AvailableExtension(),
        AvailableExtension(["cube"], relocatable=True),
        AvailableExtension(schema="tiger"),
    ):
        script = create_extension("a", stays)
        assert script.index("as the superuser") < script.index('CREATE EXTENSION "a"')


@pytest.mark.parametrize(
    ("tables", "words"),
    [
        (f'[databases."{"ä" * 32}"]', "1 to 63 bytes"),
        ("[databases.flightmode]", "the proxy's console"),
        ('[databases.a]\nowner = "../x"', "letters, digits"),
        ('[databases.a]\nowner = "flightmode_monitor"', "reserved"),
        ("[databases.a]\ncreatedb = true\n[databases.b]\ncreatedb = false", "contradicts"),
    ],
)
def test_a_table_that_can_not_work_is_refused(tables: str, words: str) -> None:
    with pytest.raises(ConfigInvalid, match=words):
        config(tables)
