"""Reads the catalogs of an import's source.  It needs no special rights, and changes nothing."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final, LiteralString

import psycopg

from flightmode.errors import RequestWrong
from flightmode.parts.imports.postgres import excluded_object_dependents
from flightmode.parts.imports.postgres.connections import connect, fetch_column, fetch_rows, fetch_value, format_error
from flightmode.parts.imports.postgres.copy_database_settings import read_settings
from flightmode.parts.imports.postgres.fact_types import (
    ImportedTable,
    ImportRequest,
    SourceExtension,
    SourceFacts,
    SourceRole,
    SourceRowPolicy,
)
from flightmode.parts.imports.postgres.locales import sample_locale_behavior
from flightmode.parts.imports.postgres.search_path_dependents import CodeDefinition, find_path_inheritors
from flightmode.parts.imports.postgres.search_path_parsing import resolve_path, translate_path_for_owners
from flightmode.parts.imports.postgres.source_address_and_provider import ImportSource, detect_provider
from flightmode.postgres.sql.connection import Connection

OLDEST: Final = 12

OWN: Final = """
WITH member AS (SELECT classid, objid FROM pg_depend WHERE deptype = 'e'),
space AS (SELECT oid, nspname FROM pg_namespace WHERE nspname !~ '^pg_'
  AND nspname <> 'information_schema' AND nspname <> ALL ({}::name[])),
rel AS (SELECT c.*, nspname, nspname || '.' || relname AS label
  FROM pg_class AS c JOIN space ON space.oid = relnamespace
  WHERE ('pg_class'::regclass, c.oid) NOT IN (TABLE member)),
fun AS (SELECT p.* FROM pg_proc AS p JOIN space ON space.oid = pronamespace
  WHERE ('pg_proc'::regclass, p.oid) NOT IN (TABLE member)
    AND p.oid NOT IN (SELECT objid FROM pg_depend
      WHERE classid = 'pg_proc'::regclass AND deptype = 'i')),
typ AS (SELECT t.* FROM pg_type AS t JOIN space ON space.oid = typnamespace
  WHERE typtype IN ('d', 'e', 'r') AND ('pg_type'::regclass, t.oid) NOT IN (TABLE member))
