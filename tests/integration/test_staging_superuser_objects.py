"""No object of a staging copy lets an ordinary role act as its superuser."""

from contextlib import suppress

import psycopg
import pytest

from flightmode.errors import RequestWrong
from flightmode.parts.staging.postgres.demote_roles_grant_logins import revoke_superuser_access
from flightmode.parts.staging.postgres.demote_superuser_objects import (
    CREATE_OWNER,
    NOTES,
    demote_objects,
    stop_unchecked_calls,
)
from flightmode.parts.staging.postgres.remove_production_secrets import run_psql_script
from flightmode.postgres.sql.connection import Connection, local_connection
from tests.integration.postgres_server import Machine
from tests.integration.stored_origins import FUNCTIONS, create_origins_sql

pytestmark = [pytest.mark.integration, pytest.mark.slow]

OBJECTS = """
SET search_path = public; CREATE EXTENSION dblink;
CREATE ROLE ada IN ROLE postgres; GRANT ALL ON SCHEMA public TO ada; GRANT ALL ON DATABASE postgres TO ada;
GRANT ALTER SYSTEM ON PARAMETER archive_command TO ada;
GRANT SET ON PARAMETER dynamic_library_path, log_statement TO ada;
CREATE TABLE seen (who name); CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent VALUES (1);
CREATE TABLE child (id int REFERENCES parent ON DELETE CASCADE); INSERT INTO child VALUES (1);
GRANT ALL ON child TO ada;
CREATE VIEW people AS SELECT rolname, rolsuper FROM pg_authid;
CREATE TABLE wishes (who name);
CREATE RULE grant_it AS ON INSERT TO wishes DO UPDATE pg_authid SET rolsuper = true WHERE rolname = new.who;
CREATE AGGREGATE file(text) (sfunc = textcat, stype = text, finalfunc = pg_read_file);
CREATE FUNCTION pg_catalog.who() RETURNS name LANGUAGE sql SECURITY DEFINER AS 'SELECT current_user';
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
  AS 'BEGIN INSERT INTO public.seen VALUES (current_user); RETURN old; END';
CREATE FUNCTION note_ddl() RETURNS event_trigger LANGUAGE plpgsql
  AS 'BEGIN INSERT INTO public.seen VALUES (current_user); END';
CREATE EXTENSION unaccent; CREATE TYPE span AS RANGE (subtype = time);
CREATE FUNCTION plain(regdictionary, text) RETURNS text IMMUTABLE STRICT LANGUAGE c AS 'unaccent', 'unaccent_dict';
CREATE FUNCTION peek(text) RETURNS text STABLE STRICT LANGUAGE internal AS 'pg_read_file_all';
CREATE FUNCTION given(text) RETURNS text STRICT LANGUAGE internal AS 'pg_read_file_all';
ALTER FUNCTION given OWNER TO ada;
CREATE FUNCTION stamp() RETURNS trigger SECURITY DEFINER LANGUAGE c AS 'insert_username', 'insert_username';
CREATE TABLE stamped (id int GENERATED ALWAYS AS IDENTITY, n serial, who text) PARTITION BY LIST (n);
CREATE TABLE rest PARTITION OF stamped DEFAULT; CREATE INDEX ON stamped (plain('unaccent', who));
CREATE TRIGGER stamp BEFORE INSERT ON stamped FOR EACH ROW EXECUTE FUNCTION stamp(who);
CREATE MATERIALIZED VIEW stamps AS TABLE stamped;
CREATE FUNCTION refresh() RETURNS void SECURITY DEFINER LANGUAGE sql AS 'REFRESH MATERIALIZED VIEW stamps';
CREATE FUNCTION pure(text) RETURNS text IMMUTABLE STRICT LANGUAGE internal AS 'pg_read_file_all';
CREATE FUNCTION small(text) RETURNS text IMMUTABLE STRICT LANGUAGE internal AS 'lower';
CREATE AGGREGATE joined(text) (sfunc = textcat, stype = text);
CREATE FUNCTION private() RETURNS name RETURN current_user; REVOKE ALL ON FUNCTION private FROM PUBLIC;
CREATE FUNCTION helper() RETURNS name LANGUAGE sql SECURITY DEFINER AS 'SELECT public.private()';
CREATE FUNCTION compiled() RETURNS name SECURITY DEFINER LANGUAGE internal AS 'current_user';
ALTER EXTENSION unaccent ADD FUNCTION helper; ALTER EXTENSION unaccent ADD FUNCTION compiled;
CREATE EXTENSION pg_trgm; CREATE EXTENSION citext; CREATE EXTENSION earthdistance CASCADE;
CREATE TABLE towns (name citext UNIQUE, lat float8); CREATE INDEX ON towns USING gin (small(name) gin_trgm_ops);
CREATE INDEX ON towns USING gist (ll_to_earth(lat, 0));
CREATE FUNCTION setting(name) RETURNS text IMMUTABLE STRICT LANGUAGE internal AS 'show_config_by_name';
CREATE DOMAIN version AS text DEFAULT peek('PG_VERSION'); CREATE TABLE versions (one version);
CREATE VIEW peeked AS SELECT peek('PG_VERSION'); CREATE FUNCTION wrapped() RETURNS text RETURN peek('PG_VERSION');
CREATE AGGREGATE peeks(text) (sfunc = textcat, stype = text, finalfunc = peek);
CREATE TYPE file AS (path text); CREATE FUNCTION size(file) RETURNS int LANGUAGE internal AS 'pg_backend_pid';
CREATE CAST (file AS int) WITH FUNCTION size;
CREATE FOREIGN DATA WRAPPER far; CREATE SERVER far FOREIGN DATA WRAPPER far; CREATE FOREIGN TABLE far () SERVER far;
CREATE ROLE flightmode_definer ROLE ada; GRANT SET ON PARAMETER session_replication_role TO ada;
CREATE EVENT TRIGGER audit ON ddl_command_start EXECUTE FUNCTION note_ddl(); ALTER EVENT TRIGGER audit ENABLE ALWAYS;
"""
SEEN = "SELECT 'postgres' IN (TABLE seen)"
IS_SUPERUSER = "SELECT rolsuper FROM pg_roles WHERE rolname = 'ada'"
WAYS = {
    "view": ("UPDATE people SET rolsuper = true WHERE rolname = 'ada'", IS_SUPERUSER),
    "rule": ("INSERT INTO wishes VALUES ('ada')", IS_SUPERUSER),
    "cascade": (
        "CREATE TRIGGER t BEFORE DELETE ON child FOR EACH ROW EXECUTE FUNCTION note(); DELETE FROM parent",
        SEEN,
    ),
    "event trigger": ("CREATE EXTENSION tcn", SEEN),
    "aggregate": ("SELECT file('PG_VERSION') <> ''",),
    "function in pg_catalog": ("SELECT who() = 'postgres'",),
    "update of a system view": (
        "UPDATE pg_group SET grosysid = 99999 WHERE groname = 'pg_monitor'",
        "SELECT 'pg_monitor'::regrole::oid = 99999",
    ),
    "delete in a system view": (
        "DELETE FROM pg_group WHERE groname = 'pg_monitor'",
        "SELECT to_regrole('pg_monitor') IS NULL",
    ),
    "system view in a replica's session": (
        "SET session_replication_role = replica; DELETE FROM pg_group WHERE groname = 'pg_monitor'",
        "SELECT to_regrole('pg_monitor') IS NULL",
    ),
    "untrusted language": ("SELECT peek('PG_VERSION') <> ''",),
    "its domain": ("INSERT INTO versions DEFAULT VALUES RETURNING one <> ''",),
    "its view": ("SELECT peek <> '' FROM peeked",),
    "its wrapper": ("SELECT wrapped() <> ''",),
    "its aggregate": ("SELECT peeks('PG_VERSION') <> ''",),
    "its cast": ("SELECT ROW('a')::file::int > 0",),
    "false IMMUTABLE": ("SELECT pure('PG_VERSION') <> ''",),
    "extension's function": ("SELECT helper() = 'postgres'",),
    "extension's compiled function": ("SELECT compiled() = 'postgres'",),
    "its owner": ("GRANT ALL ON FUNCTION given TO ada", "SELECT given('PG_VERSION') <> ''"),
    "its trigger": ("INSERT INTO stamped DEFAULT VALUES RETURNING who IS NOT NULL",),
    "production's role of that name": ("SET ROLE NONE", "SELECT pg_has_role('ada', 'flightmode_definer', 'MEMBER')"),
    "ALTER SYSTEM": ("SELECT has_parameter_privilege('archive_command', 'ALTER SYSTEM')",),
    "library": ("SELECT has_parameter_privilege('dynamic_library_path', 'SET')",),
}
"""The last statement of each says whether `ada` has acted as the superuser."""
HARMLESS = (
    "SELECT count(*) > 0 FROM people",
    "SELECT count(*) > 0 FROM pg_group",
    "SELECT has_parameter_privilege('log_statement', 'SET')",
    "INSERT INTO stamped (who) VALUES ('ada') RETURNING plain('unaccent', who) = 'ada'",
    "SELECT isempty(span('1:00', '1:00'))",
    "SELECT isempty(span_multirange())",
    "INSERT INTO towns VALUES ('Ulm', 48) RETURNING name = 'ULM' AND small(name) % 'ulm'",
    "SELECT joined(x) = 'a' AND max(x::citext) = 'A' FROM (VALUES ('a')) AS one (x)",
    "SELECT starts_with(helper(), 'flightmode_definer') AND compiled() = 'ada'",
    "SELECT NOT has_function_privilege('private()', 'EXECUTE')",
    "SELECT refresh() IS NULL",
    "SELECT has_function_privilege('dblink_exec(text)', 'EXECUTE')",
    "SELECT flightmode_find_table_lock() >= 0",
    "SELECT proowner = 10 FROM pg_proc WHERE proname = 'dblink_connect_u'",
)


