"""Finds the roles that could add code to a type while a statement of a restore runs.

A type's owner can add a check or a cast at any moment, and drop it again before anybody looks.
No lock on the type stops that, and a lock on the catalogs would stop clients' temporary tables.
So such a role counts as an owner of code, even if its type has none yet.
"""

from collections.abc import Sequence
from typing import Final

from flightmode.postgres.settings import RESTORER
from flightmode.postgres.sql.function_owners_query import RESOLVED
from flightmode.postgres.sql.row_transfer_session import DataSession

INCOMPLETE: Final = "flightmode_undo_incomplete"
"""The name of a dropped database while it is being filled.  It has no clients yet."""
LOCK_TYPES: Final = "LOCK pg_constraint, pg_cast, pg_attribute IN SHARE MODE"
"""It stops new changes of types.  It does not wait for one that is made, but not committed."""

_OWNERS: Final = f"""
SELECT DISTINCT r.oid::regrole::text FROM pg_type AS t
JOIN pg_roles AS r ON r.oid = {RESOLVED.format("typowner")}
WHERE t.oid = ANY (ARRAY{{}}::oid[]) AND NOT rolsuper AND rolname <> '{RESTORER}'
"""
_WRITES: Final = f"""
SELECT true FROM pg_stat_activity
WHERE datname = current_database() AND backend_xid IS NOT NULL AND usename <> '{RESTORER}'
"""
_PREPARED: Final = "SELECT true FROM pg_prepared_xacts WHERE database = current_database()"


async def find_type_owners(superuser: DataSession, types: Sequence[int]) -> frozenset[str]:
    """Return the ordinary roles that own these types.

    Ask outside of the restore's transaction.  Nobody else sees the types that it has created.
    """
    return frozenset(await superuser.query_column(_OWNERS.format(list(types))) if types else ())


async def has_uncommitted_changes(superuser: DataSession) -> bool:
    """Whether another role's transaction in this database has changes to commit."""
    # In this order, because a transaction can leave its session for the prepared ones.
    return bool(await superuser.query_value(_WRITES) or await superuser.query_value(_PREPARED))