"""
"""The user's own objects: those of no extension, and in no schema that is left out."""
_TABLES: Final = """,
unproven AS (WITH RECURSIVE holder (oid) AS (
    SELECT contypid FROM pg_constraint WHERE contypid <> 0 AND NOT convalidated
    UNION SELECT outer_type FROM holder JOIN (
      SELECT refobjid, objid FROM pg_depend
      WHERE classid = 'pg_type'::regclass AND refclassid = classid
      UNION ALL SELECT atttypid, reltype FROM pg_attribute JOIN rel ON rel.oid = attrelid
    ) AS holds (inner_type, outer_type) ON inner_type = holder.oid) TABLE holder)
SELECT nspname, relname, pg_total_relation_size(oid),
  ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = rel.oid AND attnum > 0
    AND NOT attisdropped AND attgenerated = '' ORDER BY attnum),
  EXISTS (SELECT FROM pg_index WHERE indrelid = rel.oid AND indisvalid AND indimmediate
    AND CASE relreplident WHEN 'i' THEN indisreplident WHEN 'n' THEN false ELSE indisprimary END
    AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = rel.oid AND attgenerated <> ''
      AND NOT attisdropped AND (relreplident = 'f' OR attnum = ANY (indkey)))),
  relpersistence = 'p', pg_has_role(relowner, 'USAGE'), relrowsecurity, relforcerowsecurity,
  EXISTS (SELECT FROM pg_trigger WHERE tgrelid = rel.oid AND tgenabled IN ('A', 'R')),
  reltype IN (TABLE unproven) OR EXISTS (SELECT FROM pg_constraint WHERE conrelid = rel.oid
    AND contype = 'c' AND regexp_replace(pg_get_constraintdef(oid), $$'[^']*'|"[^"]*"$$, '', 'g')
      ~ 'USER|CURRENT_ROLE'),
  ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = rel.oid AND attgenerated = 's'
    AND NOT attisdropped AND atttypid <> 'tsvector'::regtype ORDER BY attnum),
  ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = rel.oid AND attgenerated = 's'
    AND NOT attisdropped AND atttypid = 'tsvector'::regtype ORDER BY attnum)
FROM rel WHERE relkind = 'r' ORDER BY 1, 2
"""
"""A deferrable key is no replica identity.  Since 18, neither is one with a generated column.

A subscription checks the domains of all columns, and UPDATE only those of the changed ones.
"""
_UNREADABLE: Final = """
SELECT label FROM rel WHERE relkind IN ('r', 'p', 'S') AND (row_security_active(oid)
  OR NOT has_table_privilege(oid, 'SELECT') OR NOT has_schema_privilege(relnamespace, 'USAGE'))
ORDER BY 1
"""
_NEED_SUPERUSER: Final = """
SELECT fun.oid::regprocedure::text FROM fun JOIN pg_language AS l ON l.oid = prolang
WHERE prokind <> 'a' AND (NOT lanpltrusted OR proleakproof) ORDER BY 1
"""
_SKIPPED: Final = """
SELECT 'foreign table ' || label FROM rel WHERE relkind = 'f'
UNION ALL SELECT 'foreign server ' || srvname FROM pg_foreign_server
UNION ALL SELECT 'event trigger ' || evtname FROM pg_event_trigger JOIN fun ON fun.oid = evtfoid
UNION ALL SELECT 'publication ' || pubname FROM pg_publication WHERE pubname !~ '^flightmode_'
ORDER BY 1
"""
_FOREIGN_TABLES: Final = "SELECT nspname, relname FROM rel WHERE relkind = 'f'"
_POLICY_ROLES: Final = """
SELECT DISTINCT rolname FROM pg_policy JOIN rel ON rel.oid = polrelid
JOIN pg_roles AS r ON r.oid = ANY (polroles) ORDER BY 1
"""
_OTHER_ROLES: Final = """
SELECT rolname FROM pg_roles WHERE rolname <> current_user AND oid IN (
  SELECT relowner FROM rel UNION SELECT (aclexplode(relacl)).grantee FROM rel) ORDER BY 1
"""
_COLLATIONS: Final = """
SELECT DISTINCT collname FROM pg_attribute JOIN rel ON rel.oid = attrelid
JOIN pg_collation AS c ON c.oid = attcollation
WHERE collnamespace = 'pg_catalog'::regnamespace AND NOT attisdropped ORDER BY 1
"""
_SEQUENCES: Final = "SELECT nspname, relname FROM rel WHERE relkind = 'S' ORDER BY 1, 2"
_VIEWS: Final = """
SELECT nspname, relname, pg_total_relation_size(oid),
  ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = rel.oid AND attnum > 0
    AND has_table_privilege(rel.oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE')
    ORDER BY attnum)
FROM rel WHERE relkind = 'm' AND relispopulated ORDER BY 1, 2
"""
_OTHER_BYTES: Final = """
SELECT coalesce(sum(pg_total_relation_size(oid)), 0)::bigint FROM (
  SELECT oid FROM rel WHERE relkind = 'm'
  UNION SELECT 'pg_largeobject'::regclass FROM pg_largeobject_metadata) AS others
"""
_REWRITTEN: Final = """
SELECT label FROM rel WHERE relkind = 'r' AND relfilenode <> pg_relation_filenode(oid) ORDER BY 1
"""
"""The column shows the transaction's snapshot, and the function shows the present."""
_OBJECTS: Final = """
SELECT label FROM rel WHERE relkind NOT IN ('i', 'I')
UNION ALL SELECT oid::regprocedure::text FROM fun UNION ALL SELECT oid::regtype::text FROM typ
UNION ALL SELECT 'large objects' WHERE EXISTS (SELECT FROM pg_largeobject_metadata) ORDER BY 1
"""
DEFINITIONS: Final = """
SELECT 'function' AS kind, proname::text AS name, fun.oid::regprocedure::text AS label,
  CASE WHEN prokind <> 'a' THEN pg_get_functiondef(fun.oid) ELSE (SELECT concat_ws(' ', aggtransfn,
    aggfinalfn, aggcombinefn) FROM pg_aggregate WHERE aggfnoid = fun.oid) END AS text,
  CASE WHEN prokind = 'f' AND NOT EXISTS (SELECT FROM unnest(proconfig) AS c
    WHERE starts_with(c, 'search_path=')) THEN prosrc ELSE '' END AS body,
  CASE WHEN prosecdef THEN pg_get_userbyid(proowner)::text END AS runs_as FROM fun
UNION ALL SELECT CASE relkind WHEN 'v' THEN 'view' ELSE 'materialized view' END, relname, label,
  pg_get_viewdef(oid), '', CASE WHEN NOT coalesce((SELECT option_value::bool
    FROM pg_options_to_table(reloptions) WHERE option_name = 'security_invoker'), false)
    THEN pg_get_userbyid(relowner) END FROM rel WHERE relkind IN ('v', 'm')
UNION ALL SELECT *, '', NULL FROM (
  SELECT 'index', '', label, concat_ws(' ', pg_get_expr(indexprs, indrelid),
    pg_get_expr(indpred, indrelid)) FROM rel JOIN pg_index ON indexrelid = rel.oid
  UNION ALL SELECT 'statistics', '', stxname::text, pg_get_statisticsobjdef(s.oid)
    FROM rel JOIN pg_statistic_ext AS s ON stxrelid = rel.oid
  UNION ALL SELECT 'partition key', '', 'of ' || label, pg_get_partkeydef(oid) FROM rel
    WHERE relkind = 'p'
  UNION ALL SELECT 'policy', '', polname || ' on ' || label, concat_ws(' ',
    pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid))
    FROM rel JOIN pg_policy ON polrelid = rel.oid
  UNION ALL SELECT CASE attgenerated WHEN '' THEN 'default' ELSE 'generated column' END,
    label, label || '.' || attname, pg_get_expr(adbin, adrelid) FROM rel JOIN pg_attrdef
    ON adrelid = rel.oid JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
  UNION ALL SELECT 'check', '', conname || ' on ' || label, pg_get_constraintdef(c.oid)
    FROM rel JOIN pg_constraint AS c ON conrelid = rel.oid WHERE contype = 'c'
  UNION ALL SELECT 'trigger', '', tgname || ' on ' || label, pg_get_triggerdef(t.oid)
    FROM rel JOIN pg_trigger AS t ON tgrelid = rel.oid WHERE tgqual IS NOT NULL
  UNION ALL SELECT 'rule', '', rulename || ' on ' || label, pg_get_ruledef(r.oid)
    FROM rel JOIN pg_rewrite AS r ON ev_class = rel.oid WHERE rulename <> '_RETURN'
  UNION ALL SELECT 'domain', typname::text, oid::regtype::text, concat_ws(' ', typdefault, (
    SELECT string_agg(pg_get_constraintdef(c.oid), ' ') FROM pg_constraint AS c
    WHERE contypid = typ.oid)) FROM typ WHERE typtype = 'd'
  UNION ALL SELECT 'operator', oprname::text, o.oid::regoperator::text, oprcode::text
    FROM fun JOIN pg_operator AS o ON oprcode = fun.oid
  UNION ALL SELECT 'cast', '', proname::text, castfunc::regproc::text
    FROM fun JOIN pg_cast ON castfunc = fun.oid
) AS others (kind, name, label, text) WHERE text <> ''
"""
VISIBLE: Final = """
SELECT DISTINCT nspname, name FROM pg_namespace AS n JOIN (
  SELECT relnamespace, relname FROM pg_class WHERE relkind NOT IN ('i', 'I')
  UNION ALL SELECT pronamespace, proname FROM pg_proc
  UNION ALL SELECT typnamespace, typname FROM pg_type
  UNION ALL SELECT oprnamespace, oprname FROM pg_operator
  UNION ALL SELECT collnamespace, collname FROM pg_collation
  UNION ALL SELECT cfgnamespace, cfgname FROM pg_ts_config
  UNION ALL SELECT dictnamespace, dictname FROM pg_ts_dict
) AS named (schema, name) ON schema = n.oid WHERE nspname <> 'pg_catalog'
"""
_OPERATORS: Final = """
SELECT DISTINCT format('%s.%s in %s', oprnamespace::regnamespace, oprname, label)
FROM pg_depend JOIN pg_operator AS o ON (o.tableoid, o.oid) = (refclassid, refobjid) JOIN (
  SELECT tableoid, oid, ev_class FROM pg_rewrite
  UNION ALL SELECT tableoid, oid, tgrelid FROM pg_trigger
  UNION ALL SELECT tableoid, oid, polrelid FROM pg_policy
  UNION ALL SELECT tableoid, oid, conrelid FROM pg_constraint WHERE contype = 'c'
  UNION ALL SELECT tableoid, oid, adrelid FROM pg_attrdef
  UNION ALL SELECT 'pg_class'::regclass, indexrelid, indrelid FROM pg_index WHERE indisvalid
  UNION ALL SELECT tableoid, oid, oid FROM pg_class WHERE relkind IN ('r', 'p')
) AS parts (class, id, relation) ON (class, id) = (classid, objid) JOIN rel ON rel.oid = relation
WHERE relkind <> 'f' AND oprnamespace <> 'pg_catalog'::regnamespace
"""
_ROLE: Final = """,
related AS (SELECT relowner AS oid FROM rel UNION SELECT (aclexplode(relacl)).grantee FROM rel
  UNION SELECT unnest(polroles) FROM pg_policy)
SELECT rolname, rolname = current_user, rolsuper OR rolbypassrls FROM pg_roles AS r, LATERAL (
  SELECT EXISTS (SELECT FROM related WHERE related.oid <> 0
    AND pg_has_role(r.oid, related.oid, 'USAGE') AND (NOT rolsuper OR related.oid = r.oid)),
  (SELECT count(*) FROM rel WHERE relowner = r.oid)) AS its (is_related, owned)
WHERE rolcanlogin OR rolname = current_user
ORDER BY is_related AND rolname = {} DESC,
  is_related AND rolname = current_user AND NOT (rolsuper OR rolbypassrls OR rolcreaterole) DESC,
  owned DESC, rolname = current_user DESC, rolname LIMIT 1
"""
"""The application's role is the one with our owner's name, if it has rights in the database.
Otherwise it is the URL's role, unless that is an administrator.  Otherwise it owns the most."""
_POLICIES: Final = """
SELECT polname, label, array_agg(rolname::text ORDER BY rolname),
  bool_or(pg_has_role({}, r.oid, 'USAGE'))
FROM rel JOIN pg_policy ON polrelid = rel.oid JOIN pg_roles AS r ON r.oid = ANY (polroles)
WHERE relrowsecurity AND relforcerowsecurity GROUP BY 1, 2 ORDER BY 2, 1
"""
_RESTRICTED: Final = """
SELECT label FROM rel WHERE relrowsecurity AND NOT relforcerowsecurity
  AND NOT pg_has_role({}, relowner, 'USAGE') ORDER BY 1
"""
_BYPASSING: Final = "SELECT rolname FROM pg_roles WHERE rolsuper OR rolbypassrls"
_CLOSED: Final = "SELECT nspname FROM space WHERE NOT has_schema_privilege({}, oid, 'USAGE')"
_EXTENSIONS: Final = """
SELECT extname, nspname, extversion, ARRAY(
  SELECT ARRAY[s.nspname::text, relname::text] FROM pg_class AS c
  JOIN pg_namespace AS s ON s.oid = relnamespace WHERE c.oid = ANY (extconfig))
FROM pg_extension AS e JOIN pg_namespace AS n ON n.oid = extnamespace
WHERE extname <> 'plpgsql' ORDER BY e.oid
"""
_DATABASE: Final = """
SELECT pg_encoding_to_char(encoding), to_jsonb(d) FROM pg_database AS d
WHERE datname = current_database()
"""
_CANNOT_FOLLOW: Final = """
SELECT why FROM (VALUES
  (current_setting('wal_level') = 'minimal' OR current_setting('wal_level') = 'replica'
    AND current_setting('server_version_num')::int < 190000, 'its wal_level is not logical'),
  (pg_is_in_recovery(), 'it is a read replica'),
  (NOT has_database_privilege(current_database(), 'CREATE'),
    'your role lacks CREATE on the database, which a publication needs'),
  ((SELECT count(*) FROM pg_replication_slots) >= current_setting('max_replication_slots')::int,
    'all of its max_replication_slots are in use')
) AS checks (applies, why) WHERE applies
"""
"""From 19 on, a logical slot raises the level `replica` by itself."""


