"""Builds the query that says whose code PostgreSQL may run when it works on a table.  Pure.

It follows indexes, statistics, keys, checks, generated columns, rules and types down to their
functions.  A function's owner counts, and so does the owner of what calls it: the caller chooses
the arguments, and some built-in functions run their argument as SQL.
"""

from typing import Final

_CLASS, _TYPE, _PROC, _ROLE = (f"'pg_{each}'::regclass::oid" for each in ("class", "type", "proc", "authid"))
_IS_COMPILED: Final = "(p.prolang IN (12, 13))"
"""The languages `internal` and `c` have these OIDs in every version."""
_IS_WRITTEN: Final = f"""(id >= 16384 AND NOT {_IS_COMPILED}
  AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (class, id, 'e')))"""
"""A user wrote the body of this function."""
_HARMLESS_STABLE: Final = (
    """
age date extract generate_series in_range make_timestamptz now overlaps time timestamp timestamptz timetz timezone
date_(add|part|subtract|trunc) (statement|transaction)_timestamp to_(char|date|number|timestamp)
(date|interval|timestamp|timestamptz)_(cmp|eq|ge|gt|le|lt|ne|mi|pl)_(date|interval|timestamp|timestamptz)
anytextcat textanycat array_to_string concat(_ws)? convert(_from|_to)? format length money numeric
quote_(literal|nullable) enum_(first|last|range) (array|row)_to_json to_jsonb? jsonb?_build_(array|object)
jsonb?(_object)?_agg(_unique)?(_strict)? jsonb?_(populate|to)_record(set|_valid)?
jsonb_path_(exists|match|query|query_array|query_first)_tz
(plain|phrase|websearch_)?to_tsquery (jsonb?_)?to_tsvector ts_(headline|match_t[qt]) get_current_ts_config
current_(database|schemas?|setting|user) (session|system)_user getdatabaseencoding version has_[a-z_]+_privilege
inet_(client|server)_(addr|port) txid_current(_if_assigned|_snapshot)? (col|obj|shobj)_description format_type
(to_)?reg(class|collation|namespace|oper|operator|proc|procedure|role|type)
(array|enum|multirange|range|record)_(out|send) (bpchar|name|text|varchar)(recv|send)
""".strip()
    .replace("\n", "|")
    .replace(" ", "|")
)
"""Patterns for the stable built-in functions that run no SQL.  Any other one counts as code, also a new version's."""
_IS_HARMLESS: Final = f"""(provolatile = 'i' AND (p.oid < 16384 OR {_IS_COMPILED})
  OR provolatile = 's' AND p.oid < 16384 AND proname ~ '^({_HARMLESS_STABLE})$'
  OR provolatile = 's' AND p.oid >= 16384 AND {_IS_COMPILED} AND p.oid IN (
    SELECT unnest(ARRAY[typsend, typreceive])::oid FROM pg_type
    WHERE oid >= 16384 AND typtype = 'b' AND typelem = 0 AND typcategory = 'S'))"""
"""Such a function runs no SQL and changes nothing.
The last ones send and receive an extension's string type, such as citext."""

