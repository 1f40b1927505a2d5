"""Whose rights the statements of a restore get, and in which order they come."""

from dataclasses import replace

import pytest

from flightmode.postgres.restore.choose_executing_role import ALL_DATA, OwnerRole, choose_roles
from flightmode.postgres.restore.tables.choose_role_per_entry import choose_rights, may_run_domain_check
from flightmode.postgres.restore.tables.name_conflicts import propose_names
from flightmode.postgres.restore.tables.parse_dump_entries import RELATIONS, DumpEntry
from flightmode.postgres.restore.tables.select_dependent_objects import select_with_dependencies

SHOP, CLERK, ROOT = OwnerRole("shop", False), OwnerRole("clerk", False), OwnerRole("postgres", True)
TABLE = DumpEntry(3, "TABLE", "s.t", "CREATE TABLE", (2,), (RELATIONS, 3), 'ALTER x OWNER TO "a b";')
INDEX = DumpEntry(4, "INDEX", "s.i", "CREATE INDEX", (3,), (RELATIONS, 4), host=3)


@pytest.mark.parametrize(
    ("acting", "others", "roles"),
    [
        ([SHOP], [CLERK], {"shop"}),
        ([ROOT], [ROOT], ALL_DATA),
        ([ROOT], [SHOP], set()),
        ([ROOT, SHOP], [], {"shop"}),
        ([], [ROOT, CLERK, SHOP], {"clerk"}),
        ([], [], set()),
    ],
)
def test_a_statement_gets_no_more_than_its_owners_rights(
    acting: list[OwnerRole], others: list[OwnerRole], roles: set[str]
) -> None:
    assert choose_roles(acting, others) == roles


def test_the_superuser_runs_only_what_has_no_expression() -> None:
    entries = {TABLE.number: TABLE}
    trigger = replace(INDEX, kind="TRIGGER", sql="CREATE TRIGGER")
    assert choose_rights(trigger, entries) is None
    for each in (
        INDEX,
        replace(trigger, sql="TRIGGER WHEN (f())"),
        replace(INDEX, kind="NEW KIND"),
    ):
        rights = choose_rights(each, entries)
        assert rights is not None
        assert (rights.owner, rights.alters) == (None, ("s.t",))
    rights = choose_rights(TABLE, entries)
    assert rights is not None
    assert (rights.owner, rights.alters) == ('"a b"', ())


def test_what_the_users_functions_call_and_index_is_there_before_the_rows() -> None:
    helper = DumpEntry(1, "FUNCTION", "s.helper()", "helper() ...", address=(1255, 1))
    day = DumpEntry(2, "FUNCTION", "s.day()", "day() AS 'SELECT Helper ()'", address=(1255, 2))
    calling = replace(INDEX, number=5, sql="CREATE INDEX day()", calls_user_code=True)
    chosen = select_with_dependencies([helper, day, replace(TABLE, owning=""), INDEX, calling], [3])
    assert [each.sql for each in chosen.before_rows] == [helper.sql, day.sql, TABLE.sql]
    assert [each.sql for each in chosen.with_rows] == [calling.sql]
    assert [each.sql for each in chosen.after_rows] == [INDEX.sql]


def test_a_part_of_a_renamed_table_is_named_after_that_table() -> None:
    names = propose_names("orders_pkey", "orders", "later", "utf-8")
    assert (next(names), next(names)) == ("later_pkey", "later_pkey_2")


def test_only_a_compound_constant_of_a_users_type_may_check_a_domain() -> None:
    checked = ("'{1}'::s.size[]", """'(1)'::"a b".pair""", "'[1,2]'::s.span")
    assert all(map(may_run_domain_check, checked))
    assert not any(map(may_run_domain_check, ("'{1}'::integer[], t.id", "'open'::s.state")))
