"""Takes a superuser's rights from the objects of a staging copy that act with their owner's rights.

A view and a rule read and write as their owner.  A table's owner runs its index expressions in
ANALYZE, and its triggers in a cascade.  An aggregate may call what its owner may call.
"""

import os
from typing import Final

from flightmode.errors import RequestWrong
from flightmode.parts.staging.postgres.demote_roles_grant_logins import MIGHTY
from flightmode.parts.staging.postgres.remove_production_secrets import run_psql_script
from flightmode.postgres.settings import PostgresConfig

_DEFINER: Final = "flightmode_definer"
CREATE_OWNER: Final = f"""
DO $$ BEGIN
  IF to_regrole('{_DEFINER}') IS NOT NULL THEN
    EXECUTE format('ALTER ROLE {_DEFINER} RENAME TO %I', '{_DEFINER}_' || left(gen_random_uuid()::text, 8));
  END IF;
  CREATE ROLE {_DEFINER} BYPASSRLS IN ROLE pg_read_all_data, pg_write_all_data;
END $$"""
"""Production's role of this name gets another one, because others may be able to act as that role."""
NOTES: Final = {
    "definer": "these SECURITY DEFINER functions no longer run as a superuser",
    "event": "these event triggers could run as a superuser, and are off",
    "untrusted": "these functions are in an untrusted language, so only a superuser can call them",
    "trigger": "these triggers called a function in an untrusted language, and were dropped",
}
"""What the operator is told about each kind of object."""

