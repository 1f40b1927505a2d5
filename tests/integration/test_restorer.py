"""What the user's code sees, and what it can do, while an undo repairs rows."""

import asyncio
from collections.abc import Sequence

import psycopg
import pytest

from flightmode.errors import PostgresError, UndoRefused
from flightmode.parts.undo.repair.connect import UndoDatabase
from flightmode.postgres.restore.choose_executing_role import StatementRights
from flightmode.postgres.restore.find_risky_type_owners import INCOMPLETE
from flightmode.postgres.restore.unprivileged_session import open_restorer
from flightmode.postgres.restore.user_code_privilege_guard import RightsRefused
from flightmode.postgres.sql.temporary_role import log_in_like_owner
from tests.integration.postgres_server import Machine
from tests.integration.undo_rows_setup import Case
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

INLINED = """
SET TimeZone = 'Europe/Berlin'; ALTER DATABASE postgres SET TimeZone = 'Europe/Berlin';
CREATE FUNCTION is_new(t timestamptz) RETURNS bool IMMUTABLE LANGUAGE sql
  AS $$ SELECT t >= '2026-01-01' $$;
REVOKE CREATE ON SCHEMA public FROM PUBLIC;
CREATE TABLE sales (at timestamptz) PARTITION BY LIST (is_new(at));
CREATE TABLE later PARTITION OF sales FOR VALUES IN (true);
CREATE TABLE earlier PARTITION OF sales DEFAULT;
CREATE TABLE visits (at timestamptz); CREATE INDEX ON visits (at) WHERE is_new(at);
INSERT INTO sales VALUES ('2026-01-01 00:30+01'); INSERT INTO visits TABLE sales
"""


async def _check_inlined_functions(case: Case) -> None:
    await case.sql(INLINED)
    await case.undo(await case.mistake("DELETE FROM later; DELETE FROM visits"))
    by_index = "SELECT count(*) FROM public.visits WHERE public.is_new(at)"
    settings = ("SET TimeZone = 'Europe/Berlin'", "SET enable_seqscan = off")
    found = await case.live.query_catalogs(*settings, f"SELECT ({by_index}), count(*) FROM public.later")
    assert found == [(1, 1)]
    await case.sql("GRANT CREATE ON SCHEMA public TO PUBLIC")
    with pytest.raises(UndoRefused, match=r"public\.is_new.* in the schema public"):
        await case.undo(await case.mistake("DELETE FROM visits"))


OWNERS = """
CREATE ROLE shop; CREATE ROLE clerk; GRANT CREATE ON SCHEMA public TO PUBLIC;
CREATE SEQUENCE calls; GRANT ALL ON calls TO PUBLIC; SET ROLE clerk;
CREATE TABLE b (id int PRIMARY KEY CHECK (id > 0), at timestamptz CHECK (at <= now()));
ALTER TABLE b ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY everybody ON b USING (true); GRANT REFERENCES ON b TO shop;
SET ROLE shop; CREATE TABLE a (id int);
ALTER TABLE a ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE FUNCTION note() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
  IF session_user = 'flightmode_restore' THEN
    PERFORM nextval('public.calls');
    ASSERT NOT (SELECT rolbypassrls FROM pg_roles WHERE rolname = session_user), 'sees all rows';
  END IF;
  RETURN true;
END $$;
CREATE FUNCTION mark(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN public.note(); END';
CREATE DOMAIN marked AS int CHECK (mark(VALUE)); CREATE TYPE wrapped AS (inside marked[])
"""
_OF_SHOP = "code of the role shop, which would get the rights of the role"
_BUILT_IN = "query_to_xml('SELECT public.note()', true, true, '') IS NOT NULL"
_PARTED = "(id int) PARTITION BY LIST (mark(id)); CREATE TABLE rest PARTITION OF t DEFAULT"
KINDS = (
    "(id int, w wrapped)",
    f"(id int CHECK ({_BUILT_IN}))",
    "(id int); CREATE INDEX ON t (id) WHERE mark(1)",
    "(id int CHECK (mark(id)))",
    "(id int, g bool GENERATED ALWAYS AS (mark(id)) STORED)",
    "(id int); CREATE RULE r AS ON INSERT TO t DO SELECT note();ALTER TABLE t ENABLE ALWAYS RULE r",
    _PARTED,
)
"""Each makes a table `t` run the marker, which counts its calls in a sequence."""


async def _open_owners(machine: Machine) -> Case:
    case = Case(UndoDatabase((await machine.primary()).config, "postgres"))
    await case.sql(OWNERS)
    await case.sql("INSERT INTO a VALUES (1); INSERT INTO b VALUES (1)")
    return case


