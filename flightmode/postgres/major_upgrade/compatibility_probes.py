"""Asks a rehearsal's copy the same questions before and after its upgrade.

pg_upgrade evaluates no expression of the user.  So only running them shows whether they still work,
and whether they still give what is stored.  The probes change nothing, and run without a superuser.
"""

from collections.abc import Sequence
from itertools import groupby
from typing import Any, Final

from flightmode.errors import ServerRefusedConnection
from flightmode.postgres.major_upgrade.probe_verdict import UpgradeProbe, UpgradeProbeKind, UpgradeProbeResult
from flightmode.postgres.major_upgrade.rebuild_text_search_indexes import OWNER
from flightmode.postgres.major_upgrade.tsvector_checks import LETTER_SUMS, TSVECTORS, WORD_COUNTS
from flightmode.postgres.restore import amcheck
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql import non_utf8_names
from flightmode.postgres.sql.connection import Connection
from flightmode.postgres.sql.function_owners_query import build_code_owner_query
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from flightmode.postgres.sql.queries import NO_TIMEOUTS
from flightmode.postgres.sql.temporary_role import log_in_like_owner, run_statement

_BEGIN: Final = "BEGIN; SET LOCAL statement_timeout = '15min'; SET LOCAL constraint_exclusion = off"
_DECLARE: Final = b"""
SELECT pg_catalog.set_config('flightmode.path', pg_catalog.current_setting('search_path'), true);
SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL cursor_tuple_fraction = 1;
DECLARE probe NO SCROLL CURSOR FOR %s;
SELECT set_config('search_path', current_setting('flightmode.path'), true)
"""
"""Our query finds its names only in pg_catalog, whatever path the database's owner has set.
The user's functions get their own path back before the first row is computed."""
_TIMED_OUT: Final = "57014"

_PLAIN_OWNER: Final = """
DO $$ DECLARE one regclass; BEGIN
  IF to_regrole('flightmode_rehearsal') IS NULL THEN
    CREATE ROLE flightmode_rehearsal BYPASSRLS IN ROLE pg_read_all_data;
  END IF;
  FOR one IN SELECT oid FROM pg_class WHERE oid = ANY ('%s'::oid[]) LOOP
    EXECUTE format('ALTER TABLE %%s OWNER TO flightmode_rehearsal', one);
  END LOOP;
END $$"""
"""REFRESH and ANALYZE always run as the owner.  So in the copy no superuser owns these."""
_TRUSTED: Final = "(SELECT oid FROM pg_roles WHERE rolsuper OR rolname = 'flightmode_rehearsal')"
_EVALUATED: Final = f"""
SELECT part.*, {OWNER} AS owner FROM pg_class AS c JOIN (
  SELECT tableoid, oid, ev_class FROM pg_rewrite WHERE ev_type = '1'
  UNION ALL SELECT d.tableoid, d.oid, adrelid FROM pg_attrdef AS d
    JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated <> ''
  UNION ALL SELECT 'pg_class'::regclass, indexrelid, indrelid FROM pg_index
  UNION ALL SELECT tableoid, oid, stxrelid FROM pg_statistic_ext
  UNION ALL SELECT tableoid, partrelid, partrelid FROM pg_partitioned_table
) AS part (class, id, relation) ON c.oid = relation WHERE c.oid >= 16384 AND relkind <> 'v'
"""
_AS_SUPERUSER: Final = f"SELECT class, id, 10::oid FROM ({_EVALUATED}) AS part"
"""So the names in function bodies count for each owner: the database's owner picks their path."""
_EXPOSED: Final = f"""{build_code_owner_query(_AS_SUPERUSER, writes=True, hooks=False)}
SELECT coalesce(relid::oid, relation)::bigint FROM (
  SELECT root, role, false FROM code_owner
  UNION SELECT root, {OWNER}, true FROM used
  JOIN pg_class AS c ON (c.tableoid, c.oid) = (class, id) WHERE relrowsecurity
) AS code (root, role, is_policy) JOIN ({_EVALUATED}) AS part ON id = root
LEFT JOIN pg_partition_ancestors(relation) ON true
WHERE role NOT IN {_TRUSTED} AND CASE WHEN owner IN {_TRUSTED} THEN NOT is_policy
  ELSE NOT pg_has_role(role, owner, 'USAGE') END"""