_IN_NO_EXTENSION: Final = (
    "NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p.tableoid, p.oid, 'e'))"
)
_IN_UNTRUSTED_LANGUAGE: Final = "p.prolang IN (SELECT oid FROM pg_language WHERE NOT lanpltrusted)"
_FUNCTIONS: Final = f"""
FROM pg_proc AS p WHERE (prosecdef OR prokind = 'a' AND {_IN_NO_EXTENSION}) AND oid >= 16384 AND proowner IN {MIGHTY}
AND NOT (pronamespace = 'pg_catalog'::regnamespace AND starts_with(proname, 'flightmode_'))"""
"""16384 is the first OID that initdb doesn't use.  The functions that version 0.2.0 stored
(`replication_origins.py`) are written for strangers to call."""
_IS_ALIAS: Final = """EXISTS (
SELECT FROM pg_proc AS o WHERE o.prolang IN (12, 13) AND o.proacl IS NULL
AND (o.prolang, o.prosrc, replace(concat(o.probin), '$libdir/', ''))
  = (p.prolang, p.prosrc, replace(concat(p.probin), '$libdir/', ''))
AND (o.provolatile = 'i' OR (o.proargtypes, o.prorettype) = (p.proargtypes, p.prorettype))
AND (o.oid < 16384 OR EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (o.tableoid, o.oid, 'e'))))"""
"""Whether `p` is another name for compiled code of PostgreSQL or of an extension that every role may call.

Such are the usual wrapper of `unaccent`, the constructors of a range type, and all aggregates."""
_UNTRUSTED: Final = f"""(
SELECT * FROM pg_proc AS p WHERE oid >= 16384 AND {_IN_UNTRUSTED_LANGUAGE} AND {_IN_NO_EXTENSION}
AND NOT (provolatile = 'i' AND {_IS_ALIAS})) AS untrusted"""
"""These act as the server's system user, even if an ordinary role owns them.  Nothing checks an IMMUTABLE."""
_DEMOTE: Final = rf"""
UPDATE pg_event_trigger SET evtenabled = 'D'
WHERE evtenabled <> 'D' AND evtfoid NOT IN (SELECT oid FROM pg_proc AS p WHERE prolang = 13 AND NOT {_IN_NO_EXTENSION})
RETURNING 'event:' || encode(namesend(evtname), 'hex');
SELECT 'definer:' || encode(namesend(proname), 'hex') {_FUNCTIONS} AND prosecdef;
SELECT format('ALTER ROUTINE %s SECURITY INVOKER', oid::regprocedure)
{_FUNCTIONS} AND prosecdef AND {_IN_UNTRUSTED_LANGUAGE} \gexec
SELECT format('ALTER ROUTINE %s OWNER TO {_DEFINER}', oid::regprocedure) {_FUNCTIONS} \gexec
SELECT format('GRANT EXECUTE ON ROUTINE %s TO {_DEFINER}', oid::regprocedure) FROM pg_proc AS p
WHERE oid >= 16384 AND proacl IS NOT NULL AND proowner IN {MIGHTY}
AND NOT prosecdef AND NOT {_IN_UNTRUSTED_LANGUAGE} \gexec
SELECT 'untrusted:' || encode(namesend(proname), 'hex') FROM {_UNTRUSTED}
WHERE NOT starts_with(pronamespace::regnamespace::text, 'pg_temp_');
SELECT format('ALTER ROUTINE %1$s SECURITY INVOKER; ALTER ROUTINE %1$s OWNER TO CURRENT_USER', oid::regprocedure)
FROM {_UNTRUSTED} \gexec
SELECT format('REVOKE ALL ON ROUTINE %s FROM %s CASCADE', oid::regprocedure,
  CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END)
FROM {_UNTRUSTED}, aclexplode(coalesce(proacl, acldefault('f', proowner))) WHERE grantee <> proowner \gexec
SELECT format('ALTER TABLE %s OWNER TO {_DEFINER}', oid::regclass) FROM pg_class
WHERE oid >= 16384 AND relkind IN ('r', 'p', 'm', 'v', 'f') AND relpersistence <> 't' AND relowner IN {MIGHTY} \gexec
SELECT format('CREATE OR REPLACE RULE flightmode_no_%1$s AS ON %1$s TO %2$s DO INSTEAD NOTHING', verb, oid::regclass)
FROM pg_class CROSS JOIN unnest(ARRAY['insert', 'update', 'delete']) AS verb
WHERE oid < 16384 AND relkind = 'v' AND relname <> 'pg_settings' AND pg_relation_is_updatable(oid, false) <> 0 \gexec
UPDATE pg_rewrite SET ev_enabled = 'A' WHERE ev_class < 16384 AND starts_with(rulename, 'flightmode_no_');
"""
"""An event trigger runs as the superuser in these very statements, and in anybody's CREATE EXTENSION.
So do the triggers of the tables that it writes to.  13 is the language C.

The new owner may call the superusers' private SQL and PL/pgSQL functions.  Those run with their caller's rights.

A function in an untrusted language keeps its owner, because a new one could grant it to anybody.  A temporary
one, like the steward's for pg_stat_statements, is revoked too, but not named, because its session is gone.

pg_write_all_data can write to catalogs through PostgreSQL's own views, such as pg_group.  The rules
must also hold with `session_replication_role = replica`, which the scrub may set."""
_DROP_TRIGGERS: Final = rf"""
SELECT 'trigger:' || encode(namesend(tgname), 'hex') FROM pg_trigger WHERE tgfoid IN (SELECT oid FROM {_UNTRUSTED});
SELECT format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass) FROM pg_trigger
WHERE tgparentid = 0 AND tgfoid IN (SELECT oid FROM {_UNTRUSTED}) \gexec
"""
"""A trigger needs no right to its function, and the table's owner could enable a disabled one."""
_UNCHECKED_CALLERS: Final = f"""
SELECT 'caller:' || encode(textsend(pg_describe_object(classid, objid, 0)), 'hex')
FROM pg_depend AS d JOIN {_UNTRUSTED} ON (refclassid, refobjid) = ('pg_proc'::regclass, untrusted.oid)
WHERE CASE classid
  WHEN 'pg_proc'::regclass THEN
    objid IN (SELECT oid FROM pg_proc WHERE prosupport = refobjid OR prokind = 'a' AND proowner IN {MIGHTY})
  WHEN 'pg_type'::regclass THEN objid IN (SELECT oid FROM pg_type WHERE typtype <> 'd')
  ELSE classid <> ALL ('{{pg_attrdef, pg_cast, pg_class, pg_constraint, pg_event_trigger, pg_policy, pg_rewrite,
    pg_statistic_ext, pg_trigger}}'::regclass[]) END;
"""
"""The objects for which PostgreSQL calls a revoked function without a check of EXECUTE.

Such are types, operators, operator classes and text search parsers.  It lists the harmless kinds, so that an unknown
one is refused.  Those have expressions, which are checked, or are triggers.  An aggregate is checked as its owner."""


async def demote_objects(config: PostgresConfig, database: str) -> set[tuple[str, str]]:
    """Give such objects to the role of `CREATE_OWNER`, and revoke functions in untrusted languages.

    Return what the operator should know of, each as a key of `NOTES` and a name.
    """
    return _parse_names(await run_psql_script(config, database, _DEMOTE))


async def stop_unchecked_calls(config: PostgresConfig, database: str) -> set[tuple[str, str]]:
    """Drop the triggers that call a revoked function.  Return them like `demote_objects`.

    Call it after the scrub, which may need them to overwrite values that they have derived.
    Raises RequestWrong if another object still calls one.  To drop that could drop columns too.
    """
    if callers := _parse_names(await run_psql_script(config, database, _UNCHECKED_CALLERS)):
        text = (
            f"in the database {database!r}, any role could run a function in an untrusted language through "
            f"{', '.join(sorted(repr(name) for _, name in callers))}. "
            "Drop these objects in the scrub file, if an ordinary role owns them or their schema. "
            "Or make their functions part of an extension in production"
        )
        raise RequestWrong(text, hint="flightmode staging up --help")
    return _parse_names(await run_psql_script(config, database, _DROP_TRIGGERS))


def _parse_names(output: str) -> set[tuple[str, str]]:
    lines = (line.partition(":") for line in output.split())
    return {(kind, os.fsdecode(bytes.fromhex(name))) for kind, _, name in lines}