async def _check_refused(case: Case, mistake: str, why: str) -> None:
    with pytest.raises(UndoRefused, match=why):
        await case.undo(await case.mistake(mistake))
    await case.sql("DROP TABLE t; INSERT INTO b VALUES (1) ON CONFLICT DO NOTHING")


async def _check_kinds(case: Case, kinds: Sequence[str]) -> None:
    """The table of clerk comes first, so that its old rows are in the session."""
    for kind in kinds:
        await case.sql(f"SET ROLE shop; CREATE TABLE t {kind}; INSERT INTO t VALUES (1)")
        await _check_refused(case, "DELETE FROM b; DELETE FROM t", f"{_OF_SHOP} clerk")
    assert await case.sql("SELECT is_called FROM calls") == ["False"]


async def _check_policies(case: Case) -> None:
    """Owners without code share an undo, and an owner alone may have code."""
    await case.undo(await case.mistake("DELETE FROM a; DELETE FROM b"))
    await case.sql("ALTER TABLE a ADD CHECK (mark(id))")
    await case.undo(await case.mistake("DELETE FROM a"))
    assert (await case.rows("a"), await case.rows("b")) == (["(1)"], ["(1,)"])
    assert await case.sql("SELECT is_called FROM calls") == ["True"]
    assert await case.sql("SELECT count(*) FROM pg_class WHERE relrowsecurity") == ["2"]


async def test_users_code_has_its_owners_settings_and_rights(machine: Machine) -> None:
    case = await _open_owners(machine)
    await _check_inlined_functions(case)
    await _check_kinds(case, KINDS[:2])
    await _check_policies(case)


async def test_no_kind_of_code_gets_rights_that_its_owner_lacks(machine: Machine) -> None:
    case = await _open_owners(machine)
    await _check_kinds(case, KINDS[2:])
    await case.sql("""CREATE FUNCTION hides(int) RETURNS bool LANGUAGE plpgsql
        AS 'BEGIN RETURN public.mark($1); END'""")
    for owner, column in (("clerk", "marked"), ("postgres", "int CHECK (hides(id))")):
        await case.sql(f"SET ROLE {owner}; CREATE TABLE t (id {column}); INSERT INTO t VALUES (1)")
        await _check_refused(case, "DELETE FROM t", f"{_OF_SHOP} {owner}")
    assert await case.sql("SELECT is_called FROM calls") == ["False"]

    await case.sql("""
        SET ROLE shop; CREATE TABLE t (id marked PRIMARY KEY); INSERT INTO t VALUES (1);
        RESET ROLE; CREATE TABLE uses (id int REFERENCES t)""")
    mistake = await case.mistake("DELETE FROM t")
    await case.refused(mistake, r"GRANT SELECT ON public\.uses TO shop")
    await case.sql("GRANT SELECT ON uses TO shop")
    await case.undo(mistake)

    await case.sql("""CREATE OR REPLACE FUNCTION note() RETURNS bool LANGUAGE sql
        AS 'CREATE OR REPLACE VIEW public.kept AS SELECT 1; SELECT true'""")
    mistake = await case.mistake("DELETE FROM t")
    with pytest.raises(PostgresError, match="kept would have no owner"):
        await case.undo(mistake)


LENT = """
CREATE SCHEMA closed; CREATE TABLE closed.t (id int CHECK (mark(id))); CREATE TABLE closed.open ();
ALTER TABLE closed.t OWNER TO shop; GRANT SELECT ON closed.open TO PUBLIC;
CREATE TABLE audited (id int PRIMARY KEY, up int REFERENCES audited); GRANT ALL ON audited TO shop;
CREATE FUNCTION hides(int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN public.mark($1); END';
CREATE DOMAIN hidden AS int CHECK (hides(VALUE));
SET ROLE clerk; CREATE TABLE c (id hidden);
SET ROLE shop; CREATE DOMAIN plain AS int; CREATE TABLE t (id int CHECK (mark(id)));
SET ROLE clerk; CREATE TABLE late (id plain)
"""
_NOTE = "CREATE OR REPLACE FUNCTION note() RETURNS bool LANGUAGE sql AS '{}; SELECT true'"
_WAITS = "SELECT FROM pg_locks WHERE NOT granted"


async def _run_as_owner(case: Case, *steps: tuple[StatementRights, str]) -> None:
    async with open_restorer(case.live.config, "postgres") as restorer:
        await restorer.session.query("BEGIN")
        for rights, statement in steps:
            await restorer.query_with_rights(rights, statement)


def _insert(table: str) -> tuple[StatementRights, str]:
    return StatementRights(changes=(table,), uses_temp=True), f"INSERT INTO {table} VALUES (2)"


