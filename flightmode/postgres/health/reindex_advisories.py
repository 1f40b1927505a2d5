"""Finds the indexes that were built before a minor release whose notes ask for a REINDEX.

PostgreSQL does not record which release built an index.  So when the primary first runs with such a
fix, this notes the files of the indexes that it concerns.  A rebuild gives an index another file.
The note is the comment on one of our roles, so standbys, backups and pg_upgrade carry it along.
"""

import re
from dataclasses import dataclass
from typing import Final

from flightmode.postgres.roles import REMARK
from flightmode.postgres.settings import MONITOR, PostgresConfig
from flightmode.postgres.sql import non_utf8_names
from flightmode.postgres.sql.lock_timeout_session import open_short_session, query_rows

_OLDEST: Final = 15


@dataclass(frozen=True, slots=True)
class IndexFix:
    """A fix after which older indexes can give wrong answers until they are rebuilt."""

    name: str
    """It is stored, so it must never change."""
    minors: tuple[int, ...]
    """The first minor release with the fix, for 15, 16 and so on.  Later majors always have it."""
    concerns: str
    """A condition on one key of an index."""


FIXES: Final = (
    IndexFix("brin_nulls", (4,), "amname = 'brin'"),
    IndexFix("gist_split", (5, 1), "amname = 'gist'"),
    IndexFix("interval_dedup", (5, 1), "amname = 'btree' AND opcname = 'interval_ops'"),
    IndexFix("gin_split", (6, 2), "amname = 'gin'"),
    IndexFix("brin_bloom", (13, 9, 5), "amname = 'brin' AND opcname ~ '_bloom_ops$'"),
    IndexFix("ltree_overflow", (19, 15, 11, 6), "amname = 'btree' AND opcname = 'ltree_ops'"),
    IndexFix("gist_nan", (19, 15, 11, 6), "opcname IN ('gist_float4_ops', 'gist_float8_ops')"),
    IndexFix("bpchar_dedup", (20, 16, 12, 7), "amname = 'btree' AND is_unbounded_bpchar"),
    IndexFix("gin_vacuum", (20, 16, 12, 7), "amname = 'gin'"),
    IndexFix("trigram_union", (20, 16, 12, 7), "opcname = 'gist_trgm_ops'"),
)
"""From PostgreSQL's release notes.  Fixes that only make an index faster are left out."""

_NOTE: Final = f"coalesce(shobj_description(to_regrole('{MONITOR}'), 'pg_authid'), '')"
_IS_NOTED: Final = f"""relfilenode IN (
  SELECT unnest(string_to_array(substring({_NOTE} FROM 'files: ([0-9 ]*)'), ' ')::oid[]))"""
OUTDATED: Final = f"""
SELECT oid::regclass::text FROM pg_class WHERE relkind = 'i' AND {_IS_NOTED} ORDER BY 1
"""
"""The indexes of this database that still need their rebuild."""
_RELEASE: Final = f"SELECT current_setting('server_version_num')::int, {_NOTE}"
_OF_INITDB: Final = """
SELECT split_part(character_value, '.', 1)::int * 10000 + split_part(character_value, '.', 2)::int
FROM information_schema.sql_implementation_info, pg_database AS d
JOIN pg_shdescription AS note ON objoid = d.oid AND classoid = 'pg_database'::regclass
WHERE implementation_info_name = 'DBMS VERSION' AND character_value ~ '^[0-9]+[.][0-9]+[.]'
  AND datname = 'template0' AND note.xmin::text::bigint - d.xmin::text::bigint BETWEEN 0 AND 3
"""
"""The release that ran initdb.  There is no row if pg_upgrade has brought older indexes: initdb
writes the row of template0 just before its comment, and pg_upgrade writes that row again."""
_FILES: Final = f"""
SELECT DISTINCT relfilenode::bigint FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid
JOIN pg_am AS am ON am.oid = relam JOIN pg_attribute ON attrelid = indexrelid
JOIN pg_opclass AS o ON o.oid = indclass[attnum - 1], LATERAL (
  SELECT atttypid = 'bpchar'::regtype AND atttypmod < 0) AS key(is_unbounded_bpchar)
WHERE c.oid >= 16384 AND relkind = 'i' AND relpersistence <> 't' AND ({_IS_NOTED} OR $concerned)
"""


def list_fixes(version: int) -> list[IndexFix]:
    """Return the fixes that a server with this `server_version_num` has."""
    at, minor = version // 10000 - _OLDEST, version % 10000
    return [x for x in FIXES if at >= len(x.minors) or (at >= 0 and minor >= x.minors[at])]


async def record_outdated_indexes(config: PostgresConfig) -> None:
    """Bring the note up to date on a primary.  Raises PostgresError.

    Without a note, any release since initdb may have built the indexes.  A fix that the server
    lacks, as after a failover to an older node, leaves the note, and counts as new when it returns.
    """
    async with open_short_session(config) as link:
        ((version, note),) = await query_rows(link, _RELEASE)
        if noted := re.search(r"fixes: ([a-z_ ]*)", note):
            had = set(noted[1].split())
        else:
            had = {x.name for (first,) in await query_rows(link, _OF_INITDB) for x in list_fixes(first)}
    has = list_fixes(version)
    if noted and had == {each.name for each in has}:
        return
    concerned = " OR ".join(each.concerns for each in has if each.name not in had) or "false"
    files = set[int]()
    for database in await non_utf8_names.list_databases(config, templates=True):
        async with open_short_session(config, database) as link:
            rows = await query_rows(link, _FILES.replace("$concerned", concerned).encode())
        files.update(number for (number,) in rows)
    names, numbers = " ".join(each.name for each in has), " ".join(map(str, sorted(files)))
    text = f"{REMARK}; fixes: {names}; older index files: {numbers}"
    async with open_short_session(config) as link:
        await query_rows(link, f"COMMENT ON ROLE {MONITOR} IS '{text}'".encode())
