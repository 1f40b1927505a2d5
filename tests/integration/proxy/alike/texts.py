"""The SQL that random clients send.

These cases are left out, because contributing/proxy-pitfalls.md ("What is not done") lists them
as known differences:

- an unset application setting is NULL, but empty where another client had set it (2);
- `lastval()` and `currval()` (6), LISTEN and NOTIFY with their process IDs (7);
- DEALLOCATE of one statement in a query with other statements (10);
- tables that change their columns (12), which `migrating.py` covers;
- SHOW client_min_messages (46).

So are values that depend on the server or the database: process IDs, times, `current_database()`.

A client reads and writes only its own rows.  So no answer depends on which client comes first.
"""

SCHEMA = """
CREATE TABLE notes (who int, n int, said text, PRIMARY KEY (who, n));
CREATE SCHEMA other;
CREATE TABLE other.notes (who int, n int, said text, PRIMARY KEY (who, n));
CREATE TABLE events (who int, n int, said text, UNIQUE (who, n) DEFERRABLE INITIALLY DEFERRED);
CREATE FUNCTION stall() RETURNS int LANGUAGE plpgsql AS $$ BEGIN
  RAISE INFO 'cancel me' USING COLUMN = pg_backend_pid();
  PERFORM pg_sleep(600);
END $$;
CREATE FUNCTION record_event(int) RETURNS int LANGUAGE sql AS 'INSERT INTO public.events VALUES ($1) RETURNING who';
CREATE PROCEDURE commit_twice(int) LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO public.events VALUES ($1, NULL, 'first');
  COMMIT;
  INSERT INTO public.events VALUES ($1, 1, 'second');
END $$;
CREATE FUNCTION run(text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE $1; END $$;
CREATE ROLE limited;
GRANT ALL ON notes, other.notes, events TO limited;
GRANT USAGE ON SCHEMA other TO limited
"""
"""A client cancels `stall()` when it gets its notice.  A duplicate in `events` fails only at the commit."""
TABLES = ("public.notes", "other.notes", "public.events")
BYSTANDER = (
    "SELECT current_user, quote_nullable(current_setting('app.x', true)), to_regclass('own'), "
    "to_regclass('notes')::oid, "
    "current_setting('statement_timeout'), current_setting('transaction_isolation'), timestamptz '2026-01-02 0:0Z'"
)
"""Its answer changes if it meets the state of another client."""

