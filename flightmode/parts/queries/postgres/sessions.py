"""Lists the sessions of the local server, and stops one."""

from dataclasses import replace
from typing import Final

import structlog

from flightmode.errors import PostgresError, RequestRefused
from flightmode.first_aid.mask_sql import mask_sql_values
from flightmode.model.postgres.running_queries import NodeQueries, RunningQuery, StopAction, StopOutcome
from flightmode.parts.queries.rules.stop_refusals import check_may_stop
from flightmode.polling import Poll
from flightmode.postgres.health.running_dumps import DUMP_PIDS
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import Connection, fetch_rows, local_connection

_log = structlog.get_logger("api")

_WITHIN_S: Final = 2.0
_STOP_TIMEOUT_S: Final = 2.0
"""Less than the five seconds that the command waits."""
_POLL_S: Final = 0.05

_STATEMENT_US: Final = "coalesce(extract(epoch FROM query_start) * 1000000, 0)::bigint"
_TRANSACTION_US: Final = "coalesce(extract(epoch FROM coalesce(xact_start, state_change)) * 1000000, 0)::bigint"
_SESSIONS: Final = f"""
SELECT pid, coalesce(backend_type, ''), coalesce(usename, ''), coalesce(datname, ''),
  coalesce(application_name, ''), coalesce(state, ''),
  greatest(extract(epoch FROM now() - state_change), 0)::float8, extract(epoch FROM now() - xact_start)::float8,
  concat_ws(':', wait_event_type, wait_event), backend_xid IS NOT NULL, coalesce(query, ''),
  {_STATEMENT_US}, {_TRANSACTION_US}
FROM pg_stat_activity WHERE pid <> pg_backend_pid() ORDER BY coalesce(xact_start, state_change), pid
"""
"""The columns are the fields of `RunningQuery`."""
_BLOCKERS: Final = """
SELECT pid, pg_blocking_pids(pid)
FROM (SELECT pid FROM pg_stat_activity WHERE wait_event_type = 'Lock' ORDER BY state_change LIMIT 200) AS oldest
"""
"""Each call of `pg_blocking_pids` briefly stops the lock manager, so their number is limited."""

_SAME_STATEMENT: Final = f"FROM pg_stat_activity WHERE pid = %s AND state = 'active' AND {_STATEMENT_US} = %s"
_SAME_TRANSACTION: Final = f"FROM pg_stat_activity WHERE pid = %s AND {_TRANSACTION_US} = %s"
"""The proxy gives a session to another client after each transaction, so the pid alone does not name the work."""
_NO_COMMIT_WAITS: Final = "wait_event IS DISTINCT FROM 'SyncRep'"
_CANCEL: Final = f"""
SELECT pg_cancel_backend(pid) {_SAME_STATEMENT} AND {_NO_COMMIT_WAITS}
  AND (backend_xid IS NULL OR wait_event_type = 'Lock')
"""
_TERMINATE: Final = f"SELECT pg_terminate_backend(pid) {_SAME_TRANSACTION} AND {_NO_COMMIT_WAITS}"
"""Both repeat those conditions of `check_may_stop` that can change in a moment."""


async def list_queries(config: PostgresConfig) -> NodeQueries:
    """Return the sessions that work, have a transaction open, or block another.  Raises PostgresError."""
    async with local_connection(config) as link:
        ((is_standby,),) = await fetch_rows(link, "SELECT pg_is_in_recovery()", within_s=_WITHIN_S)
        sessions = await _read_sessions(link)
        blockers = dict(await fetch_rows(link, _BLOCKERS, within_s=_WITHIN_S))
    blocking_pids = {pid for pids in blockers.values() for pid in pids}
    listed = (
        replace(
            session,
            statement=mask_sql_values(session.statement),
            blocked_by=tuple(sorted(set(blockers.get(session.pid, ())))),
        )
        for session in sessions
        if session.pid in blocking_pids or _is_busy(session)
    )
    return NodeQueries("standby" if is_standby else "primary", tuple(listed))


def _is_busy(session: RunningQuery) -> bool:
    """Replication is always active, and a parallel worker repeats the statement of its leader."""
    return session.state not in ("", "idle") and session.kind not in ("walsender", "parallel worker")


async def _read_sessions(link: Connection) -> list[RunningQuery]:
    """Return all sessions, with statements that are not masked yet."""
    sessions = [RunningQuery(*row) for row in await fetch_rows(link, _SESSIONS, within_s=_WITHIN_S)]
    dump_pids = {pid for (pid,) in await fetch_rows(link, DUMP_PIDS, within_s=_WITHIN_S)}
    return [replace(session, is_dump=session.pid in dump_pids) for session in sessions]


async def stop_session(config: PostgresConfig, pid: int, action: StopAction, began_us: int) -> StopOutcome:
    """Signal a session that is still in the same statement or transaction, and wait until it has stopped.

    Raises RequestRefused or PostgresError, both only if no signal was sent.
    """
    is_cancel = action is StopAction.CANCEL
    same_work = _SAME_STATEMENT if is_cancel else _SAME_TRANSACTION
    async with local_connection(config) as link:

        async def is_still_there() -> bool:
            return bool(await fetch_rows(link, f"SELECT pid {same_work}", (pid, began_us), within_s=_WITHIN_S))

        session = next((session for session in await _read_sessions(link) if session.pid == pid), None)
        if session is None or not await is_still_there():
            return StopOutcome.NEEDLESS
        check_may_stop(session, action)
        try:
            signals = await fetch_rows(link, _CANCEL if is_cancel else _TERMINATE, (pid, began_us), within_s=_WITHIN_S)
            if signals != [(True,)]:
                if await is_still_there():
                    text = f"session {pid} was left alone, because it has just begun to write or to commit"
                    raise RequestRefused(text, hint="flightmode queries")
                return StopOutcome.NEEDLESS
            async for _ in Poll(_STOP_TIMEOUT_S, _POLL_S):
                if not await is_still_there():
                    return StopOutcome.DONE
        except PostgresError as failure:
            _log.warning("could not see whether a session has stopped", pid=pid, why=failure.message)
    return StopOutcome.UNKNOWN
