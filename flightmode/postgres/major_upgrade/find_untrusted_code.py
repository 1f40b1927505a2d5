"""Finds the application's code that pg_upgrade would run as the superuser.

pg_upgrade creates the schema as the superuser.  PostgreSQL then simplifies the expressions of
generated columns, of partition keys, and of some checks.  It does the same with those of
indexes and statistics, when it plans the check of a foreign key or attaches an index.  It calls
each immutable function whose arguments are constant.  And it checks a domain for each value that
it reads: in a constant, a partition's bound, or the statistics.

`disable_user_functions.py` makes every such call fail, so these queries only name it beforehand.
A disabled function is never inlined, so its body does not matter.
The exception is a domain's check.  It may call a built-in function that runs SQL, and those can't
be disabled.  So `find_unsafe_domains` allows only what is known to be harmless.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from flightmode.postgres.major_upgrade.disable_user_functions import IS_IMMUTABLE_MEANWHILE
from flightmode.postgres.sql.connection import Connection
from flightmode.postgres.sql.function_owners_query import build_code_owner_query
from flightmode.postgres.sql.temporary_role import run_statement

_DOMAIN_CHECKS: Final = """
SELECT c.tableoid, c.oid, typowner FROM pg_constraint AS c JOIN pg_type AS t ON t.oid = contypid
WHERE c.oid >= 16384 AND contype = 'c'"""
_DOMAINS: Final = f"""{build_code_owner_query(_DOMAIN_CHECKS, writes=True)}
SELECT DISTINCT current_database() || '.' || contypid::regtype FROM code_owner
JOIN pg_roles AS r ON r.oid = role JOIN pg_constraint AS c ON c.oid = root
WHERE NOT rolsuper
UNION SELECT current_database() || '.' || contypid::regtype FROM pg_constraint AS c
JOIN pg_depend ON (classid, objid) = (c.tableoid, c.oid) JOIN (
  SELECT p.tableoid, p.oid, other.proowner FROM pg_proc AS p JOIN pg_proc AS other USING (proname, pronamespace)
  UNION ALL SELECT o.tableoid, o.oid, other.oprowner FROM pg_operator AS o
  JOIN pg_operator AS other USING (oprname, oprnamespace)
) AS namesake (class, id, role) ON (class, id) = (refclassid, refobjid)
WHERE contypid <> 0 AND role NOT IN (SELECT oid FROM pg_roles WHERE rolsuper) ORDER BY 1
"""
"""The check is parsed again, so each function or operator of the same name counts too.  Such an
operator, or such a function's default, could be a built-in function that runs SQL."""
_THEIRS: Final = """theirs AS MATERIALIZED (
  SELECT p.* FROM pg_proc AS p JOIN pg_roles AS r ON r.oid = proowner WHERE NOT rolsuper)"""
_SIMPLIFIED: Final = """needed (root, own, class, id) AS (
  SELECT oid, conrelid, tableoid, oid FROM pg_constraint WHERE contype = 'c' AND oid >= 16384
  UNION SELECT root, own, refclassid, refobjid FROM needed
  JOIN pg_depend ON (classid, objid) = (class, id) WHERE (id, refobjid) <> (root, own)
), expression (name, tree) AS (
  SELECT adrelid::regclass || '.' || quote_ident(attname), adbin FROM pg_attrdef
  JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated <> ''
  UNION ALL SELECT partrelid::regclass::text, partexprs FROM pg_partitioned_table
  UNION ALL SELECT indexrelid::regclass::text, indexprs FROM pg_index
  UNION ALL SELECT indexrelid::regclass::text, indpred FROM pg_index
  UNION ALL SELECT stxnamespace::regnamespace || '.' || quote_ident(stxname), stxexprs
  FROM pg_statistic_ext
  UNION ALL SELECT conrelid::regclass || '.' || quote_ident(conname), conbin FROM pg_constraint
  WHERE conrelid <> 0 AND (conrelid IN (SELECT inhrelid FROM pg_inherits)
    OR oid IN (SELECT root FROM needed WHERE class = 'pg_class'::regclass)))"""
"""A check is simplified only if it comes after its table.  pg_dump does that to an inherited one,
and to one that needs a table, because that may be a loop."""
_EXPRESSIONS: Final = rf"""
WITH RECURSIVE {_SIMPLIFIED} SELECT current_database() || '.' || name, tree::text FROM expression
WHERE tree::text ~ 'funcid \d{{5}}' ORDER BY 1
"""
_TAKES_ANY: Final = "EXISTS (SELECT FROM pg_type WHERE typtype = 'p' AND oid = ANY (p.proargtypes))"
_DETOURS: Final = rf"""detour (function, mark, node) AS MATERIALIZED (
  SELECT theirs.oid, 'funcid ' || p.oid || '\M', '' FROM pg_proc AS p
  JOIN theirs USING (proname, pronamespace) WHERE p.oid <> theirs.oid AND {_TAKES_ANY}
  UNION SELECT theirs.oid, ':opno ' || o.oid || '\M', '' FROM theirs
  JOIN pg_operator AS other ON other.oprcode = theirs.oid
  JOIN pg_operator AS o ON o.oid <> other.oid JOIN pg_proc AS p ON p.oid = o.oprcode
  WHERE o.oprnegate = other.oid
    OR (o.oprname, o.oprnamespace) = (other.oprname, other.oprnamespace) AND {_TAKES_ANY}
  UNION SELECT theirs.oid, 'type(id)? ' || t.oid || '\M', 'COERCEVIAIO|CONVERTROWTYPE' FROM theirs
  JOIN pg_cast ON castfunc = theirs.oid JOIN pg_type AS t ON t.oid >= 16384
    AND (typtype = 'd' OR ARRAY[t.oid, typelem] && ARRAY[castsource, casttarget])
  WHERE NOT EXISTS (SELECT FROM pg_type WHERE oid IN (castsource, casttarget) AND typtype = 'd'))"""
