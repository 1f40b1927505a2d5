"""The sessions that move users' rows, on one real server."""

from itertools import combinations

import psycopg
import pytest

from flightmode.parts.imports.postgres.compare_and_copy_rows import copy_table
from flightmode.parts.imports.postgres.fact_types import ImportedTable
from flightmode.parts.undo.repair.connect import UndoDatabase
from tests.integration.postgres_server import Machine, Node

pytestmark = pytest.mark.integration

LEVELS = ("ROLE ALL", "DATABASE postgres", "ROLE app", "ROLE app IN DATABASE postgres")
TRIGGERS = """
CREATE TABLE public.log (n int);
CREATE FUNCTION public.never() RETURNS trigger LANGUAGE plpgsql
  AS $$ BEGIN RAISE '% has fired', tg_name; END $$;
CREATE TRIGGER a BEFORE INSERT ON public.log EXECUTE FUNCTION public.never();
CREATE TRIGGER o BEFORE INSERT ON public.log EXECUTE FUNCTION public.never();
CREATE TRIGGER r BEFORE INSERT ON public.log EXECUTE FUNCTION public.never();
ALTER TABLE public.log ENABLE ALWAYS TRIGGER a, ENABLE REPLICA TRIGGER r;
SET session_replication_role = replica
"""


async def test_rows_move_with_the_settings_of_a_login_and_fire_no_trigger(machine: Machine) -> None:
    node = await machine.primary()
    await _check_stored_settings(node)
    await _check_triggers(node)
    await _check_templates(node)


async def _check_stored_settings(node: Node) -> None:
    """Each setting is stored at two levels.  A real login shows which one wins."""
    pairs = {f"shop.s{n}": pair for n, pair in enumerate(combinations(LEVELS, 2))}
    changes = (f"ALTER {x} SET {name} = '{x}'" for name, pair in pairs.items() for x in pair)
    async with UndoDatabase(node.config, "postgres").connect() as session:
        await session.query("; ".join(changes))
        found = await session.read_role_settings("app")
    async with await psycopg.AsyncConnection.connect(node.client()) as login:
        for name in pairs:
            cursor = await login.execute("SELECT current_setting(%s)", (name,))
            assert await cursor.fetchall() == [(found[name],)]


async def _check_templates(node: Node) -> None:
    """The server reads each value and each name as it was, whatever the database has set."""
    database = UndoDatabase(node.config, "postgres")
    await database.query_catalogs("ALTER DATABASE postgres SET standard_conforming_strings = off")
    async with database.connect() as session:
        for text in ("it's", 'a"b', "back\\", "\\'; SELECT 1; --", "$$ %s $1 {x}", "two\nlines", "größe"):
            row = t"SELECT {text} AS {text:i}, 1-{-1} AS sum, {None}::int IS NULL AS none, ARRAY[{[text, '']}] AS all"
            expected = {text: text, "sum": 2, "none": True, "all": [text, ""]}
            assert await session.query_value(t"SELECT to_jsonb(one) FROM ({row}) AS one") == expected
        for unfit in (t"SELECT {b'bytes'}", t"SELECT {1:i}", t"SELECT {None:raw}", t"SELECT {'text'!r}"):
            with pytest.raises(TypeError):
                await session.query(unfit)


async def _check_triggers(node: Node) -> None:
    """An import copies a table again.  Its triggers have already fired on the source."""
    async with (
        UndoDatabase(node.config, "template1").connect() as source,
        UndoDatabase(node.config, "postgres").connect() as copy,
    ):
        await source.query("CREATE TABLE public.log AS SELECT 1 AS n")
        await copy.query(TRIGGERS)
        await copy_table(source.link, copy.link, ImportedTable("public", "log", columns=["n"]))
        assert await copy.query_column("TABLE public.log") == [1]
        states = "SELECT tgenabled::text FROM pg_trigger ORDER BY tgname"
        assert await copy.query_column(states) == ["A", "O", "R"]