READS = (
    "SELECT 1",
    "SELECT 'two' AS word",
    "SELECT n, said FROM notes WHERE who = {who} ORDER BY n",
    "SELECT count(*) FROM notes WHERE who = {who}",
    "SELECT generate_series(1, 5)",
    "VALUES (1, 'a'), (2, NULL), (3, 'c')",
    "SELECT '2026-01-02'::date::text",
    "SHOW search_path",
    "SHOW DateStyle",
    "SHOW statement_timeout",
    "SELECT quote_nullable(current_setting('app.x', true))",
    "SELECT current_user",
    "SELECT repeat('long', 20000)",
    "COPY (SELECT generate_series(1, 3)) TO STDOUT",
    "COPY (SELECT 6 / (3 - n) FROM generate_series(1, 5) n) TO STDOUT",
    "",
    "-- nothing",
)
WITH_VALUE = (
    "SELECT $1::int + 1",
    "SELECT 10 / $1::int",
    "INSERT INTO notes VALUES ({who}, $1, 'bound')",
    "SELECT set_config('app.x', $1, true)",
    "SELECT set_config('app.x', $1, false), set_config('search_path', 'other', false)",
)
BATCHES = (
    "INSERT INTO public.events VALUES ({who}, NULL, left($1, 9))",
    "INSERT INTO public.events VALUES ({who}, NULL, left($1, 9)) RETURNING said",
    "UPDATE notes SET said = left($1, 9) WHERE who = {who}",
    "SELECT length($1)",
)
"""These take any text, and can run any number of times."""
STALLS = ("SELECT public.stall()", "INSERT INTO public.events VALUES ({who}, NULL), ({who}, public.stall())")
WRITES = (
    "INSERT INTO public.events VALUES ({who})",
    "INSERT INTO public.events VALUES ({who}, 1) RETURNING n",
    "WITH gone AS (DELETE FROM public.events WHERE who = {who} RETURNING 1) SELECT count(*) FROM gone",
    "SELECT public.record_event({who})",
    "SELECT n FROM notes WHERE who = {who} ORDER BY n FOR UPDATE",
    "CALL public.commit_twice({who})",
    "INSERT INTO notes SELECT {who}, count(*) FROM notes WHERE who = {who}",
    "INSERT INTO notes VALUES ({who}, 7, 'once') RETURNING n",
    "UPDATE notes SET said = 'new' WHERE who = {who}",
    "DELETE FROM notes WHERE who = {who} AND n = 7",
    "DO $$ BEGIN RAISE NOTICE 'noted'; END $$",
)
ERRORS = (
    "SELECT 1/0",
    "selct",
    "SELECT * FROM nowhere",
    "SELECT 6 / (3 - n) FROM generate_series(1, 5) n",
    "SET DateStyle = 'nonsense'",
    "SET nonsense = 1",
    "EXECUTE nobody",
    "FETCH 1 FROM nobody",
)
TRANSACTIONS = (
    "BEGIN",
    "BEGIN",
    "START TRANSACTION READ ONLY",
    "COMMIT",
    "COMMIT",
    "END",
    "ROLLBACK",
    "COMMIT AND CHAIN",
    "ROLLBACK AND CHAIN",
    "SAVEPOINT a",
    "SAVEPOINT b",
    "ROLLBACK TO a",
    "RELEASE a",
    "ROLLBACK TO b",
    "DECLARE c CURSOR FOR SELECT generate_series(1, 4)",
    "FETCH 2 FROM c",
    "CLOSE c",
    "PREPARE TRANSACTION 'refused'",
    "SET TRANSACTION READ ONLY",
)
SETTINGS = (
    "SET DateStyle = 'German'",
    "SET TimeZone = 'Asia/Tokyo'",
    "SET search_path = other",
    "SET search_path TO other, public",
    "SET statement_timeout = '50s'",
    "SET app.x = 'session'",
    "SET application_name = 'other'",
    "SET ROLE limited",
    "RESET ROLE",
    "SET ROLE NONE",
    "SET SESSION AUTHORIZATION limited",
    "SET SESSION AUTHORIZATION DEFAULT",
    "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ",
    "SET TIME ZONE INTERVAL '-03:00' HOUR TO MINUTE",
    "SELECT current_setting('DateStyle'), set_config('DateStyle', 'SQL', false)",
    "SET client_min_messages = error",
    "SET client_encoding = 'LATIN1'",
    "SET LOCAL DateStyle = 'SQL, DMY'",
    "SET LOCAL app.x = 'transaction'",
    "SET LOCAL search_path = other",
    "SELECT public.run('SET app.x = hidden')",
    "SELECT public.run('SET search_path = other')",
    "SELECT public.run('SET ROLE limited')",
    "SELECT set_config('app.x', CAST('cast' AS text), false)",
    "DEALLOCATE ALL",
    "DISCARD PLANS",
)
RESETS = (
    "RESET DateStyle",
    "RESET search_path",
    "RESET app.x",
    "RESET ALL",
    "DISCARD ALL",
)
"""The proxy restores a client's startup settings only when the reset's transaction ends (2)."""
DEALLOCATE = "DEALLOCATE {name}"
"""This is sent only as a query of its own."""
CAME_WITH = (
    ("search_path", "other"),
    ("DateStyle", "SQL, DMY"),
    ("application_name", "mine"),
    ("statement_timeout", "40s"),
    ("app.x", "of the start"),
    ("client_min_messages", "error"),
)
PINS = (
    "PREPARE q AS SELECT 'prepared'",
    "PREPARE q AS SELECT set_config('app.x', 'prepared', false)",
    "EXECUTE q",
    "DEALLOCATE q",
    "CREATE TEMP TABLE IF NOT EXISTS own (n int)",
    "INSERT INTO own VALUES (1)",
    "SELECT count(*) FROM own",
    "DROP TABLE own",
    "SELECT public.run('CREATE TEMP TABLE own (n int)')",
    "SELECT public.run('PREPARE q AS SELECT 1')",
    "DISCARD TEMP",
    "DECLARE h CURSOR WITH HOLD FOR SELECT generate_series(1, 4)",
    "FETCH 1 FROM h",
    "CLOSE ALL",
    "SELECT pg_advisory_lock({who})",
    "SELECT pg_advisory_unlock({who})",
    "SELECT set_config('app.x', 'of a ' || 'function', false)",
    "SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY",
    "DO $$ BEGIN SET app.x = 'block'; END $$",
    "SET standard_conforming_strings = off",
)
"""Statements that create or use session state.  Only a client that may be pinned sends them."""