async def _query_user_objects(
    link: Connection, excluded: Sequence[str], query: LiteralString, *parts: Any
) -> list[tuple[Any, ...]]:
    return await fetch_rows(link, OWN + query, list(excluded), *parts)


async def inspect_source(link: Connection, source: ImportSource, request: ImportRequest) -> SourceFacts:
    """Describe the source.  Of one that is too old, only the version is read.

    Raises RequestWrong, psycopg.Error.
    """
    major = link.info.server_version // 10000
    if major < OLDEST:
        return SourceFacts(major)
    provider = detect_provider(await fetch_column(link, "SELECT rolname FROM pg_roles"))
    schemas = await fetch_column(link, "SELECT nspname FROM pg_namespace")
    extensions = [SourceExtension(*row) for row in await fetch_rows(link, _EXTENSIONS)]
    unknown = {*request.exclude_schemas} - {*schemas}
    unknown |= {*request.exclude_extensions} - {each.name for each in extensions}
    if unknown:
        text = f"can't exclude {', '.join(sorted(unknown))}: the source has nothing of that name"
        raise RequestWrong(text, hint="flightmode import --help")
    excluded = sorted({*request.exclude_schemas, *provider.schemas} & {*schemas})
    unwanted = {*request.exclude_extensions, *provider.extensions}

    async def names(query: LiteralString) -> list[str]:
        return [row[0] for row in await _query_user_objects(link, excluded, query)]

    ((encoding, database),) = await fetch_rows(link, _DATABASE)
    icu = database.get("daticulocale") or database.get("datlocale")
    found = SourceFacts(
        major,
        provider,
        encoding,
        locale=icu or database["datcollate"],
        is_icu=database.get("datlocprovider") == "i",
        icu_rules=database.get("daticurules"),
        builtin=icu if database.get("datlocprovider") == "b" else None,
        ctype=database["datctype"],
        sample=await sample_locale_behavior(link),
        is_replica=await fetch_value(link, "SELECT pg_is_in_recovery()"),
        other_bytes=(await _query_user_objects(link, excluded, _OTHER_BYTES))[0][0],
        schemas=await names("SELECT nspname FROM space ORDER BY 1"),
        tables=await list_tables(link, excluded),
        extensions=[each for each in extensions if each.name not in unwanted],
        excluded_schemas=excluded,
        excluded_extensions=[each for each in extensions if each.name in unwanted],
        unreadable=await names(_UNREADABLE),
        need_superuser=await names(_NEED_SUPERUSER),
        skipped=await names(_SKIPPED),
        foreign_tables=await _query_user_objects(link, excluded, _FOREIGN_TABLES),
        policy_roles=await names(_POLICY_ROLES),
        other_roles=await names(_OTHER_ROLES),
        collations=await names(_COLLATIONS),
        large_objects=await fetch_value(link, "SELECT count(*) FROM pg_largeobject_metadata"),
    )
    found = await _inspect_exclusions(link, await inspect_app_context(link, request.owner, found))
    if not request.follow:
        return found
    limit = await fetch_value(link, "SELECT current_setting('max_slot_wal_keep_size', true)")
    cannot = await fetch_column(link, _CANNOT_FOLLOW) + await _probe_replication_access(source)
    return replace(found, cannot_follow=cannot, limits_slots=limit not in (None, "-1"))


