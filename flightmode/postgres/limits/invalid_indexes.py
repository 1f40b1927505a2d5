"""Finds the invalid indexes of a database that nobody is building, and says how to repair each.  It locks no table."""

from dataclasses import dataclass
from typing import Final

from flightmode.postgres.limits.table_sizes import escape_identifier
from flightmode.postgres.sql.connection import Connection
from flightmode.postgres.sql.lock_timeout_session import query_rows

_INVALID: Final = r"""
WITH here AS (SELECT oid FROM pg_database WHERE datname = current_database())
SELECT indexrelid, quote_ident(nspname), quote_ident(relname), relkind = 'I',
  NOT indislive OR relname ~ '_cc(new|old)\d*$', indisunique, indisready
FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid JOIN pg_namespace AS n ON n.oid = relnamespace
WHERE CASE WHEN NOT indisvalid AND relpersistence <> 't' THEN
  NOT EXISTS (SELECT FROM pg_stat_progress_create_index
    WHERE indcheckxmin OR datid = (TABLE here) AND (index_relid = indexrelid
      OR relkind = 'I' AND indrelid IN (SELECT pg_partition_ancestors(relid))))
  AND indexrelid NOT IN (SELECT relation FROM pg_locks
    WHERE locktype = 'relation' AND database = (TABLE here) AND mode = 'ShareUpdateExclusiveLock' AND granted)
  END AND NOT indisvalid
ORDER BY indisunique DESC, indexrelid LIMIT 20
"""
"""It reads pg_index once, and the rest only for an invalid index.

REINDEX and DROP INDEX, when CONCURRENTLY, lock each index that they work on.  A partitioned index is invalid while
those of its partitions are built.  `indcheckxmin` marks the indexes that a major upgrade rebuilds one after another.
"""


@dataclass(frozen=True, slots=True)
class InvalidIndex:
    """An index that no query uses."""

    oid: int
    schema: str
    """Quoted, as `name` is."""
    name: str
    is_partitioned: bool
    is_leftover: bool
    """Whether an interrupted REINDEX or DROP INDEX has left it."""
    is_unique: bool
    is_ready: bool
    """Whether writes keep it up to date."""

    def describe(self, where: str) -> str:
        """Say what is wrong, and what to type.  `where` names the database."""
        name = f"{escape_identifier(self.schema)}.{escape_identifier(self.name)}"
        invalid = f"The {'unique ' * self.is_unique}index {name} {where} is invalid"
        if self.is_partitioned:
            duplicates = ", and may get duplicates" * self.is_unique
            return (
                f"{invalid}: some partitions lack it{duplicates}. "
                f"Build it on each, and run `ALTER INDEX {name} ATTACH PARTITION NEW_INDEX`."
            )
        if self.is_leftover:
            return f"{invalid}: an interrupted REINDEX or DROP has left it. Run `DROP INDEX CONCURRENTLY {name}`."
        harm = "no query uses it"
        if self.is_unique:
            harm += ", and older rows may be duplicates" if self.is_ready else ", and it enforces nothing"
        return f"{invalid}: {harm}. Run `REINDEX INDEX CONCURRENTLY {name}`."


async def read_invalid_indexes(link: Connection) -> list[InvalidIndex]:
    """Return up to 20 invalid indexes, the unique ones first.  Raises PostgresError."""
    return [InvalidIndex(*row) for row in await query_rows(link, _INVALID)]