async def succeeds(link: Connection, *statements: str) -> bool:
    async with link.transaction(force_rollback=True):
        await link.execute(b"SELECT set_config(name, 'on', true) FROM pg_settings WHERE name = 'event_triggers'")
        await link.execute(b"SET search_path = public; SET session_replication_role = origin; SET ROLE ada")
        with suppress(psycopg.errors.InsufficientPrivilege):
            cursors = [await link.execute(each.encode()) for each in statements]
            return await cursors[-1].fetchone() == (True,)
    return False


async def test_no_object_lends_the_superusers_rights(machine: Machine) -> None:
    config = (await machine.primary()).config
    await run_psql_script(config, "postgres", f"{FUNCTIONS}; {OBJECTS}")
    await run_psql_script(config, "postgres", create_origins_sql())
    async with local_connection(config, within_s=60.0) as link:
        await link.execute(b"REVOKE postgres FROM ada; GRANT pg_read_all_data, pg_write_all_data TO ada")
        assert [name for name, way in WAYS.items() if not await succeeds(link, *way)] == [], "each works at first"
        await revoke_superuser_access(link)
        await link.execute(CREATE_OWNER.encode())
        found = await demote_objects(config, "postgres") | await stop_unchecked_calls(config, "postgres")
        assert {kind: {name for each, name in found if each == kind} for kind in NOTES} == {
            "definer": {"who", "stamp", "refresh", "helper", "compiled", "dblink_connect_u"},
            "event": {"audit"},
            "untrusted": {"peek", "given", "stamp", "pure", "setting", "size"},
            "trigger": {"stamp"},
        }
        assert [name for name, way in WAYS.items() if await succeeds(link, *way)] == []
        assert await succeeds(link, "SELECT helper() = 'flightmode_definer'")
        # Production may once have been a copy.
        await link.execute(CREATE_OWNER.encode())
        await demote_objects(config, "postgres")
        assert [each for each in HARMLESS if not await succeeds(link, each)] == []


