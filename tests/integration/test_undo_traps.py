"""Rows that an undo could lose or mix up while it reports success."""

import pytest

from flightmode.parts.undo.repair.connect import UndoDatabase
from tests.integration.postgres_server import Machine
from tests.integration.undo_rows_setup import Case
from tests.integration.undo_traps_setup import FUNCTIONS, OWNED

pytestmark = [pytest.mark.integration, pytest.mark.slow]


@pytest.fixture
async def case(machine: Machine) -> Case:
    return Case(UndoDatabase((await machine.primary()).config, "postgres"))


async def test_columns_may_have_the_names_that_the_repair_uses(case: Case) -> None:
    names = ("place", "leaf", "hash", "copy", "state", "cause", "t", "p", "c", "c0", "hit", "mark")
    await case.sql(f"CREATE TABLE t (id int PRIMARY KEY, {' int, '.join(names)} int)")
    await case.sql("ALTER TABLE t ADD FOREIGN KEY (hit) REFERENCES t; INSERT INTO t VALUES (1, 2)")
    await case.undo(await case.mistake("UPDATE t SET place = 0"))
    assert await case.sql("SELECT place FROM t") == ["2"]


async def test_shifted_keys_go_back_together_or_not_at_all(case: Case) -> None:
    await case.sql("CREATE TABLE t (id int PRIMARY KEY DEFERRABLE, name text, note text)")
    await case.sql("INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c')")
    mistake = await case.mistake("UPDATE t SET id = id + 1")
    await case.sql("UPDATE t SET note = 'about a' WHERE name = 'a'")
    await case.refused(mistake, "changed their keys")
    await case.refused(mistake, "changed their keys", merge=True)


async def test_a_later_child_is_not_given_to_the_old_owner_of_a_key(case: Case) -> None:
    await case.sql(
        "CREATE TABLE users (id serial PRIMARY KEY, name text);"
        "CREATE TABLE tokens (token text PRIMARY KEY, owner int REFERENCES users);"
        "INSERT INTO users (name) VALUES ('old'); INSERT INTO tokens VALUES ('of old', 1)"
    )
    mistake = await case.mistake("DELETE FROM tokens; DELETE FROM users")
    await case.sql("INSERT INTO users VALUES (1, 'new'); INSERT INTO tokens VALUES ('of new', 1)")
    await case.refused(mistake, "would then belong to the old one", overwrite=True)
    await case.sql("DELETE FROM tokens")
    await case.undo(mistake, overwrite=True)
    assert await case.rows("users") + await case.rows("tokens") == ["(1,old)", '("of old",1)']


async def test_a_sequence_moves_only_if_it_would_repeat_a_restored_key(case: Case) -> None:
    await case.sql("CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t VALUES (DEFAULT)")
    await case.sql("SELECT setval('t_id_seq', 9)")
    mistake = await case.mistake("DELETE FROM t")
    await case.sql("SELECT setval('t_id_seq', 1)")
    await case.undo(mistake)
    assert await case.sql("INSERT INTO t VALUES (DEFAULT) RETURNING id") == ["2"]
    mistake = await case.mistake("DELETE FROM t")
    await case.sql("ALTER SEQUENCE t_id_seq RESTART")
    await case.undo(mistake)
    assert await case.sql("INSERT INTO t VALUES (DEFAULT) RETURNING id") == ["3"]
    mistake = await case.mistake("DELETE FROM t")
    await case.sql("ALTER SEQUENCE t_id_seq RESTART WITH 500")
    await case.undo(mistake)
    assert await case.sql("INSERT INTO t VALUES (DEFAULT) RETURNING id") == ["500"]


async def test_an_ordinary_users_function_runs_with_that_users_rights(case: Case) -> None:
    await case.sql(OWNED)
    before = await case.rows("t")
    mistake = await case.mistake("SET ROLE app; UPDATE t SET n = 5; RESET ROLE")
    await case.repair(mistake).preview()
    assert await case.sql(FUNCTIONS) == ["(modest,f,)"]
    await case.undo(mistake)
    assert await case.rows("t") == before
    assert await case.sql(FUNCTIONS) == ["(modest,f,)"]