"""The relations whose probes would give a role's code rights that this role lacks.  No policy binds
the role that takes a superuser's place.  ANALYZE of a table includes its partitions."""
_SKIPPED: Final = UpgradeProbeResult(
    error="it may call another role's code with its owner's rights. Give both to one role", is_unknown=True
)

PATHLESS: Final = """
WITH RECURSIVE edge AS MATERIALIZED (
  SELECT DISTINCT CASE WHEN r.oid IS NULL THEN classid ELSE 'pg_class'::regclass::oid END AS class,
    coalesce(ev_class, objid) AS id, refclassid, refobjid
  FROM pg_depend LEFT JOIN pg_rewrite AS r ON classid = 'pg_rewrite'::regclass AND r.oid = objid
  WHERE objid >= 16384 AND deptype IN ('n', 'a') AND refclassid IN
    ('pg_class'::regclass, 'pg_proc'::regclass, 'pg_operator'::regclass)
), used(function, class, id) AS (
  SELECT p.oid, 'pg_proc'::regclass::oid, p.oid
  FROM pg_proc AS p JOIN pg_language AS l ON l.oid = prolang
  WHERE p.oid >= 16384 AND lanname NOT IN ('c', 'internal') AND prosqlbody IS NULL
    AND NOT EXISTS (SELECT FROM unnest(proconfig) AS one WHERE starts_with(one, 'search_path='))
    AND NOT EXISTS (SELECT FROM pg_depend
      WHERE classid = 'pg_proc'::regclass AND objid = p.oid AND deptype = 'e')
  UNION SELECT function, edge.class, edge.id FROM used
  JOIN edge ON (refclassid, refobjid) = (used.class, used.id)
  WHERE used.class <> 'pg_class'::regclass
    OR (SELECT relkind = 'v' FROM pg_class WHERE oid = used.id)
), pathless AS (
  SELECT function, c.oid AS relation FROM used, pg_class AS c
  WHERE class = 'pg_class'::regclass AND c.oid = id AND relkind IN ('m', 'i', 'I')
  UNION SELECT function, stxrelid FROM used, pg_statistic_ext AS s
  WHERE class = 'pg_statistic_ext'::regclass AND s.oid = id)
"""
"""The functions without a search_path of their own, and the indexes and views that call them."""

