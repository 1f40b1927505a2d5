"""Logs in to read a user's sequences and keys, with no more than their owner's rights.

A query of a relation can run the user's code: its name may lead to a view by then.  An owner's
password is unknown, so each owner gets a reader, which is a member of that role.  Readers stay,
because creating one every minute would write WAL on an idle cluster.
"""

import hmac
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

from psycopg import sql

from flightmode.errors import ServerRefusedConnection
from flightmode.postgres.settings import MONITOR, READERS, PostgresConfig
from flightmode.postgres.sql import scram_verifier
from flightmode.postgres.sql.connection import Connection
from flightmode.postgres.sql.lock_timeout_session import POLITE, query_rows
from flightmode.postgres.sql.login import connect_with_raw_names
from flightmode.postgres.sql.queries import LOCK_ROLES, UNLOCK_ROLES
from flightmode.postgres.system.password_files import OWN, read_password

LogIn = Callable[[int], Awaitable[Connection | None]]
"""Returns the session that reads for the role with this OID, or None if no connection is free.
Raises PostgresError."""

ROLE_TO_READ: Final = """
SELECT reads FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
JOIN pg_database AS d ON datname = current_database()
JOIN pg_roles AS owner ON owner.oid = relowner
JOIN pg_roles AS names ON names.oid = CASE nspowner
  WHEN 'pg_database_owner'::regrole THEN datdba ELSE nspowner END,
LATERAL (SELECT CASE WHEN owner.rolsuper THEN 'pg_read_all_data'::regrole::oid
  ELSE relowner END AS reads) AS chosen
WHERE c.oid = {} AND pg_has_role(names.oid, relowner, 'USAGE')
  AND relowner <> 'pg_database_owner'::regrole
  AND has_database_privilege(reads, d.oid, 'CONNECT')
  AND has_schema_privilege(reads, n.oid, 'USAGE') AND has_table_privilege(reads, c.oid, 'SELECT')
  AND NOT (relrowsecurity AND (relforcerowsecurity OR owner.rolsuper))
"""
"""Selects the role whose reader may query a relation, or nothing.

The owner of its schema can give its name to something else, so that role must have the rights of
the relation's owner anyway.  No reader joins a superuser.
"""
_PREFIX: Final = "flightmode_reader_"
_VERIFIER: Final = """
SELECT rolpassword FROM pg_authid AS me WHERE rolname = {name} AND rolcanlogin
  AND rolvaliduntil IS NULL AND NOT EXISTS (SELECT FROM pg_auth_members WHERE roleid = me.oid)
  AND ARRAY(SELECT roleid FROM pg_auth_members WHERE member = me.oid ORDER BY roleid <> {owner})
    = ARRAY[{owner}, to_regrole({group})]::oid[]
"""
"""A role of that name counts only as we make it.  A member of it would get the owner's rights."""
_CREATE: Final = """
DO $$ DECLARE unused regrole; BEGIN
  IF to_regrole({group}) IS NULL THEN EXECUTE format('CREATE ROLE %I', {group}); END IF;
  FOR unused IN SELECT member FROM pg_auth_members JOIN pg_roles ON pg_roles.oid = member
    WHERE starts_with(rolname, {prefix}) GROUP BY member HAVING count(*) = 1
  LOOP
    BEGIN EXECUTE format('DROP ROLE %s', unused);
    EXCEPTION WHEN dependent_objects_still_exist THEN CONTINUE; END;
  END LOOP;
  EXECUTE format('DROP ROLE IF EXISTS %I', {name});
  EXECUTE format('CREATE ROLE %I LOGIN PASSWORD %L IN ROLE %I, %s',
    {name}, {verifier}, {group}, {owner}::oid::regrole);
  EXECUTE format('ALTER ROLE %I SET log_statement = none', {name});
  EXECUTE format('ALTER ROLE %I SET pg_stat_statements.track = none', {name});
  IF current_setting('server_version_num')::int >= 170000 THEN
    EXECUTE format('ALTER ROLE %I SET event_triggers = off', {name});
  END IF;
END $$
"""
"""It also drops the readers of owners that are gone.  A login trigger that writes would refuse a
reader, whose session is read-only."""
_RENEW: Final = "ALTER ROLE {role} PASSWORD {verifier}"
"""Anybody may grant something to a reader, and then it can't be dropped."""
_HAS_ROOM: Final = """
SELECT (datconnlimit < 0 OR datconnlimit > (SELECT count(*) FROM pg_stat_activity
    WHERE datid = d.oid AND backend_type IN ('client backend', 'walsender')))
  AND (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend')
    < current_setting('max_connections')::int
    - current_setting('superuser_reserved_connections')::int
    - coalesce(current_setting('reserved_connections', true)::int, 0)
FROM pg_database AS d WHERE datname = current_database()
"""
"""Unlike the superuser, a reader needs one of the connections that the application may use."""
_OPTIONS: Final = (
    "-c search_path=pg_catalog -c role=none -c row_security=off -c statement_timeout=20s "
    "-c default_transaction_read_only=on -c default_transaction_isolation=read\\ committed "
    "-c idle_session_timeout=0 -c client_encoding="
)


@asynccontextmanager
async def open_reader_logins(config: PostgresConfig, database: str, superuser: Connection) -> AsyncIterator[LogIn]:
    """Yield a function that logs readers in.  One session is open at a time."""
    current: dict[int, Connection] = {}

    async def log_in(owner: int) -> Connection | None:
        if owner not in current:
            current.clear()
            await sessions.aclose()
            if await query_rows(superuser, _HAS_ROOM) != [(True,)]:
                return None
            name, secret = await _ensure_reader_role(config, superuser, owner)
            options = _OPTIONS + (superuser.info.parameter_status("client_encoding") or "UTF8")
            link = await connect_with_raw_names(config, os.fsencode(database), name, options, secret)
            sessions.push_async_callback(link.close)
            await query_rows(link, POLITE)
            current[owner] = link
        return current[owner]

    async with AsyncExitStack() as sessions:
        yield log_in


async def _ensure_reader_role(config: PostgresConfig, superuser: Connection, owner: int) -> tuple[str, str]:
    """Create an owner's reader unless it exists, and return its name and password.

    The password follows from that of the monitor, so the next primary knows it too.
    """
    name = f"{_PREFIX}{owner}"
    try:
        key = read_password(config, OWN[MONITOR]).encode()
    except OSError as error:
        raise ServerRefusedConnection(f"the password of {MONITOR} can't be read: {error}") from None
    secret = hmac.new(key, name.encode(), "sha256").hexdigest()
    words = {"name": name, "owner": owner, "group": READERS, "prefix": _PREFIX}
    found = await query_rows(superuser, sql.SQL(_VERIFIER).format(**words).as_bytes())
    if not (found and scram_verifier.matches_password(found[0][0], secret)):
        change = sql.SQL(_RENEW if found else _CREATE).format(
            **words, role=sql.Identifier(name), verifier=scram_verifier.make_verifier(secret)
        )
        await query_rows(superuser, f"{LOCK_ROLES}; {change.as_string()}; {UNLOCK_ROLES}".encode())
    return name, secret
