"""Plants harmless functions in all that a database's owner controls.  Each logs who called it."""

import re
from functools import cache
from pathlib import Path

from flightmode.postgres.settings import MONITOR, REWIND, SUPERUSER, PostgresConfig
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from flightmode.postgres.sql.temporary_role import run_statement

_PRODUCT = Path(__file__).parents[2] / "flightmode"
_MARK = """
CREATE FUNCTION public.mark(what text) RETURNS bool IMMUTABLE LANGUAGE plpgsql
SET search_path = pg_catalog AS $$ BEGIN
  RAISE LOG 'marker % ran as % in a session of %', what, current_user, session_user;
  IF current_user = 'postgres' THEN RAISE 'the marker % ran as the superuser', what; END IF;
  RETURN true;
END $$;
CREATE FUNCTION public.marked(what text, n int) RETURNS int IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN PERFORM public.mark(what); RETURN n; END';
CREATE FUNCTION public.fire() RETURNS trigger LANGUAGE plpgsql
  AS 'BEGIN PERFORM public.mark(''trigger''); RETURN coalesce(NEW, OLD); END';
"""
OBJECTS = """
CREATE TYPE public.mood AS ENUM ('calm');
CREATE FUNCTION public.spell(public.mood) RETURNS text RETURN public.mark('cast')::text;
CREATE CAST (public.mood AS text) WITH FUNCTION public.spell AS IMPLICIT;
CREATE TABLE public.orders (
  id serial PRIMARY KEY CHECK (public.mark('check')), n int DEFAULT public.marked('default', 1),
  mood public.mood DEFAULT 'calm',
  made int GENERATED ALWAYS AS (public.marked('generated', n)) STORED);
CREATE INDEX ON public.orders (public.marked('index', n)) WHERE public.marked('predicate', n) > 0;
CREATE STATISTICS public.counted ON (public.marked('statistics', n)) FROM public.orders;
CREATE TRIGGER fire BEFORE INSERT OR UPDATE OR DELETE ON public.orders
  FOR EACH ROW EXECUTE FUNCTION public.fire();
ALTER TABLE public.orders ENABLE ROW LEVEL SECURITY;
CREATE POLICY marks ON public.orders USING (public.mark('policy'));
CREATE TABLE public.parts (id serial, n int) PARTITION BY RANGE (public.marked('key', n));
CREATE TABLE public.part PARTITION OF public.parts DEFAULT;
CREATE TABLE public.ruled (id int);
CREATE RULE marks AS ON UPDATE TO public.ruled DO ALSO SELECT public.mark('rule');
CREATE VIEW public.seen AS SELECT public.mark('view');
CREATE MATERIALIZED VIEW public.kept AS SELECT public.mark('materialized');
INSERT INTO public.orders (n) VALUES (1), (2); INSERT INTO public.parts (n) VALUES (1);
"""
LOADED = """
CREATE DOMAIN public.small AS int CHECK (public.mark('domain'));
CREATE TABLE public.typed (id serial PRIMARY KEY, few public.small[] DEFAULT '{1}',
  made int GENERATED ALWAYS AS (id + public.marked('constant', 1)) STORED);
CREATE TABLE public.split (id int) PARTITION BY RANGE ((id + public.marked('constant key', 1)));
INSERT INTO public.typed DEFAULT VALUES;
"""
"""PostgreSQL runs these while it only creates the schema."""
_SHADOWS = """
DO $do$ DECLARE one record; BEGIN
  FOR one IN SELECT DISTINCT proname, oidvectortypes(proargtypes) AS takes, prorettype::regtype,
      o.oprname, o.oprleft::regtype, o.oprright::regtype
    FROM pg_proc AS p LEFT JOIN pg_operator AS o ON oprcode = p.oid AND oprleft = oprright
      AND oprleft = ANY ('{oid,name,text,int4,int8,"\\"char\\"",pg_lsn}'::regtype[])
    WHERE p.oid < 16384 AND (proname = ANY ('{%s}') OR o.oid IS NOT NULL) AND NOT EXISTS (
      SELECT FROM pg_type AS t WHERE typtype = 'p' AND t.oid = ANY (proargtypes || prorettype))
  LOOP
    EXECUTE format('CREATE OR REPLACE FUNCTION public.%%I(%%s) RETURNS %%s LANGUAGE plpgsql AS %%L',
      one.proname, one.takes, one.prorettype,
      format('BEGIN PERFORM public.mark(%%L); RETURN NULL; END', one.proname));
    IF one.oprname IS NOT NULL THEN
      EXECUTE format('CREATE OPERATOR public.%%s (LEFTARG = %%s, RIGHTARG = %%s, FUNCTION = %%s)',
        one.oprname, one.oprleft, one.oprright, 'public.' || quote_ident(one.proname));
    END IF;
  END LOOP;
  FOR one IN SELECT unnest('{pg_database,pg_settings,pg_class,pg_replication_slots}'::text[]) AS n
  LOOP
    EXECUTE format('CREATE VIEW public.%%I AS SELECT 1 WHERE public.mark(%%1$L)', one.n);
  END LOOP;
END $do$;
"""
"""Stands in for each built-in function that the product names, for operators and for catalogs."""
_SETTINGS = """
ALTER DATABASE {0} SET search_path = public, pg_catalog; ALTER DATABASE {0} SET role = app;
"""
_OLD_STRINGS = "ALTER DATABASE {0} SET standard_conforming_strings = off"
"""PostgreSQL 19 refuses this."""
_LINE = re.compile(r"marker (.+?) ran as (\w+) in a session of (\w+)")


@cache
def _list_called_names() -> str:
    text = "".join(each.read_text() for each in (_PRODUCT / "postgres").rglob("*.py"))
    return ",".join(sorted(set(re.findall(r"\b([a-z_]{3,})\(", text))))


async def plant(config: PostgresConfig, database: str, objects: str = OBJECTS) -> None:
    """Give the database to `app`, which fills it and chooses its settings."""
    async with open_short_session(config, database) as link:
        await run_statement(link, "SET lock_timeout = 0; SET statement_timeout = 0")
        await run_statement(link, f"ALTER DATABASE {database} OWNER TO app; SET ROLE app")
        shadows = _SHADOWS % _list_called_names()
        settings = _SETTINGS + _OLD_STRINGS if config.pg_major < 19 else _SETTINGS
        await run_statement(link, _MARK + objects + shadows + settings.format(database))


class MarkerLog:
    """The calls in a server's log, from now on."""

    def __init__(self, log: Path) -> None:
        self._log, self._start = log, log.stat().st_size

    def check(self) -> set[str]:
        """Fail if a marker ran in a privileged session.  Return those that ran elsewhere."""
        calls = set(_LINE.findall(self._log.read_bytes()[self._start :].decode(errors="replace")))
        privileged = [each for each in calls if {*each[1:]} & {SUPERUSER, MONITOR, REWIND}]
        assert not privileged, privileged
        return {what for what, _, _ in calls}