_SELECT: Final = f"""
SELECT kind, c.oid::bigint, {OWNER}::bigint,
  (SELECT rolsuper FROM pg_roles WHERE oid = {OWNER}), current_database() || '.' || name,
  ARRAY(SELECT textsend(one) FROM unnest(CASE WHEN relforcerowsecurity THEN
    format('ALTER TABLE %s NO FORCE ROW LEVEL SECURITY', c.oid::regclass) END || statements) AS one
    WHERE one IS NOT NULL)
FROM probe JOIN pg_class AS c ON c.oid = relation
WHERE c.oid >= 16384 AND relpersistence <> 't' ORDER BY 3, 1, 5
"""
_ON_BOTH: Final = f"""{PATHLESS}, probe(kind, relation, name, statements) AS (
  SELECT 'analyze', oid, oid::regclass::text, ARRAY[format('ANALYZE %s', oid::regclass)]
  FROM pg_class WHERE relkind IN ('r', 'm', 'p') AND (
    oid IN (SELECT indrelid FROM pg_index WHERE indexprs IS NOT NULL OR indpred IS NOT NULL)
    OR oid IN (SELECT stxrelid FROM pg_statistic_ext WHERE stxexprs IS NOT NULL))
UNION ALL
  SELECT 'refresh', c.oid, c.oid::regclass::text, ARRAY[
    format('REFRESH MATERIALIZED VIEW %s', c.oid::regclass),
    (SELECT format('SELECT sum(hashtextextended(ROW(%s)::text COLLATE "C", 0)) FROM %s',
        string_agg(quote_ident(attname), ', ' ORDER BY attnum), c.oid::regclass)
      FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND (atttypid IN {TSVECTORS}
        OR $major >= 17 AND current_setting('server_version_num')::int < 170000
          AND c.oid IN (SELECT relation FROM pathless))
      HAVING count(*) > 0)]
  FROM pg_class AS c WHERE relkind = 'm'
UNION ALL
  SELECT 'generated', attrelid, attrelid::regclass || '.' || quote_ident(attname), ARRAY[format(
    'SELECT count(*) FROM ONLY %s WHERE %I::text COLLATE "C" IS DISTINCT FROM (%s)::%s::text',
    attrelid::regclass, attname, pg_get_expr(adbin, adrelid), format_type(atttypid, atttypmod))]
  FROM pg_attribute JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
  JOIN pg_class AS c ON c.oid = attrelid WHERE attgenerated = 's' AND relkind = 'r'
UNION ALL
  SELECT 'exclusion', indrelid, indexrelid::regclass::text, ARRAY[format(
    'SELECT sum(hashtextextended(ROW(%s)::text COLLATE "C", 0)) FROM ONLY %s WHERE %s',
    pg_get_expr(indexprs, indrelid), indrelid::regclass,
    coalesce(pg_get_expr(indpred, indrelid), 'true'))]
  FROM pg_index JOIN pg_class AS c ON c.oid = indrelid
  WHERE indisexclusion AND relkind = 'r' AND (indexprs IS NOT NULL OR indpred IS NOT NULL)
UNION ALL
  SELECT 'lexemes', relation, name, statements FROM ({WORD_COUNTS}) AS counts
UNION ALL
  SELECT 'letters', * FROM ({LETTER_SUMS}) AS sums)
{_SELECT}"""
"""A view's rows may depend on the time.  So they are compared only where a version is known to
change them: from 17 on, a function without a search_path can find another operator.

An exclusion constraint can't do without its index, and amcheck reads only B-trees.  So `exclusion`
compares what the index's expressions give."""

_OF_SCHEMA: Final = f"""
WITH expression(relation, name, text) AS (
  SELECT indrelid, indexrelid::regclass::text,
    concat_ws(', ', pg_get_expr(indexprs, indrelid), pg_get_expr(indpred, indrelid))
  FROM pg_index WHERE indisvalid
  UNION ALL SELECT adrelid, adrelid::regclass || '.' || quote_ident(attname),
    pg_get_expr(adbin, adrelid)
  FROM pg_attribute JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
  WHERE attgenerated <> ''
  UNION ALL SELECT partrelid, partrelid::regclass::text, pg_get_expr(partexprs, partrelid)
  FROM pg_partitioned_table
), probe(kind, relation, name, statements) AS (
  SELECT 'schema', relation, name, ARRAY['SET LOCAL search_path = pg_catalog',
    format('EXPLAIN SELECT %s FROM unnest(NULL::%s[])', text, relation::regclass)]
  FROM expression WHERE text <> '')
{_SELECT}"""
"""pg_upgrade creates these without a search_path, and PostgreSQL plans their expressions then.
A plan of the table itself would fail for any of its indexes."""