LOGGED = """
CREATE TABLE callers (name text); GRANT ALL ON callers TO PUBLIC; SET ROLE shop;
CREATE FUNCTION log_caller() RETURNS bool LANGUAGE sql
  AS 'INSERT INTO public.callers VALUES (current_user) RETURNING true';
CREATE TYPE tag AS ENUM (); SET ROLE clerk; CREATE TABLE tagged (id int, tags tag[])
"""
_ADD = "ALTER DOMAIN public.plain ADD CONSTRAINT brief CHECK (public.log_caller()) NOT VALID"


async def _insert_between(database: UndoDatabase, table: str) -> None:
    """The domain has its check only between the two looks."""
    rights, statement = _insert(f"public.{table}")
    async with (
        open_restorer(database.config, database.name) as restorer,
        restorer.use_rights(rights, {}),
    ):
        await database.query_catalogs(_ADD)
        await restorer.session.query(statement)
        await database.query_catalogs("ALTER DOMAIN public.plain DROP CONSTRAINT brief")


async def _check_blocked(database: UndoDatabase, table: str, change: str) -> None:
    async with (
        open_restorer(database.config, database.name) as restorer,
        restorer.use_rights(_insert(f"public.{table}")[0], {}),
        database.connect() as other,
    ):
        with pytest.raises(psycopg.errors.LockNotAvailable):
            await other.query("SET lock_timeout = '10ms'", change)


async def test_a_dropped_database_comes_back_with_other_roles_types(machine: Machine) -> None:
    case = await _open_owners(machine)
    await case.sql(f"{LENT}; RESET ROLE; {LOGGED}")
    await UndoDatabase(case.live.config, "template1").query_catalogs(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'postgres'",
        f"CREATE DATABASE {INCOMPLETE} TEMPLATE postgres",
    )
    database = UndoDatabase(case.live.config, INCOMPLETE)
    cast = "CREATE CAST (public.tag AS text) WITH INOUT"
    for change in (_ADD, cast, "ALTER TYPE public.wrapped ADD ATTRIBUTE more public.marked"):
        await _check_blocked(database, "late", change)
    async with database.connect() as other:
        await other.query("BEGIN", _ADD)
        with pytest.raises(RightsRefused, match=f"{_OF_SHOP} clerk"):
            await _insert_between(database, "late")


async def _check_late_definitions(case: Case) -> None:
    """One change is open while the restorer begins, and others would come after its look."""
    async with case.live.connect() as other:
        await other.query("BEGIN", "ALTER TABLE public.a ADD CHECK (public.mark(id)) NOT VALID")
        work = asyncio.create_task(_run_as_owner(case, _insert("public.b"), _insert("public.a")))
        await until(lambda: case.live.query_catalogs(_WAITS))
        await other.query("COMMIT")
    with pytest.raises(RightsRefused, match=f"{_OF_SHOP} clerk"):
        await work
    assert await case.sql("SELECT is_called FROM calls") == ["False"]
    await case.sql(LOGGED)
    for table in ("late", "tagged"):
        with pytest.raises(RightsRefused, match=f"{_OF_SHOP} clerk"):
            await _insert_between(case.live, table)
    assert await case.sql("TABLE callers") == []
    await _run_as_owner(case, (StatementRights(reads=("public.late",), uses_temp=True), "SELECT"))
    await case.sql("ALTER TABLE late ADD UNIQUE (id)")
    with pytest.raises(RightsRefused, match="code of the role shop"):
        await _run_as_owner(case, (StatementRights(reads=("public.late",), uses_temp=True), "SELECT"))
    await _check_blocked(case.live, "b", "CREATE INDEX ON public.b (public.mark(id))")
    await _check_blocked(case.live, "b", "CREATE STATISTICS public.s ON (-id) FROM public.b")


async def test_code_gains_nothing_from_what_the_session_borrows(machine: Machine) -> None:
    case = await _open_owners(machine)
    await case.sql(LENT)
    with pytest.raises(RightsRefused, match="GRANT USAGE ON SCHEMA closed TO shop"):
        await _run_as_owner(case, _insert("closed.t"))
    with pytest.raises(RightsRefused, match="clerk, which would get the rights of the role shop"):
        await _run_as_owner(case, _insert("public.a"), _insert("public.c"))
    await _check_late_definitions(case)

    await case.sql(_NOTE.format("INSERT INTO public.audited VALUES (1, 7)"))
    with pytest.raises(RightsRefused, match=r"written to public\.audited"):
        await _run_as_owner(case, _insert("public.t"))
    await case.sql("GRANT USAGE ON SCHEMA closed TO shop")
    moves = StatementRights(changes=("public.t",), creates_in="closed")
    await case.sql(_NOTE.format("ALTER DOMAIN public.marked SET SCHEMA closed"))
    with pytest.raises(RightsRefused, match=r"put type closed\.marked"):
        await _run_as_owner(case, (moves, _insert("public.t")[1]))

    await case.sql("ALTER DATABASE postgres OWNER TO clerk; ALTER ROLE shop SET search_path = own")
    async with (
        open_restorer(case.live.config, "postgres") as restorer,
        restorer.use_rights(_insert("public.a")[0], {}) as session,
    ):
        assert await session.query_value("SHOW search_path") == "own"