async def _inspect_exclusions(link: Connection, found: SourceFacts) -> SourceFacts:
    """Add what refers to the objects that are left out."""
    excluded, unwanted = [*found.excluded_schemas], [x.name for x in found.excluded_extensions]
    if not (excluded or unwanted or found.foreign_tables):
        return found
    dependents = await _query_user_objects(link, excluded, excluded_object_dependents.DEPENDENTS, unwanted, excluded)
    names = await _query_user_objects(link, excluded, excluded_object_dependents.NAMES, unwanted, excluded)
    mentions = excluded_object_dependents.find_referring_functions(found.definitions, names, found.path)
    return replace(found, dependents=[each for (each,) in dependents], mentions=mentions)


async def inspect_app_context(link: Connection, owner: str, found: SourceFacts) -> SourceFacts:
    """Add all that decides the application's answers, besides the rows."""
    excluded = found.excluded_schemas

    async def read(query: LiteralString, *parts: Any) -> list[tuple[Any, ...]]:
        return await _query_user_objects(link, excluded, query, *parts)

    ((name, is_login, bypasses),) = await read(_ROLE, owner)
    role = SourceRole(
        name,
        is_login,
        bypasses,
        policies=[SourceRowPolicy(*each) for each in await read(_POLICIES, name)],
        restricted=[] if bypasses else [each for (each,) in await read(_RESTRICTED, name)],
        others_that_bypass=await fetch_column(link, _BYPASSING),
    )
    definitions = [CodeDefinition(*each) for each in await read(DEFINITIONS)]
    settings, hidden = await read_settings(link, role, definitions)
    schemas = await fetch_column(link, "SELECT nspname FROM pg_namespace")
    closed = [each for (each,) in await read(_CLOSED, name)]
    text = translate_path_for_owners(settings.get("search_path", ""), name, [owner], schemas, closed)
    path = resolve_path(text, owner)
    return replace(
        found,
        role=role,
        definitions=definitions,
        settings=settings | {"search_path": text},
        hidden_settings=hidden,
        path=path,
        helpers=find_path_inheritors(definitions, path, name, schemas),
        visible=[each for schema, each in await fetch_rows(link, VISIBLE) if schema in path],
        views=[ImportedTable(*each) for each in await read(_VIEWS)],
        operators=await list_operators(link, excluded),
    )