_OF_INDEXES: Final = f"""
WITH probe(kind, relation, name, statements) AS (
  SELECT 'index', indrelid, indexrelid::regclass::text, ARRAY[format(
    'SELECT flightmode_amcheck.bt_index_check(%s::oid, %L)', indexrelid, computes)]
  FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid JOIN pg_am AS am ON am.oid = relam,
    LATERAL (SELECT indexprs IS NOT NULL OR indpred IS NOT NULL AS computes) AS how
  WHERE amname = 'btree' AND relkind = 'i' AND indisvalid
    AND (computes OR 0 <> ANY (indcollation::oid[]) OR 16384 <= ANY (indclass::oid[])))
{_SELECT}"""


async def plan_probes(old: PostgresConfig, major: int) -> list[UpgradeProbe]:
    """Return the questions for both versions.  Only for a copy.  Raises PostgresError."""
    query = _ON_BOTH.replace("$major", str(major))
    return [
        x for name in await non_utf8_names.list_databases(old) for x in await _plan_database_probes(old, name, query)
    ]


async def plan_schema_checks(old: PostgresConfig) -> list[UpgradeProbe]:
    """Return the expressions that pg_upgrade must plan.  Only for a copy.  Raises PostgresError."""
    databases = await non_utf8_names.list_databases(old)
    return [each for name in databases for each in await _plan_database_probes(old, name, _OF_SCHEMA)]


async def plan_index_checks(new: PostgresConfig) -> list[UpgradeProbe]:
    """Return amcheck's calls for the B-trees whose order or entries a version can change.

    Only for a copy.  Raises PostgresError.
    """
    found = []
    for database in await non_utf8_names.list_databases(new):
        if probes := await _plan_database_probes(new, database, _OF_INDEXES):
            async with open_short_session(new, database) as link:
                await run_statement(link, amcheck.INSTALL)
        found += probes
    return found


async def _plan_database_probes(config: PostgresConfig, database: str, query: str) -> list[UpgradeProbe]:
    async with open_short_session(config, database) as link:
        await run_statement(link, NO_TIMEOUTS)
        exposed = {relation for (relation,) in await run_statement(link, _EXPOSED)}
        query = query.replace("$exposed", ",".join(map(str, exposed)))
        rows = await run_statement(link, query)
        if of_superusers := ",".join(str(e[1]) for e in rows if e[3] and e[1] not in exposed):
            await run_statement(link, _PLAIN_OWNER % f"{{{of_superusers}}}")
            rows = await run_statement(link, query)
    return [
        UpgradeProbe(UpgradeProbeKind(kind), database, owner, name, tuple(statements), relation in exposed)
        for kind, relation, owner, _, name, statements in rows
    ]


async def run_probes(config: PostgresConfig, probes: Sequence[UpgradeProbe]) -> list[UpgradeProbeResult]:
    """Return the answer to each probe.  Raises PostgresError."""
    answers = []
    for (database, owner), some in groupby(probes, lambda each: (each.database, each.owner)):
        async with log_in_like_owner(config, database, owner) as link:
            answers += [_SKIPPED if e.is_skipped else await _run_probe(link, e) for e in some]
    return answers


async def _run_probe(link: Connection, probe: UpgradeProbe) -> UpgradeProbeResult:
    try:
        await run_statement(link, _BEGIN)
        found = [await _run_probe_statement(link, each) for each in probe.statements]
        answer = UpgradeProbeResult(tuple(found[-1]))
    except ServerRefusedConnection as refusal:
        if link.broken:
            raise
        said = " ".join(refusal.message.split())
        answer = UpgradeProbeResult(error=said, is_unknown=refusal.sqlstate == _TIMED_OUT)
    await run_statement(link, "ROLLBACK")
    return answer


async def _run_probe_statement(link: Connection, statement: bytes) -> list[tuple[Any, ...]]:
    """Run a statement of a probe.  Those that are no queries name only relations, with a schema."""
    if not statement.lstrip().startswith((b"SELECT", b"WITH")):
        return await run_statement(link, statement)
    await run_statement(link, _DECLARE % statement)
    rows = await run_statement(link, "FETCH ALL FROM probe")
    await run_statement(link, "CLOSE probe")
    return rows
