"""The first steps on a new primary: awaiting its promotion, and preparing it for standbys."""

import asyncio
import time

import structlog

from flightmode.errors import PostgresError
from flightmode.postgres import roles
from flightmode.postgres.datadir import timeline_history
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import Connection, fetch_rows, local_connection
from flightmode.postgres.sql.end_queries_blocking_promotion import USUAL_PROMOTION_S
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread

_log = structlog.get_logger("postgres.promotion")

_ACT_S = 5.0
_POLL_S = 0.004


async def await_promotion(connection: Connection, answers_s: float) -> None:
    """Return when recovery has ended, or after a moment.  The next observation shows which.

    These queries cost far less than a round of the loop, so they can run more often.
    """
    until_s, woken = time.monotonic() + USUAL_PROMOTION_S, False
    try:
        while time.monotonic() < until_s:
            await asyncio.sleep(_POLL_S)
            if not (await fetch_rows(connection, queries.RECOVERS, within_s=answers_s))[0][0]:
                return
            if not woken:
                woken = bool(await fetch_rows(connection, queries.WAKE_RECOVERY, within_s=answers_s))
    except PostgresError as failure:
        _log.info("not waiting for the promotion", why=str(failure))


async def create_roles_and_slots(config: PostgresConfig, slots: tuple[str, ...]) -> str:
    """See `Postgres.create_roles_and_slots`.  Returns the postmaster's start time."""
    async with local_connection(config) as connection:
        await roles.ensure_postgres_database(connection)
        # Jobs run one at a time, so a wait for a user's transaction would block all others.
        await fetch_rows(connection, queries.STATEMENTS_END, within_s=_ACT_S)
        await roles.sync_replication_slots(connection, slots)
        ((told, written),) = await fetch_rows(connection, queries.TIMELINES, within_s=_ACT_S)
        await run_in_thread(timeline_history.sync_placeholders, config, written)
        if told != written:
            # pg_rewind compares control files, so ours must show the new timeline.  This comes
            # before the roles, which a promoted server has from its predecessor.
            await fetch_rows(connection, queries.STATEMENTS_LAST, within_s=_ACT_S)
            await fetch_rows(connection, queries.CHECKPOINT, within_s=None)
            await fetch_rows(connection, queries.STATEMENTS_END, within_s=_ACT_S)
        await roles.ensure_roles(connection, config)
        return str((await fetch_rows(connection, queries.STARTED, within_s=_ACT_S))[0][0])
