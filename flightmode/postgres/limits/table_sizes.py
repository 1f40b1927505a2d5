"""Measures the files of all relations, and finds the table to which files belong.  It locks no table."""

import os
import shlex
from collections import Counter, defaultdict
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import quote

from flightmode.model.text.printable import escape_unprintable
from flightmode.postgres.settings import SUPERUSER, PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows
from flightmode.postgres.sql.lock_timeout_session import open_short_session

_ANSWER_S: Final = 30.0
_DATABASE: Final = "SELECT namesend(datname), datname FROM pg_database WHERE oid = %s::oid AND datallowconn"
_TABLES_OF_FILES: Final = """
SELECT c.relfilenode, coalesce(pg_partition_root(owner.oid)::oid, owner.oid)
FROM pg_class AS c LEFT JOIN pg_index ON indexrelid = c.oid
JOIN pg_class AS heap ON heap.oid = coalesce(indrelid, c.oid)
LEFT JOIN pg_depend ON heap.relkind = 't' AND classid = 'pg_class'::regclass AND objid = heap.oid AND deptype = 'i',
LATERAL (SELECT coalesce(refobjid, heap.oid) AS oid) AS owner
WHERE c.relfilenode = ANY (%s::oid[])
"""
"""An index belongs to its table, TOAST data to its owner, and a partition to the root of its tree."""
_TABLE: Final = """
WITH RECURSIVE tables AS (
  SELECT oid, reltoastrelid FROM pg_class WHERE oid = %s::oid
  UNION ALL SELECT c.oid, c.reltoastrelid FROM tables JOIN pg_inherits ON inhparent = tables.oid
    JOIN pg_class AS c ON c.oid = inhrelid AND c.relispartition
), heaps AS (SELECT oid FROM tables UNION ALL SELECT reltoastrelid FROM tables)
SELECT quote_ident(nspname), quote_ident(relname), relkind = 'p',
  relkind IN ('r', 'p') AND nspname <> 'pg_catalog'
    AND NOT EXISTS (SELECT FROM pg_trigger JOIN tables ON tables.oid = tgrelid WHERE tgtype & 32 <> 0)
    AND NOT EXISTS (SELECT FROM pg_constraint JOIN tables ON tables.oid = confrelid
      WHERE conrelid NOT IN (SELECT oid FROM tables)),
  ARRAY(SELECT relfilenode FROM pg_class WHERE oid IN (
    SELECT oid FROM heaps UNION ALL SELECT indexrelid FROM pg_index JOIN heaps ON heaps.oid = indrelid))
FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace WHERE c.oid = %s::oid
"""
"""A foreign key makes TRUNCATE fail, and a trigger on TRUNCATE (32) would run its owner's code as the superuser."""


@dataclass(frozen=True, slots=True)
class TableFiles:
    """A table, with the files of its indexes, TOAST data and partitions."""

    name: str
    """Its schema, name and database, safe to print."""
    file_nodes: tuple[int, ...]
    truncate_command: str
    """Empty if a plain TRUNCATE would fail, or be unsafe."""


def measure_relation_files(data_dir: Path) -> dict[int, Counter[int]]:
    """Return the bytes of each relation on the data's disk, by database OID and file node.  Raises OSError."""
    sizes: dict[int, Counter[int]] = defaultdict(Counter)
    for directory in (*data_dir.glob("base/[0-9]*"), *data_dir.glob("pg_tblspc/*/PG_*/[0-9]*")):
        # A database may be dropped meanwhile.
        with suppress(FileNotFoundError):
            if directory.name.isdecimal() and directory.stat().st_dev == data_dir.stat().st_dev:
                _add_file_sizes(directory, sizes[int(directory.name)])
    return dict(sizes)


def _add_file_sizes(directory: Path, sizes: Counter[int]) -> None:
    with os.scandir(directory) as entries:
        for entry in entries:
            # 16384.1 is the second gigabyte of 16384.  Its maps, such as 16384_fsm, are negligible.
            file_node = entry.name.partition(".")[0]
            if file_node.isdecimal():
                try:
                    sizes[int(file_node)] += entry.stat().st_size
                except FileNotFoundError:
                    continue


async def find_heaviest_table(
    config: PostgresConfig, database_oid: int, bytes_by_file_node: Mapping[int, int]
) -> TableFiles | None:
    """Return the table that has the most of these bytes, or None if no committed table has any.

    Raises PostgresError.
    """
    async with open_short_session(config) as link:
        databases = await fetch_rows(link, _DATABASE, (database_oid,), within_s=_ANSWER_S)
    if not databases:
        return None
    raw_database, database = databases[0]
    async with open_short_session(config, os.fsdecode(raw_database)) as link:
        bytes_by_table = Counter[int]()
        for file_node, oid in await fetch_rows(link, _TABLES_OF_FILES, (list(bytes_by_file_node),), within_s=_ANSWER_S):
            bytes_by_table[oid] += bytes_by_file_node[file_node]
        if not bytes_by_table:
            return None
        ((oid, _),) = bytes_by_table.most_common(1)
        tables = await fetch_rows(link, _TABLE, (oid, oid), within_s=_ANSWER_S)
    if not tables:
        return None
    schema, table, is_partitioned, can_truncate, file_nodes = tables[0]
    name = f"{escape_identifier(schema)}.{escape_identifier(table)}"
    # Without ONLY, it would also empty the tables that inherit from this one.
    statement = f"TRUNCATE {name}" if is_partitioned else f"TRUNCATE ONLY {name}"
    command = _build_psql_command(config, raw_database, statement) if can_truncate else ""
    return TableFiles(f"{name} in database {escape_unprintable(database)}", tuple(file_nodes), command)


def escape_identifier(quoted: str) -> str:
    """Write a result of `quote_ident` so that it survives a terminal, and the backticks around a command."""
    if quoted.isprintable() and "`" not in quoted:
        return quoted
    escaped = (char if char.isprintable() and char not in "`\\" else f"\\+{ord(char):06X}" for char in quoted)
    return f"U&{''.join(escaped)}"


def _build_psql_command(config: PostgresConfig, database: bytes, statement: str) -> str:
    """Return a command for root that runs the statement, also while clients can only read."""
    server = f"host={quote(str(config.socket_dir))}&port={config.port}&options=-csearch_path%3D"
    url = f"postgresql://{SUPERUSER}@/{quote(database, safe='')}?{server}"
    return shlex.join(("runuser", "-u", config.user, "--", "psql", url, "-c", f"BEGIN READ WRITE; {statement}; COMMIT"))
