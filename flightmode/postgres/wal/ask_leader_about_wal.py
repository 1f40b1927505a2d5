"""What a standby that lacks WAL asks of its leader's server.  Implements `refilling.UpstreamServer`."""

from typing import Final

from psycopg import sql

from flightmode.errors import PostgresError
from flightmode.model.wal.lsn import Lsn
from flightmode.polling import Poll
from flightmode.postgres.datadir.initdb_clone_rewind import connect_to_peer, query_peer
from flightmode.postgres.settings import MONITOR, REPLICATION, PostgresConfig, member_slot_name
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import GONE_ALREADY, THERE_ALREADY, run_idempotent_ddl

_ANSWER_S: Final = 5.0
_SIZE_S: Final = 60.0
"""The size query stats every file."""
_POLL_S: Final = 0.05
_RENEW: Final = ((queries.DROP_OWN_SLOT, GONE_ALREADY), (queries.CREATE_OWN_SLOT, THERE_ALREADY))


class LeaderQueries:
    """The queries that a standby with missing WAL sends to the server of `member`."""

    def __init__(self, config: PostgresConfig, member: str) -> None:
        self._config, self._member = config, member

    async def read_timeline(self) -> int:
        ((_, written),) = await query_peer(self._config, self._member, queries.TIMELINES, _ANSWER_S)
        return int(written)

    async def recreate_slot(self) -> Lsn:
        """Recreate this node's slot.

        If the leader's agent creates it first, that one serves as well.
        """
        config, member, name = self._config, self._member, member_slot_name(self._config.name)
        async with connect_to_peer(config, member, REPLICATION, replication="true") as source:
            for text, done in _RENEW:
                query = sql.SQL(text).format(sql.Identifier(name))
                await run_idempotent_ddl(source, query, done=done, within_s=_ANSWER_S)
        # A new slot is visible a moment before it retains WAL.
        async for _ in Poll(_ANSWER_S, _POLL_S):
            held = dict(await query_peer(config, member, queries.RESERVED, _ANSWER_S, role=MONITOR))
            if name in held:
                return Lsn.parse(held[name])
        raise PostgresError(f"could not recreate the slot {name} on {member}")

    async def database_bytes(self) -> int:
        rows = await query_peer(self._config, self._member, queries.SIZE, _SIZE_S, role=MONITOR)
        return int(rows[0][0])


__all__ = ["LeaderQueries"]