"""The functions that an expression with this `mark` and this `node` may reach without naming them.

The expression is parsed again, so a newer overload or cast can take the place of the stored one.
And NOT turns an operator into its negator.  PostgreSQL ignores the casts of domains.
"""
_INDIRECT: Final = f"""
WITH RECURSIVE {_THEIRS}, {_SIMPLIFIED}, {_DETOURS}
SELECT format('%s.%s (%s)', current_database(), name, function::regprocedure) FROM (
  SELECT name, function FROM detour JOIN expression ON tree::text ~ mark AND tree::text ~ node
  UNION SELECT conrelid::regclass || '.' || quote_ident(conname), castfunc
  FROM pg_constraint, unnest(conkey, confkey) AS pair (here, there), pg_attribute AS a,
    pg_attribute AS b, pg_type AS t, pg_cast
  WHERE (a.attrelid, a.attnum, b.attrelid, b.attnum) = (conrelid, here, confrelid, there)
    AND t.oid = a.atttypid AND t.oid <> b.atttypid AND (t.oid = castsource OR typtype = 'd')
    AND castcontext = 'i' AND castfunc IN (SELECT oid FROM theirs)
) AS reached ORDER BY 1
"""
"""The second part finds the foreign keys whose check needs a cast."""
_ESTIMATORS: Final = f"""
WITH {_THEIRS} SELECT oid FROM theirs
WHERE oid IN (SELECT oprcode FROM pg_operator UNION ALL SELECT rngsubdiff FROM pg_range) LIMIT 1
"""
_FUNCTIONS: Final = rf"""
WITH {_THEIRS}, {_DETOURS}
SELECT oid::text, {IS_IMMUTABLE_MEANWHILE}, tree IS NOT NULL AND (
  EXISTS (SELECT FROM theirs AS other WHERE tree ~ ('funcid ' || other.oid || '\M'))
  OR EXISTS (SELECT FROM detour WHERE tree ~ mark AND tree ~ node))
FROM theirs AS p, LATERAL (SELECT p.proargdefaults::text) AS defaults (tree)
"""
_TOKEN: Final = re.compile(r"[{}]|(?:\\.|[^\s{}()\\])+", re.DOTALL)


@dataclass(frozen=True, slots=True)
class UntrustedFunction:
    """A function of an ordinary role."""

    is_immutable: bool
    calls_another: bool
    """Its defaults may call such a function too."""


@dataclass(slots=True)
class _ExpressionNode:
    """A node of a stored expression: its kind and fields as words, and the nodes below it."""

    words: list[str] = field(default_factory=list)
    below: list[_ExpressionNode] = field(default_factory=list)

    def read_field(self, *names: str) -> str:
        pairs = zip(self.words, self.words[1:], strict=False)
        return next((value for name, value in pairs if name in names), "")

    @property
    def function_oid(self) -> str:
        return self.read_field(":funcid", ":opfuncid")


def _parse_nodes(tree: str) -> Iterator[_ExpressionNode]:
    path = [_ExpressionNode()]
    for token in _TOKEN.findall(tree):
        if token == "{":
            path.append(_ExpressionNode())
            path[-2].below.append(path[-1])
        elif token == "}":
            yield path.pop()
        else:
            path[-1].words.append(token)


def may_call_functions(tree: str, functions: Mapping[str, UntrustedFunction]) -> bool:
    """Whether simplifying an expression may call one of these functions, given by OID.  Pure.

    An argument with a column counts as not constant.  The rehearsal finds the exceptions, such as `id + NULL`.
    """
    varying = set[int]()
    for node in _parse_nodes(tree):
        kind, called = node.words[0], functions.get(node.function_oid)
        varies = [id(each) in varying for each in node.below]
        if called and (called.calls_another or (called.is_immutable and not any(varies))):
            return True
        if kind == "VAR" or any(varies):
            varying.add(id(node))
    return False


async def find_unsafe_domains(link: Connection) -> list[str]:
    """Name the domains whose checks run an ordinary role's code.  Raises PostgresError."""
    return [name for (name,) in await run_statement(link, _DOMAINS)]


async def find_constant_calls(link: Connection) -> list[str]:
    """Name the expressions whose creation may run an ordinary role's code.  Raises the same."""
    expressions = await run_statement(link, _EXPRESSIONS)
    rows = await run_statement(link, _FUNCTIONS) if expressions else []
    functions = {oid: UntrustedFunction(*facts) for oid, *facts in rows}
    return [*dict.fromkeys(name for name, tree in expressions if may_call_functions(tree, functions))]


async def find_indirect_calls(link: Connection) -> list[str]:
    """Name what may reach an ordinary role's function without naming it.  Raises the same."""
    return [name for (name,) in await run_statement(link, _INDIRECT)]


async def has_untrusted_estimators(link: Connection) -> bool:
    """Whether the planner may call an ordinary role's function on statistics.  Raises the same.

    It does so for operators and ranges, when it plans the check of a foreign key.
    """
    return bool(await run_statement(link, _ESTIMATORS))
