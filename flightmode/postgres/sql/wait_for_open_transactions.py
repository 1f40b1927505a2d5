"""Waits for open transactions before a planned stop.

A client gets a short time to finish, because one that is idle in a transaction delays all others.
A commit gets longer: it waits for the disk or the standby, which the stop needs too.  A stop during
a commit would leave the client unsure whether it has committed.
"""

import asyncio
from collections.abc import Callable
from typing import Final, LiteralString

from flightmode.polling import Poll
from flightmode.postgres.port import QUIET_S
from flightmode.postgres.sql.connection import Connection, fetch_rows

COMMITS_S: Final = 3.0
_ANSWERS_S = 5.0
_POLL_S = 0.005

_AT_WORK: Final = """
SELECT EXISTS (
  SELECT FROM pg_stat_activity
  WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()
    AND state <> 'idle' AND application_name <> 'flightmode'
)
"""
# Only older transactions count: clients that bypass the proxies begin new ones all the time.
# A statement that commits by itself shows only in its wait event (WAL… or, from 17 on, Wal…).
_COMMITTING: Final = r"""
SELECT EXISTS (
  SELECT FROM pg_stat_activity
  WHERE backend_type = 'client backend' AND state = 'active' AND application_name <> 'flightmode'
    AND xact_start < %s
    AND (wait_event ~* '^(syncrep|wal)' OR query ~* '^\s*(commit|end)\M')
)
"""


async def wait_for_transactions(connection: Connection, within_s: float, held: Callable[[], bool]) -> None:
    """See `Postgres.wait_for_transactions`."""
    if await _poll_until_quiet(connection, within_s, held, _AT_WORK):
        return
    ((now,),) = await fetch_rows(connection, "SELECT now()", within_s=_ANSWERS_S)
    await _poll_until_quiet(connection, COMMITS_S, held, _COMMITTING, now)


async def _poll_until_quiet(
    connection: Connection, within_s: float, held: Callable[[], bool], query: LiteralString, *values: object
) -> bool:
    """Poll until the query has found no session for `QUIET_S`.  Return False after `within_s`.

    That time lets a statement arrive that a proxy has already sent.  It is not needed once the
    proxies have said that there is none.
    """
    now_s = asyncio.get_running_loop().time
    busy_s = now_s()
    async for _ in Poll(within_s, _POLL_S, late_try=False, now_s=now_s):
        was_held = held()
        if (await fetch_rows(connection, query, values, within_s=_ANSWERS_S))[0][0]:
            busy_s = now_s()
        elif was_held or now_s() - busy_s >= QUIET_S:
            return True
    return False
