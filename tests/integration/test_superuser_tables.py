"""A major upgrade runs no other role's code as the superuser who owns a table."""

import pytest

from flightmode.postgres.major_upgrade import compatibility_probes, per_database_steps, rebuild_text_search_indexes
from flightmode.postgres.major_upgrade.gather_facts import SUPERUSER_TABLES
from flightmode.postgres.major_upgrade.probe_verdict import compare_probe_results
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from flightmode.postgres.sql.temporary_role import log_in_like_owner, run_statement
from tests.integration.postgres_server import Machine

pytestmark = [pytest.mark.integration, pytest.mark.slow]

TABLES = """
SET search_path = public; GRANT CREATE ON SCHEMA public TO app; CREATE SEQUENCE calls;
CREATE FUNCTION note() RETURNS bool LANGUAGE sql RETURN nextval('calls') > 0;
SET ROLE app;
CREATE FUNCTION mark(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN public.note(); END';
CREATE DOMAIN marked AS int CHECK (mark(VALUE)); CREATE VIEW marks AS SELECT mark(1);
RESET ROLE;
CREATE TABLE domain (id int); CREATE INDEX ON domain ((id::marked + 1));
CREATE TABLE counted (id int); CREATE STATISTICS marking ON (mark(id)) FROM counted;
CREATE TABLE column_only (id marked PRIMARY KEY CHECK (mark(id)))
"""
BODIES = {
    "own": "RETURN $1 > 0",
    "named": "RETURN public.MARK($1)",
    "nested": "RETURN public.of_named($1)",
    "viewed": "RETURN (TABLE public.marks)",
    "built": "EXECUTE 'SELECT public.ma' || 'rk(1)'; RETURN true",
}
EXPOSED = ["built", "counted", "domain", "named", "nested", "viewed"]


async def test_a_call_in_a_string_counts_before_and_after_the_upgrade(machine: Machine) -> None:
    config = (await machine.primary()).config
    async with open_short_session(config) as link:
        await run_statement(link, TABLES)
        for name, body in BODIES.items():
            await run_statement(
                link,
                f"""CREATE FUNCTION of_{name}(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql
                  AS $$ BEGIN {body}; END $$;
                CREATE TABLE {name} AS SELECT 1 AS id; CREATE INDEX ON {name} (of_{name}(id))""",
            )
        await run_statement(link, "ALTER SEQUENCE calls RESTART; RESET search_path")
        found = await run_statement(link, SUPERUSER_TABLES)
        assert found == [(f"postgres.public.{each}",) for each in EXPOSED]

        await rebuild_text_search_indexes.mark_for_rebuild(config)
        assert len(await rebuild_text_search_indexes.rebuild_marked_indexes(config)) == len(BODIES) - 1
        await run_statement(link, "UPDATE pg_index SET indisvalid = true WHERE NOT indisvalid")
        assert len(await per_database_steps.analyze_databases(config)) == len(EXPOSED)
        assert await run_statement(link, "SELECT is_called FROM public.calls") == [(False,)]
    async with log_in_like_owner(config, "postgres", 10) as link:
        assert await run_statement(link, "SELECT FROM pg_auth_members WHERE roleid = 10") == []


VIEWS = """
SET ROLE app; CREATE TABLE orders (id int PRIMARY KEY, up int REFERENCES orders); RESET ROLE;
CREATE MATERIALIZED VIEW report AS SELECT count(*) FROM orders;
CREATE MATERIALIZED VIEW direct AS SELECT mark(1); CREATE MATERIALIZED VIEW viewed AS TABLE marks;
CREATE TABLE computed (id int, g bool GENERATED ALWAYS AS (mark(id)) STORED);
INSERT INTO computed VALUES (1); ALTER SEQUENCE calls RESTART; GRANT ALL ON calls TO PUBLIC
"""


async def test_a_rehearsal_lets_no_other_roles_code_read_all_data(machine: Machine) -> None:
    config = (await machine.primary()).config
    async with open_short_session(config) as link:
        await run_statement(link, f"{TABLES}; {VIEWS}")
        asked = [
            *await compatibility_probes.plan_schema_checks(config),
            *await compatibility_probes.plan_probes(config, 18),
        ]
        answers = dict(zip(asked, await compatibility_probes.run_probes(config, asked), strict=True))
        assert await run_statement(link, "SELECT is_called FROM calls") == [(False,)]
    told = {e.name: compare_probe_results(e, a, a, 18) for e, a in answers.items() if e.kind == "refresh"}
    assert told.pop("postgres.public.report") is None
    assert ["call another role's code" in str(each) for each in told.values()] == [True, True]


CHOSEN = """
SET search_path = public; CREATE ROLE clerk; GRANT CREATE ON SCHEMA public TO PUBLIC;
CREATE FUNCTION note() RETURNS bool LANGUAGE plpgsql
  AS $$ BEGIN RAISE 'the marker ran as %', current_user; END $$;
CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
CREATE FUNCTION add_one(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN $1 + one(); END';
CREATE TABLE notes (
  id int, body text, words tsvector, g int GENERATED ALWAYS AS (add_one(id)) STORED);
INSERT INTO notes VALUES (1, 'cat', 'cat dog');
CREATE MATERIALIZED VIEW kept AS SELECT words FROM notes;
SET ROLE clerk; CREATE TABLE memos AS SELECT 'cat' AS body, 'cat dog'::tsvector AS words;
CREATE FUNCTION fold(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN lower($1); END';
CREATE TABLE folded AS SELECT 'A' AS name; CREATE INDEX ON folded (fold(name));
RESET ROLE; ALTER DATABASE postgres OWNER TO app; SET ROLE app;
ALTER DATABASE postgres SET search_path = public, pg_catalog;
CREATE FUNCTION lower(text) RETURNS text LANGUAGE sql RETURN note()::text;
CREATE FUNCTION length(tsvector) RETURNS int LANGUAGE sql RETURN note()::int;
CREATE FUNCTION hashtextextended(text, int) RETURNS int LANGUAGE sql RETURN note()::int;
CREATE TYPE jsonb AS ENUM ('a'); CREATE TABLE labels AS SELECT 'a'::public.jsonb AS label;
CREATE FUNCTION spell(public.jsonb) RETURNS text LANGUAGE sql RETURN note()::text;
CREATE CAST (public.jsonb AS text) WITH FUNCTION spell;
CREATE TABLE guarded AS SELECT 'dog' AS body; ALTER TABLE guarded ENABLE ROW LEVEL SECURITY;
CREATE POLICY marks ON guarded USING (note()); GRANT SELECT ON guarded TO clerk;
SET ROLE clerk; CREATE MATERIALIZED VIEW seen AS TABLE guarded WITH NO DATA; SET ROLE app;
CREATE DOMAIN text AS pg_catalog.text CHECK (note())
"""
"""A probe is rolled back, so this marker reports its caller in an error."""


async def test_the_databases_owner_chooses_no_function_of_a_probe(machine: Machine) -> None:
    config = (await machine.primary()).config
    async with open_short_session(config) as link:
        await run_statement(link, CHOSEN)
    asked = await compatibility_probes.plan_probes(config, 18)
    answers = zip(asked, await compatibility_probes.run_probes(config, asked), strict=True)
    errors = {(e.name.removeprefix("postgres.public."), a.error) for e, a in answers}
    tried = {name for name, error in errors if not error}
    assert tried == {"kept", "notes.g", "notes.words", "memos.words"}
    skipped = {(name, "another role's code" in error) for name, error in errors if error}
    assert skipped == {("folded", True), ("seen", True)}
