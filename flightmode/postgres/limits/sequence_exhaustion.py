"""Finds the integer columns that a sequence feeds, and computes how much of it is left."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.postgres.limits.unprivileged_reader_login import ROLE_TO_READ
from flightmode.postgres.sql.connection import Connection
from flightmode.postgres.sql.lock_timeout_session import query_rows

_SEQUENCES: Final = f"""
SELECT seqrelid, textsend(seqrelid::regclass::text), seqrelid::regclass::text,
  seqincrement, seqmin, seqmax, seqcycle, ({ROLE_TO_READ.format("seqrelid")}) AS reader
FROM pg_sequence JOIN pg_class ON oid = seqrelid WHERE relpersistence <> 't' ORDER BY reader
"""
_FEEDS: Final = r"""
SELECT objid, refobjid, refobjsubid FROM pg_depend
WHERE classid = 'pg_class'::regclass AND refclassid = 'pg_class'::regclass AND refobjsubid > 0
  AND objid IN (SELECT seqrelid FROM pg_sequence)
  AND (deptype = 'i' OR deptype = 'a' AND NOT EXISTS (
    SELECT FROM pg_attrdef WHERE adrelid = refobjid AND adnum = refobjsubid))
UNION ALL
SELECT refobjid, adrelid, adnum FROM pg_attrdef AS d
JOIN pg_depend ON classid = 'pg_attrdef'::regclass AND objid = d.oid
  AND refclassid = 'pg_class'::regclass AND refobjsubid = 0
