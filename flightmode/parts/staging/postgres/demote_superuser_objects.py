"""Takes a superuser's rights from the objects of a staging copy that act with their owner's rights.

A view and a rule read and write as their owner.  A table's owner runs its index expressions in
ANALYZE, and its triggers in a cascade.  An aggregate may call what its owner may call.
"""

import os
from typing import Final

from flightmode.parts.staging.postgres.demote_roles_grant_logins import MIGHTY
from flightmode.parts.staging.postgres.remove_production_secrets import run_psql_script
from flightmode.postgres.settings import PostgresConfig

_DEFINER: Final = "flightmode_definer"
CREATE_OWNER: Final = f"CREATE ROLE {_DEFINER} BYPASSRLS IN ROLE pg_read_all_data, pg_write_all_data"
"""Fails if production has a role of this name, because others may be able to act as that one."""

_FUNCTIONS: Final = f"""
FROM pg_proc AS p WHERE (prosecdef OR prokind = 'a') AND oid >= 16384 AND proowner IN {MIGHTY}
AND NOT (pronamespace = 'pg_catalog'::regnamespace AND starts_with(proname, 'flightmode_'))
AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p.tableoid, p.oid, 'e'))"""
"""16384 is the first OID that initdb doesn't use.  The functions of extensions, and
those for the proxy (`replication_origins.py`), are written for strangers to call."""
_DEMOTE: Final = rf"""
UPDATE pg_event_trigger SET evtenabled = 'D'
WHERE evtenabled <> 'D' AND evtfoid NOT IN (SELECT oid FROM pg_proc WHERE prolang = 13)
RETURNING 'trigger:' || encode(namesend(evtname), 'hex');
SELECT 'function:' || encode(namesend(proname), 'hex') {_FUNCTIONS} AND prosecdef;
SELECT format('ALTER ROUTINE %s OWNER TO {_DEFINER}', oid::regprocedure) {_FUNCTIONS} \gexec
SELECT format('ALTER TABLE %s OWNER TO {_DEFINER}', oid::regclass) FROM pg_class
WHERE oid >= 16384 AND relkind IN ('r', 'p', 'm', 'v', 'f') AND relpersistence <> 't' AND relowner IN {MIGHTY} \gexec
SELECT format('CREATE RULE flightmode_no_%1$s AS ON %1$s TO %2$s DO INSTEAD NOTHING', verb, oid::regclass)
FROM pg_class CROSS JOIN unnest(ARRAY['insert', 'update', 'delete']) AS verb
WHERE oid < 16384 AND relkind = 'v' AND relname <> 'pg_settings' AND pg_relation_is_updatable(oid, false) <> 0 \gexec
"""
"""An event trigger runs as the superuser in these very statements, and in anybody's CREATE EXTENSION.
So do the triggers of the tables that it writes to.  13 is the language C.

pg_write_all_data can write to catalogs through PostgreSQL's own views, such as pg_group."""


async def demote_objects(config: PostgresConfig, database: str) -> tuple[set[str], set[str]]:
    """Give such objects to the role of `CREATE_OWNER`, which only reads and writes rows.

    Return the names of the SECURITY DEFINER functions, and those of the event triggers that are off now.
    """
    names = {"function": set[str](), "trigger": set[str]()}
    for line in (await run_psql_script(config, database, _DEMOTE)).split():
        kind, _, name = line.partition(":")
        names[kind].add(os.fsdecode(bytes.fromhex(name)))
    return names["function"], names["trigger"]
