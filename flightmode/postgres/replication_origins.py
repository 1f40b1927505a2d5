"""Drops the replication origins that version 0.2.0 stored in a cluster, and their functions.

Its proxies marked each commit with one of them.  A backup of such a cluster still has both.
"""

import os
from dataclasses import dataclass
from typing import Final

from flightmode.errors import ServerRefusedConnection
from flightmode.postgres.replication_origin_limit import ORIGINS
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.postgres.sql.lock_timeout_session import open_short_session, query_rows

_ANSWER_S: Final = 10.0

_NAMES: Final = [f"{prefix}{number}" for prefix in ("flightmode_proxy_", "flightmode_") for number in range(ORIGINS)]
"""The release e7cd0cbe used the shorter prefix."""
_IS_OUR_ORIGIN: Final = f"roname = ANY (ARRAY{_NAMES})"
_INVENTORY: Final = f"""
SELECT pg_is_in_recovery(), pg_postmaster_start_time()::text,
  EXISTS (SELECT FROM pg_replication_origin WHERE {_IS_OUR_ORIGIN})
"""
_DATABASES: Final = """
SELECT oid::int8, namesend(datname) FROM pg_database
WHERE datallowconn AND datconnlimit <> -2 ORDER BY datistemplate, oid
"""
_DROP: Final = f"""
DO $$
DECLARE origin text;
BEGIN
  LOCK pg_replication_origin IN EXCLUSIVE MODE;
  FOR origin IN SELECT roname FROM pg_replication_origin JOIN pg_replication_origin_status ON local_id = roident
    WHERE {_IS_OUR_ORIGIN}
  LOOP
    PERFORM pg_replication_origin_session_setup(origin);
    PERFORM pg_replication_origin_session_reset();
  END LOOP;
  PERFORM pg_replication_origin_drop(roname) FROM pg_replication_origin WHERE {_IS_OUR_ORIGIN};
END $$
"""
"""The loop fails if a session holds an origin.  It comes first, because a drop that is rolled back still erases the
origin's position, which names its owner."""
_IN_USE: Final = frozenset({"55006", "55P03"})
"""The SQLSTATEs of an origin that a session holds, and of the lock under which a session takes one."""
_IS_OUR_FUNCTION: Final = """pronamespace = 'pg_catalog'::regnamespace
  AND proname IN ('flightmode_take_origin', 'flightmode_set_token', 'flightmode_leave_origin',
    'flightmode_mark_table_lock', 'flightmode_find_table_lock', 'flightmode_trusts_origin')"""
_LIST_FUNCTIONS: Final = f"""
SELECT oid::int8, ARRAY(SELECT p.oid::regprocedure::text FROM pg_proc AS p WHERE {_IS_OUR_FUNCTION})
FROM pg_database WHERE datname = current_database()
"""


@dataclass(frozen=True, slots=True)
class OriginInventory:
    """What a primary has."""

    started: str
    """When its postmaster started."""
    has_origins: bool
    databases: dict[int, str]
    """The databases that accept connections, by OID.  The names are kept like file names."""


class ReplicationOrigins:
    """The origins of the local server.  Every call can raise PostgresError."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config

    async def read_inventory(self) -> OriginInventory | None:
        """Return what the server has, or None if it is a standby."""
        async with local_connection(self._config) as link:
            ((is_standby, started, has_origins),) = await fetch_rows(link, _INVENTORY, within_s=_ANSWER_S)
            rows = await fetch_rows(link, _DATABASES, within_s=_ANSWER_S)
        databases = {oid: os.fsdecode(name) for oid, name in rows}
        return None if is_standby else OriginInventory(started, has_origins, databases)

    async def drop_unless_in_use(self) -> bool:
        """Drop all origins and return True, or drop none because a session is using one."""
        async with open_short_session(self._config) as link:
            try:
                await query_rows(link, _DROP.encode())
            except ServerRefusedConnection as refusal:
                if refusal.sqlstate not in _IN_USE:
                    raise
                return False
        return True

    async def drop_functions(self, database: str) -> tuple[int, int]:
        """Return the OID of the database that has this name now, and how many functions were dropped.

        A function on which a user's object depends stays.  Its error is raised after the others are dropped.
        """
        refusals = []
        async with open_short_session(self._config, database) as link:
            ((oid, signatures),) = await query_rows(link, _LIST_FUNCTIONS)
            for signature in signatures:
                try:
                    await query_rows(link, f"DROP FUNCTION IF EXISTS pg_catalog.{signature}".encode())
                except ServerRefusedConnection as refusal:
                    refusals.append(refusal)
        if refusals:
            raise refusals[0]
        return int(oid), len(signatures)
