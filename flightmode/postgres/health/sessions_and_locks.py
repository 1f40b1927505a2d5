"""Looks at the primary's sessions and locks, and signals a session that is in the way."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final, LiteralString

from flightmode.errors import PostgresError
from flightmode.model.monitoring.first_aid import WRAPAROUND_AGE, RemedyKind, RemedyOutcome
from flightmode.model.postgres.postgres_activity import LockWait, PostgresActivity, PostgresSession, VacuumHorizon
from flightmode.polling import Poll
from flightmode.postgres.health.running_dumps import DUMP_PIDS
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import Connection, fetch_rows, is_on_postgres_database, open_local

_ASK_S: Final = 10.0
_OBEYS_S: Final = 5.0
_POLL_S: Final = 0.05

_SERVER: Final = """
SELECT pg_is_in_recovery(),
  current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
    - coalesce(current_setting('reserved_connections', true)::int, 0),
  max(age(datfrozenxid)), max(mxid_age(datminmxid))
FROM pg_database WHERE datconnlimit <> -2
"""
"""-2: a DROP DATABASE was cut off.  PostgreSQL ignores the age of such a database."""
_SESSIONS: Final = """
SELECT pid, coalesce(extract(epoch FROM backend_start) * 1000000, 0)::bigint,
  coalesce(backend_type, ''), coalesce(usename, ''), coalesce(datname, ''),
  coalesce(application_name, ''), coalesce(host(client_addr), ''), coalesce(state, ''),
  coalesce(extract(epoch FROM now() - state_change), 0)::float8,
  coalesce(extract(epoch FROM state_change) * 1000000, 0)::bigint,
  concat_ws(':', wait_event_type, wait_event),
  CASE WHEN state <> 'idle' THEN coalesce(query, '') ELSE '' END,
  CASE WHEN octet_length(query) >= pg_size_bytes(current_setting('track_activity_query_size')) - 4
    THEN coalesce(query_id, 0) ELSE 0 END
FROM pg_stat_activity
"""
"""The columns are the fields of `PostgresSession`."""
_WAITS: Final = """
SELECT pid, locktype, mode, extract(epoch FROM now() - waitstart)::float8,
  (extract(epoch FROM waitstart) * 1000000)::bigint, pg_blocking_pids(pid)
FROM (SELECT * FROM pg_locks WHERE NOT granted AND waitstart IS NOT NULL
      ORDER BY locktype = 'advisory', waitstart LIMIT 200) AS oldest
"""
"""Each call of `pg_blocking_pids` briefly stops the lock manager, so their number is limited."""
_HORIZON: Final = """
SELECT kind, name, database, age FROM (
  SELECT 'prepared', gid, database::text, age(transaction), 1 FROM pg_prepared_xacts
  UNION ALL SELECT 'slot', slot_name::text, '', greatest(age(xmin), age(catalog_xmin)), 2
    FROM pg_replication_slots
  UNION ALL SELECT 'session', pid::text, '', greatest(age(backend_xid), age(backend_xmin)),
      CASE WHEN age(backend_xid) >= coalesce(age(backend_xmin), 0) THEN 3 ELSE 4 END
    FROM pg_stat_activity WHERE backend_type <> 'autovacuum worker' AND query !~* '^vacuum'
) AS holders (kind, name, database, age, rank)
WHERE age IS NOT NULL ORDER BY age DESC, rank LIMIT 1
"""
"""Every new snapshot is as old as the oldest transaction, so `rank` decides a tie."""
_WRITE_LOCKS: Final = "FROM pg_locks WHERE locktype <> 'virtualxid' AND mode <> 'AccessShareLock'"
"""A write takes a stronger lock before it gets a transaction ID, and migration tools take an advisory lock."""
_READ_ONLY: Final = f"""
SELECT pid FROM pg_stat_activity
  WHERE (xact_start IS NOT NULL OR state = 'idle in transaction (aborted)') AND backend_xid IS NULL
EXCEPT SELECT pid {_WRITE_LOCKS}
EXCEPT SELECT pid FROM pg_stat_progress_copy
EXCEPT ({DUMP_PIDS})
"""
"""A transaction that has failed has no `xact_start`, but it holds its pooled connection until ROLLBACK."""

_SAME: Final = """
FROM pg_stat_activity AS one
WHERE pid = %s AND (extract(epoch FROM backend_start) * 1000000)::bigint = %s
  AND (extract(epoch FROM state_change) * 1000000)::bigint = %s AND NOT pg_is_in_recovery()
"""
"""A pid can be used again, and each new statement, transaction or state changes `state_change`."""
_STILL_READS: Final = f"{_SAME} AND backend_xid IS NULL AND NOT EXISTS (SELECT {_WRITE_LOCKS} AND pid = %s)"
"""The subquery does not depend on the row, so it runs first.  Thus the session is read last, just before the signal."""
_STILL_WAITS: Final = f"""{_SAME} AND EXISTS (
  SELECT FROM pg_locks WHERE pid = one.pid AND NOT granted
    AND (extract(epoch FROM waitstart) * 1000000)::bigint = %s)
