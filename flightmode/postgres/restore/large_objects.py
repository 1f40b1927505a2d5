"""Brings back the large objects that restored rows point to, under their old numbers."""

from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from string.templatelib import Template
from typing import Final

from flightmode.model.text.plural import join_first_names
from flightmode.postgres.restore.unprivileged_session import Restorer
from flightmode.postgres.sql.row_transfer_session import DataSession
from flightmode.postgres.sql.templates import render_sql

_SHOWN: Final = 10
ALL: Final = "SELECT oid FROM pg_largeobject_metadata"
_DIGESTS: Final = """
SELECT m.oid, (SELECT sum(
  ('x' || left(encode(sha256(int4send(pageno) || data), 'hex'), 15))::bit(60)::bigint
) FROM pg_largeobject WHERE loid = m.oid) FROM pg_largeobject_metadata AS m WHERE oid = ANY ({})
"""
_OWNERS: Final = """
SELECT lomowner::regrole::text, oid FROM pg_largeobject_metadata WHERE oid = ANY ({})
"""
_GRANTS: Final = """
SELECT format('GRANT %s ON LARGE OBJECT %s TO %s%s;', privilege_type, string_agg(oid::text, ', '),
  CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
  CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END)
FROM pg_largeobject_metadata, aclexplode(lomacl) WHERE oid = ANY ({}) AND grantee <> lomowner
GROUP BY privilege_type, grantee, is_grantable
"""
_COMMENTS: Final = """
SELECT format('COMMENT ON LARGE OBJECT %s IS %L', objoid, description) FROM pg_description
WHERE classoid = 'pg_largeobject'::regclass AND objoid = ANY ({})
"""


@dataclass(frozen=True, slots=True)
class LargeObjects:
    """The large objects that are gone today.  `file` has their contents."""

    file: Path
    by_owner: dict[str, list[int]] = field(default_factory=dict)
    comments: tuple[str, ...] = ()
    grants: tuple[str, ...] = ()
    """Each may fail by itself, because its role may be gone."""

    @property
    def count(self) -> int:
        return sum(map(len, self.by_owner.values()))


def format_first_oids(numbers: Collection[int]) -> str:
    """List the first few numbers."""
    return join_first_names([str(each) for each in sorted(numbers)], _SHOWN)


def _format_oid_array(numbers: Iterable[int]) -> str:
    return f"'{{{','.join(map(str, numbers))}}}'::oid[]"


def _build_pointers_query(table: str) -> Template:
    """Lists the columns of the type `oid`, of a domain over it such as `lo`, and of their arrays."""
    return t"""
WITH RECURSIVE pointer (type, is_array) AS (
  SELECT 'oid'::regtype::oid, false
  UNION SELECT oid, is_array OR typbasetype <> type
  FROM pointer JOIN pg_type ON typbasetype = type OR (typelem = type AND NOT is_array)
)
SELECT quote_ident(attname), is_array FROM pg_attribute JOIN pointer ON type = atttypid
WHERE attrelid = {table}::regclass AND attnum > 0
"""


async def find_referenced(old: DataSession, table: str, rows: str) -> set[int]:
    """Return the large objects that some rows point to.  `rows` has the columns of `table`."""
    found = set[int]()
    for column, is_array in await old.query(_build_pointers_query(table)):
        value = f"unnest({column})" if is_array else column
        found.update(await old.query_column(f"{ALL} WHERE oid IN (SELECT {value} FROM {rows})"))
    return found


async def find_changed(old: DataSession, today: DataSession, numbers: Collection[int]) -> list[int]:
    """Return those that exist today with other contents."""
    now = dict(await today.query(_DIGESTS.format(_format_oid_array(numbers))))
    then = await old.query(_DIGESTS.format(_format_oid_array(now)))
    return [number for number, digest in then if now[number] != digest]


async def export_missing_objects(
    old: DataSession, today: DataSession, numbers: Collection[int], room: Path
) -> LargeObjects:
    """Export those of these large objects that don't exist today."""
    kept = await today.query_column(f"{ALL} WHERE oid = ANY ({_format_oid_array(numbers)})")
    gone, file = _format_oid_array(set(numbers) - set(kept)), room / "large-objects"
    by_owner = defaultdict[str, list[int]](list)
    for owner, number in await old.query(_OWNERS.format(gone)):
        by_owner[owner].append(number)
    if not by_owner:
        return LargeObjects(file)
    pages = f"SELECT * FROM pg_largeobject WHERE loid = ANY ({gone})"
    await old.query(t"COPY ({pages:raw}) TO {file}")
    comments, grants = [await old.query_column(each.format(gone)) for each in (_COMMENTS, _GRANTS)]
    return LargeObjects(file, dict(by_owner), tuple(comments), tuple(grants))


async def create_large_objects(restorer: Restorer, objects: LargeObjects) -> None:
    """Create and fill them.  Those of a dropped role belong to the superuser."""
    every = _format_oid_array(n for numbers in objects.by_owner.values() for n in numbers)
    # An undo may bring back a table and a row that point to the same one.
    there = set(await restorer.session.query_column(f"{ALL} WHERE oid = ANY ({every})"))
    for owner, wanted in objects.by_owner.items():
        numbers = set(wanted) - there
        # A later change of the owner would need one lock for each object.
        create = f"SELECT count(lo_create(number)) FROM unnest({_format_oid_array(numbers)}) AS number"
        await restorer.run_privileged(create, role=owner if await restorer.find_role(owner) else None)
    if objects.by_owner:
        is_new = f"loid <> ALL ({_format_oid_array(there)})"
        fill = render_sql(t"COPY pg_largeobject FROM {objects.file} WHERE {is_new:raw}")
        await restorer.run_privileged(fill, *objects.comments)
