"""Finds the application's code that pg_upgrade would run as the superuser.

pg_upgrade creates the schema as the superuser.  PostgreSQL then simplifies the expressions of
generated columns, of partition keys, and of partitions' checks.  It does the same with those of
indexes and statistics, when it plans the check of a foreign key or attaches an index.  It calls
each immutable function whose arguments are constant, also inside of an SQL function that it
inlines.  And it checks a domain for each value that it reads: in a constant, a partition's bound,
or the statistics.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from flightmode.postgres.sql.code_owners import select_code
from flightmode.postgres.sql.connection import Connection
from flightmode.postgres.sql.temporary_role import run_statement

_DOMAIN_CHECKS: Final = """
SELECT c.tableoid, c.oid, typowner FROM pg_constraint AS c JOIN pg_type AS t ON t.oid = contypid
WHERE c.oid >= 16384 AND contype = 'c'"""
_DOMAINS: Final = f"""{select_code(_DOMAIN_CHECKS, writes=True)}
SELECT DISTINCT current_database() || '.' || contypid::regtype FROM code_owner
JOIN pg_roles AS r ON r.oid = role JOIN pg_constraint AS c ON c.oid = root
WHERE NOT rolsuper ORDER BY 1
"""
_EXPRESSIONS: Final = r"""
SELECT current_database() || '.' || name, tree::text FROM (
  SELECT adrelid::regclass || '.' || quote_ident(attname), adbin FROM pg_attrdef
  JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated <> ''
  UNION ALL SELECT partrelid::regclass::text, partexprs FROM pg_partitioned_table
  UNION ALL SELECT indexrelid::regclass::text, indexprs FROM pg_index
  UNION ALL SELECT indexrelid::regclass::text, indpred FROM pg_index
  UNION ALL SELECT stxnamespace::regnamespace || '.' || quote_ident(stxname), stxexprs
  FROM pg_statistic_ext
  UNION ALL SELECT conrelid::regclass || '.' || quote_ident(conname), conbin
  FROM pg_constraint JOIN pg_class AS c ON c.oid = conrelid WHERE relispartition
) AS expression (name, tree) WHERE tree::text ~ 'funcid \d{5}' ORDER BY 1
"""
_FUNCTIONS: Final = r"""
WITH theirs AS MATERIALIZED (
  SELECT p.*, prolang = 14 AND proconfig IS NULL AND NOT prosecdef AS is_inlined
  FROM pg_proc AS p JOIN pg_roles AS r ON r.oid = proowner WHERE NOT rolsuper)
SELECT oid::text, provolatile = 'i', is_inlined, EXISTS (
  SELECT FROM theirs AS other
  WHERE concat(p.proargdefaults, CASE WHEN p.is_inlined THEN p.prosqlbody END)
      ~ ('funcid ' || other.oid || '\M')
    OR p.is_inlined AND p.prosqlbody IS NULL AND (
      other.oid IN (SELECT castfunc FROM pg_cast) OR p.prosrc ~* 'u&"|\moperator\M'
      OR strpos(p.prosrc, '.') > 0
        AND strpos(lower(replace(p.prosrc, '""', '"')), lower(other.proname)) > 0))
FROM theirs AS p WHERE provolatile = 'i' OR is_inlined OR proargdefaults IS NOT NULL
"""
"""14 is the language `sql`.  pg_upgrade has no search_path, so a body must name a schema."""
_TOKEN: Final = re.compile(r"[{}]|(?:\\.|[^\s{}()\\])+", re.DOTALL)
_CONVERSIONS: Final = frozenset(
    {"RELABELTYPE", "COERCEVIAIO", "COLLATEEXPR", "NAMEDARGEXPR", "COALESCEEXPR", "COERCETODOMAIN"}
    | {"ARRAYCOERCEEXPR"}
)
"""Such a node is no constant unless its first argument is one."""


@dataclass(frozen=True, slots=True)
class Function:
    """A function of an ordinary role."""

    is_immutable: bool
    is_inlined: bool
    calls_another: bool
    """Its defaults or its inlined body may call such a function too."""


@dataclass(slots=True)
class _Node:
    """A node of a stored expression: its kind and fields as words, and the nodes below it."""

    words: list[str] = field(default_factory=list)
    below: list["_Node"] = field(default_factory=list)

    def read_field(self, *names: str) -> str:
        pairs = zip(self.words, self.words[1:], strict=False)
        return next((value for name, value in pairs if name in names), "")

    @property
    def function(self) -> str:
        return self.read_field(":funcid", ":opfuncid")


def _parse_nodes(tree: str) -> Iterator[_Node]:
    path = [_Node()]
    for token in _TOKEN.findall(tree):
        if token == "{":
            path.append(_Node())
            path[-2].below.append(path[-1])
        elif token == "}":
            yield path.pop()
        else:
            path[-1].words.append(token)


def may_call(tree: str, functions: Mapping[str, Function]) -> bool:
    """Whether simplifying an expression may call one of these functions, given by OID.  Pure."""
    varying = set[int]()
    for node in _parse_nodes(tree):
        kind, called = node.words[0], functions.get(node.function)
        varies = [id(each) in varying for each in node.below]
        if called and (called.calls_another or (called.is_immutable and not any(varies))):
            return True
        if kind in ("FUNCEXPR", "OPEXPR"):
            # A NULL makes a strict function constant, and an inlined one may ignore its arguments.
            has_no_null = all(
                id(each) in varying or each.read_field(":constisnull") == "false"
                for each in node.below
            )
            is_varying = any(varies) and has_no_null and not (called and called.is_inlined)
        elif kind == "ARRAYEXPR":
            is_varying = any(varies)
        else:
            is_varying = kind == "VAR" or (kind in _CONVERSIONS and any(varies[:1]))
        if is_varying:
            varying.add(id(node))
    return False


async def find_domains(link: Connection) -> list[str]:
    """Name the domains whose checks run an ordinary role's code.  Raises PostgresError."""
    return [name for (name,) in await run_statement(link, _DOMAINS)]


async def find_constant_calls(link: Connection) -> list[str]:
    """Name the expressions whose creation may run an ordinary role's code.  Raises the same."""
    expressions = await run_statement(link, _EXPRESSIONS)
    rows = await run_statement(link, _FUNCTIONS) if expressions else []
    functions = {oid: Function(*facts) for oid, *facts in rows}
    return [*dict.fromkeys(name for name, tree in expressions if may_call(tree, functions))]