async def list_operators(link: Connection, excluded: Sequence[str]) -> list[str]:
    """Name each use of an operator that is not built in.  Two servers' lists can be compared."""
    return sorted(each for (each,) in await _query_user_objects(link, excluded, _OPERATORS))


async def _probe_replication_access(source: ImportSource) -> list[str]:
    """Try it, because each provider grants the right in its own way."""
    try:
        async with await connect(source.conninfo_with_password, replication="database") as link:
            await link.execute("IDENTIFY_SYSTEM")
    except psycopg.Error as error:
        return [f"it refuses a replication connection ({format_error(error).rpartition('FATAL: ')[2]})"]
    return []


async def list_tables(link: Connection, excluded: Sequence[str]) -> list[ImportedTable]:
    """List the user's tables."""
    return [ImportedTable(*row) for row in await _query_user_objects(link, excluded, _TABLES)]


async def list_sequences(link: Connection, excluded: Sequence[str]) -> list[tuple[str, str]]:
    """List the schema and name of the user's sequences."""
    return [(schema, name) for schema, name in await _query_user_objects(link, excluded, _SEQUENCES)]


async def list_rewritten_tables(link: Connection, excluded: Sequence[str]) -> list[str]:
    """Name the tables that were truncated or rewritten after the transaction's snapshot.

    Such a table can look empty to that snapshot (manual, "Concurrency Control", "Caveats").
    """
    return [row[0] for row in await _query_user_objects(link, excluded, _REWRITTEN)]


async def list_user_objects(link: Connection) -> list[str]:
    """Name the user's objects.  A database without any is empty."""
    return [row[0] for row in await _query_user_objects(link, (), _OBJECTS)]
