"""Finds what would miss the schemas, extensions and foreign tables that an import leaves out."""

import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from flightmode.parts.imports.postgres.fact_types import ImportRequest, SourceFacts, format_name_list
from flightmode.parts.imports.postgres.search_path_dependents import CodeDefinition, list_identifiers

_NAMED: Final = """,
of_extension AS (SELECT classid, objid, extname FROM pg_depend
  JOIN pg_extension AS e ON e.oid = refobjid WHERE deptype = 'e'),
brought AS (TABLE of_extension UNION SELECT d.classid, d.objid, extname FROM pg_depend AS d
  JOIN of_extension AS o ON (o.classid, o.objid) = (refclassid, refobjid) WHERE deptype = 'i'),
named AS (SELECT class, id, nspname, name, is_foreign OR CASE WHEN extname IS NOT NULL
    THEN extname = ANY ({}::name[]) ELSE nspname = ANY ({}::name[]) END AS is_left_out,
    extname IS NULL AND schema IN (SELECT oid FROM space) AS is_own
  FROM (SELECT tableoid, oid, relnamespace, relname, relkind = 'f' FROM pg_class
    UNION ALL SELECT tableoid, oid, pronamespace, proname, false FROM pg_proc
    UNION ALL SELECT tableoid, oid, typnamespace, typname,
      typrelid IN (SELECT ftrelid FROM pg_foreign_table) FROM pg_type
    UNION ALL SELECT tableoid, oid, oprnamespace, oprname, false FROM pg_operator
    UNION ALL SELECT tableoid, oid, opcnamespace, opcname, false FROM pg_opclass
    UNION ALL SELECT tableoid, oid, collnamespace, collname, false FROM pg_collation
    UNION ALL SELECT tableoid, oid, cfgnamespace, cfgname, false FROM pg_ts_config
    UNION ALL SELECT tableoid, oid, dictnamespace, dictname, false FROM pg_ts_dict
  ) AS objects (class, id, schema, name, is_foreign) JOIN pg_namespace AS n ON n.oid = schema
  LEFT JOIN brought ON (classid, objid) = (class, id))
"""
"""Follows `survey.OWN`.  An extension that is imported keeps its objects in any schema."""
NAMES: Final = _NAMED + "SELECT DISTINCT nspname, name, is_left_out FROM named"
DEPENDENTS: Final = (
    _NAMED
    + """,
kept AS (SELECT class, id FROM named WHERE is_own AND NOT is_left_out),
parts AS (TABLE kept UNION SELECT classid, objid FROM pg_depend
  JOIN kept ON (class, id) = (refclassid, refobjid) WHERE deptype IN ('a', 'i')
    AND classid NOT IN ('pg_class'::regclass, 'pg_type'::regclass))
SELECT DISTINCT format('%s needs %s.%s', pg_describe_object(classid, objid, objsubid),
  nspname, name)
FROM pg_depend JOIN parts ON (parts.class, parts.id) = (classid, objid)
JOIN named ON (named.class, named.id) = (refclassid, refobjid)
WHERE is_left_out AND deptype IN ('n', 'a')
  AND (refclassid, refobjid) NOT IN (SELECT 'pg_class'::regclass, indexrelid FROM pg_index)
ORDER BY 1
"""
)
"""The parts of a table are its constraints, defaults, policies, rules and triggers."""
_NO_NAME: Final = re.compile(r"--.*|/\*(?s:.*?)\*/|\$\w*\$")
"""Comments, and the quotes around a function's body."""
_IDENTIFIER: Final = r'"(?:[^"]|"")+"|[^\W\d][\w$]*'
_QUALIFIED: Final = re.compile(rf"(?<!\w)(?=({_IDENTIFIER})\s*\.\s*({_IDENTIFIER}))")


def _unquote(name: str) -> str:
    return name[1:-1].replace('""', '"') if name.startswith('"') else name.lower()


def find_referring_functions(
    definitions: Sequence[CodeDefinition], names: Sequence[tuple[str, str, bool]], path: Collection[str]
) -> list[str]:
    """Name the functions whose text names an object that is left out.  `names` are from `NAMES`.

    PostgreSQL records no dependency for these.  They would be imported, and fail when they run.
    """
    kept = {(schema, name) for schema, name, is_left_out in names if not is_left_out}
    gone, taken = {each[:2] for each in names} - kept, {name for _, name in kept}
    found = list[str]()
    for each in (one for one in definitions if one.kind == "function"):
        code = _NO_NAME.sub(" ", each.text)
        used = {(_unquote(one), _unquote(other)) for one, other in _QUALIFIED.findall(code)}
        own_path = list_identifiers(" ".join(re.findall("search_path.*", code)))
        bare = list_identifiers(code, only_bare=True) - taken
        used |= {(schema, name) for schema in {*path, *own_path} for name in bare}
        found += (f"{each} needs {schema}.{name}" for schema, name in sorted(used & gone))
    return found


def find_omission_obstacles(theirs: SourceFacts, request: ImportRequest) -> Iterator[str]:
    """Yield what can't be restored without the objects that are left out, and what would fail."""
    if theirs.dependents:
        yield (
            f"These objects need something that the import leaves out: {format_name_list(theirs.dependents)}."
            " Drop or change them on the source, or leave their schema out with --exclude-schema."
        )
    if "omissions" in request.accept:
        return
    accept = "To import it anyway, add --accept omissions."
    if theirs.mentions:
        yield (
            "These functions would fail, because the import leaves out what they name: "
            f"{format_name_list(theirs.mentions)}. Change them on the source. {accept}"
        )
    if lost := [x for x in theirs.skipped if x.startswith(("foreign table ", "event trigger "))]:
        yield f"The copy would lack the {format_name_list(lost)}, which only a superuser can add. {accept}"