"""
_STILL_BLOCKS: Final = f"""{_SAME} AND starts_with(state, 'idle in transaction') AND EXISTS (
  SELECT FROM pg_stat_activity AS other
  WHERE CASE WHEN other.wait_event_type = 'Lock' AND other.wait_event <> 'advisory'
    THEN one.pid = ANY (pg_blocking_pids(other.pid)) END)
"""


def _identify(session: PostgresSession) -> tuple[int, int, int]:
    """Return the parameters of `_SAME`."""
    return session.pid, session.started_us, session.state_us


class PrimarySessions:
    """Keeps one superuser connection, which still works when all others are taken.

    Its methods raise PostgresError.  Only one may run at a time.
    """

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._link: Connection | None = None

    async def read_activity(self) -> PostgresActivity | None:
        """Return what the server is doing, or None if it is a standby."""
        ((recovers, room, xid_age, multixact_age),) = await self._query(_SERVER)
        if recovers:
            return None
        sessions = [PostgresSession(*row) for row in await self._query(_SESSIONS)]
        if any(each.event.startswith("Lock:") and each.state_s >= 1 for each in sessions):
            waits = {
                pid: LockWait(kind, mode, for_s, since_us, tuple(blockers))
                for pid, kind, mode, for_s, since_us, blockers in await self._query(_WAITS)
            }
            dump_pids = {pid for (pid,) in await self._query(DUMP_PIDS)}
            sessions = [
                replace(session, wait=waits.get(session.pid), is_dump=session.pid in dump_pids) for session in sessions
            ]
        holders = await self._query(_HORIZON) if xid_age >= WRAPAROUND_AGE else []
        horizon = VacuumHorizon(*holders[0]) if holders else None
        return PostgresActivity(tuple(sessions), room, xid_age, multixact_age, horizon)

    async def cancel_statement(self, one: PostgresSession) -> RemedyOutcome:
        """Cancel the session's statement, if it still waits for the same lock."""
        since_us = 0 if one.wait is None else one.wait.since_us
        signal = f"SELECT pg_cancel_backend(pid) {_STILL_WAITS}"
        return await self._signal_and_wait(one, signal, since_us)

    async def terminate_session(self, one: PostgresSession) -> RemedyOutcome:
        """End the session, if it has stayed idle in its transaction and still blocks another."""
        return await self._signal_and_wait(one, f"SELECT pg_terminate_backend(pid) {_STILL_BLOCKS}")

    async def list_read_only_pids(self) -> frozenset[int]:
        """Return the sessions whose open transactions have only read, and are no dump."""
        return frozenset(pid for (pid,) in await self._query(_READ_ONLY))

    async def signal_read_only_sessions(
        self, kind: RemedyKind, sessions: Sequence[PostgresSession]
    ) -> list[RemedyOutcome]:
        """Cancel or end the sessions that still only read, and return the outcome for each.

        A pooled backend may serve another client at any moment.  So the statement that sends a
        signal checks the session and its locks once more.
        """
        function: LiteralString = "pg_cancel_backend" if kind is RemedyKind.CANCEL else "pg_terminate_backend"
        signal = f"SELECT {function}(pid) {_STILL_READS}"
        read_only_pids = await self.list_read_only_pids()
        outcomes = dict.fromkeys(sessions, RemedyOutcome.NEEDLESS)
        for session in sessions:
            if session.pid in read_only_pids and await self._query(signal, *_identify(session), session.pid) == [
                (True,)
            ]:
                outcomes[session] = RemedyOutcome.FAILED
        async for _ in Poll(_OBEYS_S, _POLL_S):
            for session, outcome in outcomes.items():
                if outcome is RemedyOutcome.FAILED and await self._has_moved_on(session):
                    outcomes[session] = RemedyOutcome.DONE
            if RemedyOutcome.FAILED not in outcomes.values():
                break
        return list(outcomes.values())

    async def _has_moved_on(self, session: PostgresSession) -> bool:
        return not await self._query(f"SELECT pid {_SAME}", *_identify(session))

    async def _signal_and_wait(self, one: PostgresSession, signal: LiteralString, *more: int) -> RemedyOutcome:
        """Signal the session, and wait until it has left its state.  A signal is only a request."""
        if await self._query(signal, *_identify(one), *more) != [(True,)]:
            return RemedyOutcome.NEEDLESS
        async for _ in Poll(_OBEYS_S, _POLL_S):
            if await self._has_moved_on(one):
                return RemedyOutcome.DONE
        return RemedyOutcome.FAILED

    async def _query(self, query: LiteralString, *values: int) -> list[tuple[Any, ...]]:
        if self._link is None:
            self._link = await open_local(self._config, within_s=_ASK_S)
        try:
            rows = await fetch_rows(self._link, query, values, within_s=_ASK_S)
        except PostgresError, asyncio.CancelledError:
            await self.close()
            raise
        if not is_on_postgres_database(self._link):
            await self.close()
        return rows

    async def close(self) -> None:
        """Close the connection.  The next call opens another."""
        link, self._link = self._link, None
        if link is not None:
            await link.close()
