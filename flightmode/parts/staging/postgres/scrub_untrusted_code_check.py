"""Refuses a scrub during which one role's code could read another role's real rows.

The scrub file needs the rights of all owners, and the triggers that it fires get them too.  Nobody
can connect yet, so it is enough to find that out afterwards and delete the copy.  PostgreSQL counts
the calls of each function, and only a superuser can stop that.
"""

import asyncio
from dataclasses import dataclass
from typing import Final

from flightmode.errors import RequestWrong
from flightmode.postgres.settings import STAND_IN, PostgresConfig
from flightmode.postgres.sql.connection import Connection
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from flightmode.postgres.sql.non_utf8_names import list_databases
from flightmode.postgres.sql.queries import NO_TIMEOUTS
from flightmode.postgres.sql.temporary_role import run_statement

_POLL_S: Final = 0.02
_HERE: Final = "SELECT oid FROM pg_database WHERE datname = current_database()"
_READERS: Final = "_to_xml|ts_stat|ts_rewrite|lo_get|lo_open|crosstab|connectby|xpath_table"
"""These compiled functions read what their argument names."""
_SUSPECTS: Final = rf"""
WITH limited AS MATERIALIZED (
  SELECT r.oid AS owner, format('%I, which may not read %s', rolname, closed) AS who
  FROM pg_roles AS r, LATERAL (
    SELECT c.oid::regclass FROM pg_class AS c
    WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'm') AND NOT relispartition
      AND NOT pg_has_role(r.oid, relowner, 'USAGE')
      AND (relrowsecurity AND NOT rolbypassrls OR NOT has_table_privilege(r.oid, c.oid, 'SELECT'))
      AND NOT EXISTS (
        SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))
    LIMIT 1) AS first (closed)
  WHERE NOT rolsuper AND r.oid IN (SELECT proowner FROM pg_proc UNION SELECT typowner FROM pg_type)
), expression (class, id, owner, tree, is_rule) AS (
  SELECT part.class, id, relowner, tree::text, is_rule FROM pg_class AS c JOIN (
    SELECT tableoid, oid, conrelid, conbin, false FROM pg_constraint
    UNION ALL SELECT tableoid, oid, adrelid, adbin, false FROM pg_attrdef
    UNION ALL SELECT tableoid, oid, tgrelid, tgqual, false FROM pg_trigger
    UNION ALL SELECT tableoid, oid, ev_class, ev_action, ev_type <> '1' FROM pg_rewrite
    UNION ALL SELECT tableoid, oid, ev_class, ev_qual, false FROM pg_rewrite
  ) AS part (class, id, relation, tree, is_rule) ON relation = c.oid
  UNION ALL SELECT c.tableoid, c.oid, typowner, conbin::text, false
    FROM pg_constraint AS c JOIN pg_type AS t ON t.oid = contypid
  UNION ALL SELECT tableoid, oid, typowner, typdefaultbin::text, false FROM pg_type
  UNION ALL SELECT tableoid, oid, proowner,
    concat(proargdefaults, prosqlbody, CASE prolang WHEN 14 THEN prosrc END), false FROM pg_proc)
SELECT NULL, oid, pg_describe_object(p.tableoid, oid, 0), who
FROM pg_proc AS p JOIN limited ON owner = proowner WHERE prolang NOT IN (12, 13)
UNION ALL SELECT class::regclass::text, id, pg_describe_object(class, id, 0), who
FROM expression JOIN limited USING (owner)
WHERE is_rule OR CASE class WHEN 'pg_proc'::regclass THEN tree ~* '{_READERS}|u&"' END OR tree ~ (
  SELECT 'funcid (' || string_agg(oid::text, '|') || ')\M' FROM pg_proc
  WHERE proname ~ '{_READERS}' AND prolang IN (12, 13))
"""
"""12 and 13 are the compiled languages, and 14 is `sql`, whose functions may be inlined."""
_UNCALLED: Final = "SELECT oid FROM pg_proc WHERE coalesce(pg_stat_get_function_calls(oid), 0) = 0"
_STILL_THERE: Final = f"SELECT pid FROM pg_stat_activity WHERE usename = '{STAND_IN}'"
_RAN: Final = (
    "To skip triggers, begin the file with `SET session_replication_role = replica`. Drop a check "
    "or an index that calls the function, but keep the function"
)


@dataclass(frozen=True, slots=True)
class UntrustedCode:
    """Code of a role that may not read all tables of its database."""

    catalog: str | None
    """None for a function whose calls are counted.  Other code can run without a trace."""
    oid: int
    name: str
    owner: str


async def list_untrusted_code(config: PostgresConfig) -> dict[int, list[UntrustedCode]]:
    """Return them by their database's OID, and begin to count.  Raises PostgresError."""
    found = {}
    for database in await list_databases(config, templates=True):
        async with open_short_session(config, database) as link:
            await run_statement(link, f"{NO_TIMEOUTS}; SELECT pg_stat_reset()")
            ((oid,),) = await run_statement(link, _HERE)
            found[oid] = [UntrustedCode(*row) for row in await run_statement(link, _SUSPECTS)]
    return found


async def wait_for_call_stats(link: Connection) -> None:
    """A session reports its counts when it ends, and psql does not wait for that."""
    await run_statement(link, NO_TIMEOUTS)
    while await run_statement(link, _STILL_THERE):  # noqa: ASYNC110
        await asyncio.sleep(_POLL_S)


async def refuse_if_untrusted_ran(
    config: PostgresConfig, database: str, before: dict[int, list[UntrustedCode]]
) -> None:
    """Raise RequestWrong if the scrub file may have run one of them.  Raises PostgresError."""
    async with open_short_session(config, database) as link:
        await wait_for_call_stats(link)
        ((oid,),) = await run_statement(link, _HERE)
        if (suspects := before.get(oid)) is None:
            suspects = [UntrustedCode(*row) for row in await run_statement(link, _SUSPECTS)]
        uncalled = {each for (each,) in await run_statement(link, _UNCALLED)}
        for each in suspects:
            if each.catalog is None and each.oid not in uncalled:
                what, remedy = "ran or dropped", _RAN
            elif each.catalog and await run_statement(link, f"SELECT oid FROM {each.catalog} WHERE oid = {each.oid}"):
                what, remedy = "could run", "Drop it at the beginning of the file"
            else:
                continue
            raise RequestWrong(
                f"the --scrub file {what} the {each.name} in {database!r} with the rights of all "
                f"owners, so the copy was deleted. That code belongs to {each.owner}. {remedy}",
                hint="flightmode staging up --help",
            )
