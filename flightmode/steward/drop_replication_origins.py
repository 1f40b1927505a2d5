"""The leader's duty `origins`: drops the replication origins of version 0.2.0, and their functions.

A cluster has them if it was restored from a backup of that time, or if something has blocked their removal.
"""

from typing import Final

import structlog

from flightmode.errors import PostgresError
from flightmode.postgres.replication_origins import ReplicationOrigins

_log = structlog.get_logger("steward.origins")

NAME: Final = "origins"
EVERY_S: Final = 60.0


class OriginsRemoval:
    """Drops the origins, and then the functions in each database.  What is blocked is left for the next call."""

    def __init__(self, server: ReplicationOrigins) -> None:
        self._server = server
        self._clean: set[int] = set()
        """The OIDs of the databases that have no functions."""
        self._started = ""
        """When the server started.  After a restart it may have been rewound or restored, and have them again."""
        self._refusals: dict[str, str] = {}

    async def remove(self) -> None:
        """Raises PostgresError.  Nothing is removed while a session holds an origin, since it calls the functions."""
        inventory = await self._server.read_inventory()
        if inventory is None:
            return
        if inventory.has_origins or inventory.started != self._started:
            self._clean.clear()
        self._started = inventory.started
        if inventory.has_origins:
            if not await self._server.drop_unless_in_use():
                _log.info("the replication origins of version 0.2.0 stay, because a session is using one")
                return
            _log.info("dropped the replication origins of version 0.2.0")
        await self._drop_functions(inventory.databases)

    async def _drop_functions(self, databases: dict[int, str]) -> None:
        self._clean &= databases.keys()
        refusals = {}
        for oid, name in databases.items():
            if oid in self._clean:
                continue
            try:
                current_oid, count = await self._server.drop_functions(name)
            except PostgresError as failure:
                refusals[name] = failure.message
                if self._refusals.get(name) != failure.message:
                    _log.warning("can't drop the functions of version 0.2.0 yet", database=name, why=failure.message)
                continue
            self._clean.add(current_oid)
            if count:
                _log.info("dropped the functions of version 0.2.0", database=name, count=count)
        self._refusals = refusals
