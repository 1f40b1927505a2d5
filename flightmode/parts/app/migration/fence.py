"""Keeps two runs of a migration from overlapping, although the machine of the first may only be paused.

PostgreSQL's advisory locks decide that, and no clock does:

1. One guard at a time has the *run lock*.  It loses the lock with its connection, which the server closes after
   `SILENCE_S` without a query.
2. Each session takes the shared *session lock*.  That also pins it to one server connection in the proxy.
3. A guard that has got the run lock ends all sessions of earlier runs, and then takes its own *token lock*.
4. After step 2, a session checks that its guard still has that token, and stops otherwise.  So a later guard finds
   every session that may write in step 3.

A guard whose sessions have begun never takes the run lock again, because what its tool has read may be out of date.
"""

import secrets
from typing import Any, Final

from psycopg import AsyncConnection, Error

SILENCE_S: Final = 20
"""After this time, the server closes an idle guard's connection.  TCP's keepalive detects a dead machine sooner."""
_RUN: Final = 0x464D_4D01
_SESSION: Final = _RUN + 1
_TOKEN: Final = _RUN + 2
_LOCKS: Final = "FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND objsubid = 2 AND granted"
TAKE_RUN_LOCK: Final = f"""SELECT oid::int FROM pg_catalog.pg_database
WHERE CASE WHEN datname = pg_catalog.current_database() THEN pg_catalog.pg_try_advisory_lock({_RUN}, 0) END"""
"""Returns no row if another guard has the lock.  Otherwise it returns the database's OID, the session lock's key."""
LIMIT_SILENCE: Final = f"SET idle_session_timeout = '{SILENCE_S}s'"
END_SESSIONS: Final = f"""SELECT pg_catalog.pg_terminate_backend(pid)
{_LOCKS} AND classid = {_SESSION} AND objid::int = %s"""
TAKE_TOKEN: Final = f"SELECT pg_catalog.pg_advisory_lock({_TOKEN}, %s::int)"
HEARTBEAT: Final = "SELECT"
ENTER: Final = f"""SELECT pg_catalog.pg_advisory_lock_shared({_SESSION}, ({{key}})::int);
SELECT EXISTS (SELECT {_LOCKS} AND classid = {_TOKEN} AND objid = {{token}})"""
ON_PRIMARY: Final = {b"flightmode.target": b"primary", b"flightmode.stale_ok": b"off"}
"""The startup parameters of each session.  Step 3 would miss one on a standby, which can write after a promotion."""


class MigrationFence:
    """One guard's locks.  The run lock and the token belong to the connection that watches the server."""

    def __init__(self) -> None:
        self.is_waiting = False
        """Whether another guard had the run lock at the last try."""
        self._holder: AsyncConnection[Any] | None = None
        self._entry = ""
        self._is_used = False

    @property
    def is_open(self) -> bool:
        """Whether this guard has taken its token."""
        return self._holder is not None

    async def maintain(self, connection: AsyncConnection[Any]) -> None:
        """Keep the locks, or try to take them.  Raises psycopg.Error."""
        if connection is self._holder:
            await connection.execute(HEARTBEAT)
        elif not self._is_used:
            self._holder = None
            await self._take_locks(connection)

    def admit_session(self) -> str:
        """Return the query with which a session takes its lock.  The session may begin only if the result is true."""
        self._is_used = True
        return self._entry

    async def is_lost(self) -> bool:
        """Whether the connection with the locks has ended since a session was admitted."""
        if self._holder is None or not self._is_used:
            return False
        try:
            await self._holder.execute(HEARTBEAT)
        except Error:
            return True
        return False

    async def _take_locks(self, connection: AsyncConnection[Any]) -> None:
        await connection.execute(LIMIT_SILENCE)
        row = await (await connection.execute(TAKE_RUN_LOCK)).fetchone()
        self.is_waiting = row is None
        if row is None:
            return
        # An earlier run's session may still commit until its lock is gone, so the next call checks again.
        if await (await connection.execute(END_SESSIONS, row)).fetchone():
            return
        token = secrets.randbits(31)
        await connection.execute(TAKE_TOKEN, [token])
        self._holder = connection
        self._entry = ENTER.format(key=row[0], token=token)
