"""A statement of the scrub file excuses only the rights that it gives."""

from dataclasses import replace

import pytest

from flightmode.parts.staging.postgres.scrub_privilege_gain_check import RoleRight, find_unexplained_right

MEMBER = RoleRight("a membership", "shop", "bank", "1 2 f", "")
ADMIN = replace(MEMBER, state="1 2 t")
CREATEDB = RoleRight("an attribute", "shop", "createdb", "1", "true")
OWNER = RoleRight("a database", "shop", "bank", "", "")
SETTING = RoleRight("a setting", "shop", "search_path", "0", "shop")


@pytest.mark.parametrize(
    ("right", "giving", "other"),
    [
        (MEMBER, "GRANT bank TO shop", "GRANT SELECT ON bank TO shop"),
        (MEMBER, 'grant a,"bank" to b , Shop', "GRANT shop TO bank"),
        (MEMBER, "CREATE USER shop PASSWORD 'a;b' IN ROLE a, bank", "CREATE ROLE shop ROLE bank"),
        (MEMBER, "CREATE ROLE bank ROLE shop", "CREATE ROLE bank IN ROLE shop"),
        (MEMBER, "ALTER GROUP bank ADD USER shop", "ALTER GROUP bank DROP USER shop"),
        (MEMBER, "DO $$BEGIN EXECUTE 'GRANT bank TO shop'; END$$", "ALTER ROLE shop PASSWORD 'in role bank'"),
        (MEMBER, "GRANT bank TO shop WITH ADMIN OPTION", 'GRANT "Bank" TO shop'),
        (ADMIN, "GRANT bank TO shop WITH ADMIN OPTION", "GRANT bank TO shop"),
        (ADMIN, "CREATE ROLE bank ADMIN shop", "GRANT bank TO shop WITH ADMIN FALSE"),
        (CREATEDB, "ALTER USER shop WITH CREATEDB", "CREATE USER tester CREATEDB IN ROLE shop"),
        (OWNER, "ALTER DATABASE bank OWNER TO shop", "GRANT CONNECT ON DATABASE bank TO shop"),
        (OWNER, "CREATE DATABASE bank OWNER=shop", "CREATE DATABASE shop OWNER bank"),
        (SETTING, "ALTER ROLE shop IN DATABASE d SET search_path = shop", "ALTER ROLE bank SET search_path = shop"),
        (SETTING, "ALTER ROLE ALL IN DATABASE shop SET search_path TO shop", "ALTER ROLE shop SET search_path = a"),
    ],
)
def test_a_statement_excuses_only_what_it_gives(right: RoleRight, giving: str, other: str) -> None:
    assert find_unexplained_right([right], f"{other}; {giving};") is None
    assert find_unexplained_right([right], other) == right