_OF_RELATIONS: Final = f"""
SELECT part.*, relowner FROM pg_class AS c, LATERAL (
  SELECT {_CLASS}, indexrelid, false FROM pg_index WHERE indrelid = id
  UNION ALL SELECT {_CLASS}, inhrelid, writes FROM pg_inherits WHERE inhparent = id
  UNION ALL SELECT tableoid, oid, true FROM pg_statistic_ext WHERE stxrelid = id
  UNION ALL SELECT 'pg_partitioned_table'::regclass, relid, true FROM pg_partition_ancestors(id)
  UNION ALL SELECT tableoid, oid, true FROM pg_constraint
    WHERE conrelid = id AND contype = 'c' AND writes
  UNION ALL SELECT d.tableoid, d.oid, true FROM pg_attrdef AS d JOIN pg_attribute
    ON (attrelid, attnum) = (adrelid, adnum) WHERE adrelid = id AND attgenerated <> '' AND writes
  UNION ALL SELECT tableoid, oid, true FROM pg_rewrite
    WHERE ev_class = id AND (relkind = 'v' OR ev_enabled IN ('A', 'R') AND writes)
) AS part WHERE class = {_CLASS} AND c.oid = id"""
_OF_TYPES: Final = f"""
SELECT part.*, typowner FROM pg_type AS t, LATERAL (
  SELECT tableoid, oid, true FROM pg_constraint WHERE contypid = id AND contype = 'c' AND writes
  UNION ALL SELECT {_TYPE}, atttypid, writes FROM pg_attribute WHERE attrelid = typrelid
  UNION ALL SELECT {_PROC}, castfunc, true FROM pg_cast
    WHERE id IN (castsource, casttarget) AND writes AND castfunc >= 16384
      AND NOT EXISTS (SELECT FROM pg_type WHERE oid IN (castsource, casttarget) AND typtype = 'd')
) AS part WHERE class = {_TYPE} AND t.oid = id AND id >= 16384"""
"""PostgreSQL ignores the casts of domains."""
_OWNER: Final = f"""coalesce(CASE class
  WHEN {_CLASS} THEN (SELECT relowner FROM pg_class WHERE oid = id)
  WHEN {_TYPE} THEN (SELECT typowner FROM pg_type WHERE oid = id)
  WHEN {_PROC} THEN (SELECT proowner FROM pg_proc WHERE oid = id)
  WHEN 'pg_operator'::regclass THEN (SELECT oprowner FROM pg_operator WHERE oid = id) END, caller)
"""
_RECORDED: Final = f"""
SELECT refclassid, refobjid, writes OR class <> {_TYPE} AND objsubid = 0, {_OWNER}
FROM pg_depend WHERE (classid, objid) = (class, id) AND (
  refclassid IN ({_TYPE}, {_PROC}, 'pg_operator'::regclass, 'pg_opclass'::regclass)
  OR refclassid = {_CLASS} AND class IN ({_PROC}, 'pg_rewrite'::regclass))
UNION ALL SELECT {_PROC}, amproc, true, opcowner FROM pg_opclass AS o
JOIN pg_amproc ON amprocfamily = opcfamily WHERE (o.tableoid, o.oid) = (class, id)"""
_CALLED: Final = rf"""
SELECT {_PROC}, called[1]::oid, true, {_OWNER} FROM regexp_matches(CASE class
  WHEN {_CLASS} THEN (SELECT concat(indexprs, indpred) FROM pg_index WHERE indexrelid = id)
  WHEN {_PROC} THEN (SELECT concat(prosqlbody, proargdefaults) FROM pg_proc WHERE oid = id)
  WHEN 'pg_constraint'::regclass THEN (SELECT conbin::text FROM pg_constraint WHERE oid = id)
  WHEN 'pg_attrdef'::regclass THEN (SELECT adbin::text FROM pg_attrdef WHERE oid = id)
  WHEN 'pg_statistic_ext'::regclass
    THEN (SELECT stxexprs::text FROM pg_statistic_ext WHERE oid = id)
  WHEN 'pg_partitioned_table'::regclass
    THEN (SELECT partexprs::text FROM pg_partitioned_table WHERE partrelid = id)
  END, ':(?:op)?funcid (\d+)', 'g') AS called"""
"""pg_depend does not list built-in functions, so this reads the stored expression."""
BUILDS_NAMES: Final = r"""(
  lanname NOT IN ('sql', 'plpgsql') OR body ~ '\mexecute\M|u&"|_to_xml|ts_stat|ts_rewrite')"""
"""This body, in lower case, can use a name that it does not show."""
_NAMED: Final = rf"""
SELECT kind, named.oid, true, owner FROM pg_proc AS p JOIN pg_language AS l ON l.oid = prolang,
  lower(prosrc) AS body, regexp_split_to_array(body, '\W+') AS words, LATERAL (
    SELECT tableoid, oid, proowner, lower(proname) FROM pg_proc WHERE oid >= 16384
    UNION ALL SELECT tableoid, oid, relowner, lower(relname) FROM pg_class
      WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't'
    UNION ALL SELECT tableoid, oid, typowner, lower(typname) FROM pg_type
      WHERE typtype = 'd' OR oid >= 16384 AND typtype <> 'b'
    UNION ALL SELECT tableoid, oid, oprowner, oprname::text FROM pg_operator WHERE oid >= 16384
  ) AS named (kind, oid, owner, name)
WHERE class = {_PROC} AND p.oid = id AND is_superusers AND id >= 16384 AND NOT {_IS_COMPILED}
  AND (name = ANY (words) OR name ~ '\W' AND strpos(replace(body, '""', '"'), name) > 0
    OR {BUILDS_NAMES}
      AND {_IS_WRITTEN} AND owner IN (SELECT oid FROM pg_roles WHERE NOT rolsuper))"""