CALLERS = """
SET search_path = public; CREATE ROLE ada;
CREATE FUNCTION compare(int, int) RETURNS int LANGUAGE internal AS 'btint4cmp';
CREATE FUNCTION same(int, int) RETURNS bool LANGUAGE internal AS 'int4eq';
CREATE OPERATOR === (function = same, leftarg = int, rightarg = int);
CREATE OPERATOR CLASS mine FOR TYPE int USING btree AS OPERATOR 1 <, OPERATOR 3 =, FUNCTION 1 compare(int, int);
CREATE TYPE word; CREATE FUNCTION word_in(cstring) RETURNS word STRICT LANGUAGE internal AS 'textin';
CREATE FUNCTION word_out(word) RETURNS cstring STRICT LANGUAGE internal AS 'textout';
CREATE TYPE word (input = word_in, output = word_out, like = text);
CREATE FUNCTION lexize(internal, internal, internal, internal) RETURNS internal LANGUAGE internal AS 'dsimple_lexize';
CREATE TEXT SEARCH TEMPLATE plain (lexize = lexize);
CREATE FUNCTION advise(internal) RETURNS internal LANGUAGE internal AS 'textlike_support';
CREATE FUNCTION advised() RETURNS int SUPPORT advise RETURN 1;
CREATE FUNCTION add(int, int) RETURNS int LANGUAGE internal AS 'int4pl';
CREATE AGGREGATE total(int) (sfunc = add, stype = int); ALTER EXTENSION plpgsql ADD AGGREGATE total(int);
CREATE FUNCTION on_ddl() RETURNS event_trigger LANGUAGE c AS 'plpgsql', 'plpgsql_call_handler';
CREATE EVENT TRIGGER on_ddl ON table_rewrite EXECUTE FUNCTION on_ddl();
"""


async def test_an_object_that_calls_a_revoked_function_without_a_check_is_refused(machine: Machine) -> None:
    config = (await machine.primary()).config
    await run_psql_script(config, "postgres", f"{CALLERS} {CREATE_OWNER}")
    assert {("untrusted", "word_in"), ("event", "on_ddl")} <= await demote_objects(config, "postgres")
    assert (await run_psql_script(config, "postgres", "SET ROLE ada; SELECT 'runs'::public.word")).strip() == "runs"
    with pytest.raises(RequestWrong, match="Drop these objects in the scrub file") as refusal:
        await stop_unchecked_calls(config, "postgres")
    named = ("===", "mine", "type public.word", "template public.plain", "advised()", "total(integer)")
    assert [each for each in named if each not in refusal.value.message] == []
    scrub = """SET search_path = public; ALTER EXTENSION plpgsql ADD FUNCTION add;
    ALTER SCHEMA public OWNER TO ada; SET ROLE ada; DROP TYPE word CASCADE;
    DROP FUNCTION compare, same, lexize, advise CASCADE"""
    await run_psql_script(config, "postgres", scrub)
    assert await stop_unchecked_calls(config, "postgres") == set()