WHERE CASE WHEN strpos(adbin::text, '{VAR ') = 0
  THEN pg_get_expr(adbin, 0) ~ '^\(*nextval\(''([^'']|'''')*''::regclass\)\)*(::[^ ]+)?$' END
"""
"""Identity columns, owners without a default, and defaults that are a plain `nextval`.

A default that computes something, such as `nextval(…) % 100`, may never overflow.  With a table as
its second argument, pg_get_expr would lock that table.
"""
_REFERENCES: Final = """
SELECT confrelid, unnest(confkey), conrelid, unnest(conkey) FROM pg_constraint WHERE contype = 'f'
"""
_COLUMNS: Final = b"""
SELECT attrelid, attnum, attlen, textsend(attrelid::regclass::text), textsend(quote_ident(attname)),
  coalesce(pg_partition_root(attrelid), attrelid)::regclass::text || '.' || quote_ident(attname),
  (SELECT relkind = 'r' FROM pg_class WHERE oid = attrelid)
  AND EXISTS (SELECT FROM pg_index WHERE indrelid = attrelid AND indisunique AND indisvalid
    AND indnkeyatts = 1 AND indkey[0] = attnum AND indpred IS NULL)
  AND NOT EXISTS (SELECT FROM pg_subscription_rel WHERE srrelid = attrelid),
  attrelid IN (
    SELECT coalesce(indrelid, stxrelid, 0) FROM pg_depend
    LEFT JOIN pg_index ON classid = 'pg_class'::regclass AND indexrelid = objid
    LEFT JOIN pg_statistic_ext AS s ON classid = 'pg_statistic_ext'::regclass AND s.oid = objid
    WHERE refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass)),
  EXISTS (SELECT FROM pg_class AS c JOIN pg_roles AS r ON r.oid = relowner
    WHERE c.oid = attrelid AND relrowsecurity AND (relforcerowsecurity OR rolsuper))
  OR EXISTS (SELECT FROM pg_depend
    WHERE classid = 'pg_class'::regclass AND objid = attrelid AND deptype = 'e'),
  (%s)
FROM unnest('{%s}'::oid[], '{%s}'::int2[]) AS wanted (relation, number)
JOIN pg_attribute ON attrelid = relation AND attnum = number
WHERE atttypid IN (SELECT oid FROM pg_type
  WHERE typoutput IN ('int2out'::regproc, 'int4out'::regproc, 'int8out'::regproc))
"""
"""A domain has the output function of its base type.  A subscriber's sequences lag by design.

The planner runs the functions in a table's indexes and statistics, and they may be another role's.
pg_depend lists all that are not built in.
"""
_TYPES: Final = {2: "smallint", 4: "integer", 8: "bigint"}

Place = tuple[int, int]
"""A table's OID, and the number of one of its columns."""


@dataclass(frozen=True, slots=True)
class IntegerColumn:
    """An integer column."""

    width: int
    """In bytes."""
    table_sql: bytes
    column_sql: bytes
    name: str
    unique: bool
    """Whether it has a unique index of its own, and gets its rows here."""
    runs_code: bool = False
    """Whether a query of its table can run a user's function."""
    is_guarded: bool = False
    """Whether its table has row security for its reader, or belongs to an extension."""
    reader: int | None = None
    """The role whose rights may query its table, if there is one."""


@dataclass(frozen=True, slots=True)
class SequenceUsage:
    """A sequence, and the columns that get its values."""

    oid: int
    sql: bytes
    """Its quoted name, in the connection's encoding."""
    name: str
    step: int
    least: int
    most: int
    cycles: bool
    narrowest: IntegerColumn | None = None
    """The narrowest column that it feeds, directly or through foreign keys."""
    key: IntegerColumn | None = None
    """A unique column that it feeds directly, and that the same role may query."""
    reader: int | None = None
    """The role whose rights may query it, if there is one."""
    unread_key: IntegerColumn | None = None
    """A unique column that it feeds directly, if none of them can be `key`."""

    def compute_capacity(self, last: int, *, called: bool) -> tuple[str, int, int] | None:
        """Return what limits it, how many values are used, and how many there are.

        None if it starts again before anything overflows.
        """
        least, most, what = self.least, self.most, f"the sequence {self.name}"
        if self.narrowest is not None:
            top = 2 ** (8 * self.narrowest.width - 1)
            least, most = max(least, -top), min(most, top - 1)
        narrowed = most < self.most if self.step > 0 else least > self.least
        if self.narrowest is not None and narrowed:
            kind = _TYPES[self.narrowest.width]
            what = f"the {kind} column {self.narrowest.name}, fed by {what}"
        elif self.cycles:
            return None
        elif self.narrowest is not None:
            what = f"{what}, which feeds {self.narrowest.name}"
        size = max(1, (most - least) // abs(self.step) + 1)
        left = (most - last if self.step > 0 else last - least) // abs(self.step) + (not called)
        return what, min(size, max(0, size - left)), size


async def read_sequences(link: Connection) -> list[SequenceUsage]:
    """Read a database's sequences from its catalogs, without locking any.  Raises PostgresError."""
    sequences = await query_rows(link, _SEQUENCES)
    if not sequences:
        return []
    fed, referring = defaultdict[int, list[Place]](list), defaultdict[Place, list[Place]](list)
    for sequence, table, number in await query_rows(link, _FEEDS):
        fed[sequence].append((table, number))
    for table, number, other, other_number in await query_rows(link, _REFERENCES):
        referring[table, number].append((other, other_number))
    reached = {oid: _follow_foreign_keys(places, referring) for oid, places in fed.items()}
    wanted = list({place for places in reached.values() for place in places})
    arrays = tuple(b",".join(b"%d" % place[at] for place in wanted) for at in (0, 1))
    query = _COLUMNS % (ROLE_TO_READ.format("attrelid").encode(), *arrays)
    columns = {(row[0], row[1]): IntegerColumn(*row[2:]) for row in await query_rows(link, query)}
    found = []
    for oid, sql, name, step, least, most, cycles, reader in sequences:
        every = (columns[place] for place in reached.get(oid, ()) if place in columns)
        keys = [columns[x] for x in fed.get(oid, ()) if x in columns and columns[x].unique]
        key = next((x for x in keys if reader and x.reader == reader and not x.runs_code), None)
        unread = keys[0] if keys and key is None else None
        narrowest = min(every, key=lambda each: each.width, default=None)
        found.append(SequenceUsage(oid, sql, name, step, least, most, cycles, narrowest, key, reader, unread))
    return found


def _follow_foreign_keys(places: Sequence[Place], referring: Mapping[Place, Sequence[Place]]) -> list[Place]:
    """Return these columns, and all that refer to them through any number of foreign keys."""
    found, seen = list(places), set(places)
    for place in found:
        new = set(referring.get(place, ())) - seen
        seen |= new
        found.extend(sorted(new))
    return found