"""PostgreSQL does not record what a body in a string uses.  For a superuser's table, each object
counts whose name is in the body.  If a user's body can build a name, all other roles' do."""
_OWNERS: Final = f"""
SELECT {_ROLE}, unnest(ARRAY[caller, proowner]), true, 0::oid FROM pg_proc AS p
WHERE class = {_PROC} AND p.oid = id AND NOT {_IS_HARMLESS}
UNION ALL SELECT {_ROLE}, root_role, true, 0::oid FROM pg_proc AS p
WHERE class = {_PROC} AND p.oid = id AND {_IS_WRITTEN}
UNION ALL SELECT {_ROLE}, caller, true, 0::oid WHERE class = 'pg_rewrite'::regclass"""
"""A body may call any role's function.  So it counts as code of the table's owner too, whose own
sessions make the same calls."""
_OF_HOOKS: Final = f"""
UNION ALL SELECT {_ROLE}, relowner, true, 0::oid FROM pg_class AS c
WHERE class = {_CLASS} AND c.oid = id AND is_superusers AND writes AND id <> root
  AND (relrowsecurity OR relhastriggers)"""
"""A function that uses a table may run its policies and triggers."""
_STEPS: Final = " UNION ALL ".join((_OF_RELATIONS, _OF_TYPES, _RECORDED, _CALLED, _NAMED, _OWNERS))

RESOLVED: Final = """(CASE {0} WHEN 'pg_database_owner'::regrole
  THEN (SELECT datdba FROM pg_database WHERE datname = current_database()) ELSE {0} END)"""
"""The role that has the rights of an owner."""


def build_code_owner_query(start: str, *, writes: bool, hooks: bool = True) -> str:
    """Return a WITH clause that defines `code_owner (root, role)` and `pathless (function)`.

    `start` selects the objects, each as its catalog, its OID and the role in whose name it is used.
    `root` is such an OID.  `pathless` has the functions that rely on their caller's search_path.
    Without `writes`, only the work of ANALYZE and REINDEX counts.  Without `hooks`, the policies
    and triggers of the tables that the code uses don't count.
    """
    steps = _STEPS + _OF_HOOKS * hooks
    return f"""
WITH RECURSIVE used (root, root_role, is_superusers, class, id, writes, caller) AS (
  SELECT id, role, (SELECT rolsuper FROM pg_roles WHERE oid = {RESOLVED.format("role")}),
    class, id, {writes}, role FROM ({start}) AS start (class, id, role)
  UNION SELECT root, root_role, is_superusers, next.* FROM used, LATERAL ({steps}) AS next
), code_owner (root, role) AS (
  SELECT DISTINCT root, {RESOLVED.format("id")} FROM used WHERE class = {_ROLE}
), pathless (function) AS (
  SELECT DISTINCT id FROM used WHERE class = {_PROC} AND id >= 16384 AND (
    SELECT NOT {_IS_COMPILED} AND NOT EXISTS (
      SELECT FROM unnest(proconfig) AS one WHERE starts_with(one, 'search_path='))
    FROM pg_proc AS p WHERE oid = id)
)"""


_OF_SUPERUSERS: Final = f"""
SELECT tableoid, oid, relowner FROM pg_class
WHERE oid >= 16384 AND relkind IN ('r', 'm', 'p') AND relpersistence <> 't'
  AND {RESOLVED.format("relowner")} IN (SELECT oid FROM pg_roles WHERE rolsuper)"""
EXPOSED: Final = f"""{build_code_owner_query(_OF_SUPERUSERS, writes=False)}, exposed (relation) AS (
  SELECT DISTINCT root FROM code_owner JOIN pg_roles AS r ON r.oid = role WHERE NOT rolsuper)"""
"""Defines the superusers' tables that call another role's code.  ANALYZE and REINDEX always run a
table's expressions as its owner."""
