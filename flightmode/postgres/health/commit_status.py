"""Checks once after each start that a standby knows the commits that its primary knows (S9).

The files in pg_xact have no checksums, and NUL bytes in them mean "not committed".  A standby with such a file starts
and streams, but does not see committed rows.  A crash leaves NUL bytes too, so only the primary can tell them apart.
"""

import asyncio
from typing import Final

import structlog

from flightmode.errors import PostgresError, ServerRefusedConnection, SourceNotReady
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView
from flightmode.model.postgres.server_failure import FailureStage, ServerFailure
from flightmode.postgres.datadir.initdb_clone_rewind import connect_to_peer
from flightmode.postgres.settings import REWIND, PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.process.background_tasks import start_reported_task

_log = structlog.get_logger("postgres.commit_status")

_ANSWER_S: Final = 60.0
_LONGEST_WAIT_S: Final = 60.0
_BAD_FILE: Final = ("XX", "58")
_NEXT_ID: Final = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint"
_HORIZON: Final = """
SELECT system_identifier, received_tli, pg_snapshot_xmin(pg_current_snapshot())::text::bigint
FROM pg_control_system() LEFT JOIN pg_stat_wal_receiver ON true"""
"""The standby has replayed the end of each transaction before its horizon."""
_SAMPLE_COMMITS: Final = """
SELECT system_identifier, ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int, ARRAY(
    SELECT id FROM generate_series(greatest(next_id - ids, 3), %s::bigint - 1, least(ids / 50000, 4000) | 1) AS id
    WHERE pg_xact_status(id::text::xid8) = 'committed')::text
FROM pg_control_system(), (
    SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint AS next_id, max(age(datfrozenxid)) AS ids
    FROM pg_database) AS unfrozen"""
"""It samples about 50,000 of the IDs that rows can still have, and at least eight in each page of pg_xact."""
_FIRST_MISSING: Final = (
    "SELECT min(id) FROM unnest(%s::bigint[]) AS id WHERE pg_xact_status(id::text::xid8) <> 'committed'"
)
"""The status is NULL if pg_xact was truncated meanwhile."""


async def find_missing_commit(config: PostgresConfig, primary: str, until_id: int = 0) -> str | None:
    """Describe a commit that the local standby has replayed but does not know.  Raises PostgresError if unknown."""
    async with local_connection(config) as standby, connect_to_peer(config, primary, REWIND) as source:
        ((*own_timeline, horizon),) = await fetch_rows(standby, _HORIZON, within_s=_ANSWER_S)
        ((*timeline, commits),) = await fetch_rows(source, _SAMPLE_COMMITS, (horizon,), within_s=_ANSWER_S)
        if timeline != own_timeline:
            # After a fork, one ID may stand for two different transactions.
            raise SourceNotReady(f"this standby does not receive the timeline of {primary}")
        try:
            ((missing,),) = await fetch_rows(standby, _FIRST_MISSING, (commits,), within_s=_ANSWER_S)
        except ServerRefusedConnection as refusal:
            if not refusal.sqlstate.startswith(_BAD_FILE):
                raise
            return f"pg_xact is damaged: {refusal.message.splitlines()[0]}"
    if missing is None and horizon < until_id:
        raise SourceNotReady(f"transaction {horizon} is still open, so later ones can't be compared yet")
    return None if missing is None else f"pg_xact is damaged: it lacks the commit of transaction {missing}"


class CommitStatusCheck:
    """Runs the check in the background, so that neither an observation nor a failover waits for it."""

    def __init__(self) -> None:
        self.failure: ServerFailure | None = None
        self._task: asyncio.Task[None] | None = None
        self._checked: tuple[str, str] | None = None

    def follow_server(self, config: PostgresConfig, server: PostgresView, started: str) -> None:
        """Begin a check when the server that has `started` at this time first streams from its primary."""
        is_streaming = server.receiver is not None and server.receiver.streaming
        if server.run is PostgresRunState.PRIMARY:
            self.cancel()
            self.failure = None
        elif is_streaming and server.following is not None and self._checked != (started, server.following):
            self.cancel()
            self._checked = (started, server.following)
            self._task = start_reported_task(self._check(config, server.following))

    async def _check(self, config: PostgresConfig, primary: str) -> None:
        wait_s = 0.25
        until_id = 0
        while True:
            try:
                if not until_id:
                    async with local_connection(config) as standby:
                        ((until_id,),) = await fetch_rows(standby, _NEXT_ID, within_s=_ANSWER_S)
                damage = await find_missing_commit(config, primary, until_id)
                break
            except PostgresError as error:
                if wait_s >= _LONGEST_WAIT_S:
                    _log.warning("could not compare pg_xact with the primary's", why=str(error))
            await asyncio.sleep(wait_s)
            wait_s = min(2 * wait_s, _LONGEST_WAIT_S)
        if damage is not None:
            self.failure = ServerFailure(FailureStage.COMMIT_STATUS, damage)

    def cancel(self) -> None:
        """End a running check without waiting for it."""
        if self._task is not None:
            self._task.cancel()

    async def close(self) -> None:
        """End a running check, and wait until its connections are closed."""
        self.cancel()
        if self._task is not None:
            await asyncio.gather(self._task, return_exceptions=True)