SHADOWED = """
REVOKE CREATE ON SCHEMA public FROM PUBLIC; GRANT CREATE ON SCHEMA public TO shop;
CREATE FUNCTION is_short(name varchar) RETURNS bool LANGUAGE plpgsql
  AS 'BEGIN RETURN length(name) < 9; END';
CREATE TABLE names (name varchar CHECK (is_short(name)))
"""
_SHADOW = """SET ROLE shop; CREATE FUNCTION public.length(varchar) RETURNS int LANGUAGE sql
  AS 'SELECT nextval(''public.calls'')::int'"""
_SAFE = "SET search_path = pg_catalog, pg_temp"
ORDINARY = """
CREATE EXTENSION citext; CREATE TYPE size AS ENUM ('s'); CREATE DOMAIN age AS int CHECK (VALUE > 0);
SET ROLE shop; CREATE TYPE mood AS ENUM ('ok'); CREATE DOMAIN price AS int CHECK (VALUE > 0);
CREATE TABLE goods (id int CHECK (is_short('a')), a citext UNIQUE, b size, c age, d mood, e price);
RESET ROLE; CREATE TABLE lookup (id int, a citext UNIQUE, b size, c age)
"""


async def _insert_shadowed(database: UndoDatabase) -> None:
    """The shadowing function exists only between the two looks."""
    rights, statement = _insert("public.names")
    async with (
        open_restorer(database.config, database.name) as restorer,
        restorer.use_rights(rights, {}),
    ):
        await database.query_catalogs(_SHADOW)
        await restorer.session.query(statement)
        await database.query_catalogs("DROP FUNCTION public.length(varchar)")


async def test_no_role_shadows_a_name_in_a_superusers_function(machine: Machine) -> None:
    case = await _open_owners(machine)
    await case.sql(f"{SHADOWED}; {ORDINARY}")
    await _run_as_owner(case, _insert("public.goods"))
    await _run_as_owner(case, _insert("public.lookup"))
    with pytest.raises(RightsRefused, match=r"the schema public\. The role shop can create"):
        await _insert_shadowed(case.live)
    await case.sql(f"ALTER FUNCTION is_short {_SAFE}")
    await _insert_shadowed(case.live)
    assert await case.sql("SELECT is_called FROM calls") == ["False"]

    await case.sql("GRANT CREATE ON DATABASE postgres TO clerk")
    for rest, found in (
        (
            """SET search_path = "Not Yet" AS 'BEGIN RETURN true; END'""",
            '"Not Yet". The role clerk',
        ),
        (f"{_SAFE} AS 'BEGIN RETURN public.length($1) < 9; END'", "public. The role shop"),
    ):
        head = "CREATE OR REPLACE FUNCTION is_short(name varchar) RETURNS bool LANGUAGE plpgsql"
        await case.sql(f"{head} {rest}")
        with pytest.raises(RightsRefused, match=found):
            await _insert_shadowed(case.live)


async def test_a_dropped_database_is_closed_for_a_superusers_function(machine: Machine) -> None:
    config = (await machine.primary()).config
    home, database = UndoDatabase(config, "postgres"), UndoDatabase(config, INCOMPLETE)
    await home.query_catalogs(f"CREATE DATABASE {INCOMPLETE}")
    await Case(database).sql(f"{OWNERS}; RESET ROLE; {SHADOWED}")
    rights, statement = _insert("public.names")
    async with open_restorer(config, INCOMPLETE) as restorer:
        async with restorer.use_rights(rights, {}) as session:
            await session.query(statement)
            limit = f"SELECT datconnlimit FROM pg_database WHERE datname = '{INCOMPLETE}'"
            assert await home.query_catalogs(limit) == [(0,)]
            change = f"ALTER DATABASE {INCOMPLETE} CONNECTION LIMIT 5"
            with pytest.raises(PostgresError, match="lock timeout"):
                await home.query_catalogs("SET lock_timeout = '10ms'", change)
        await restorer.drop_all_rights()
        async with log_in_like_owner(config, INCOMPLETE, await _find_oid(home, "shop")):
            with pytest.raises(RightsRefused, match="another role has used it"):
                async with restorer.use_rights(rights, {}):
                    pytest.fail("the statement may run")


async def _find_oid(database: UndoDatabase, role: str) -> int:
    return int((await database.query_catalogs(f"SELECT '{role}'::regrole::oid"))[0][0])
