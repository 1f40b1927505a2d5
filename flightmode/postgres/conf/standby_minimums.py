"""Settings that must not be lower on a standby than on its primary.

PostgreSQL refuses to start such a standby (manual, 27.4.3).  To lower one, the primary restarts
first.  A standby keeps the old value until it has replayed that change.
"""

import asyncio
from collections.abc import Mapping
from typing import Final

from flightmode.postgres.datadir import controldata
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import Connection, fetch
from flightmode.postgres.system import commands
from flightmode.postgres.system.run import run

_PRINTED: Final = {
    "max_connections": "max_connections setting",
    "max_worker_processes": "max_worker_processes setting",
    "max_wal_senders": "max_wal_senders setting",
    "max_prepared_transactions": "max_prepared_xacts setting",
    "max_locks_per_transaction": "max_locks_per_xact setting",
}
"""Maps each setting to its label in the output of pg_controldata."""


def told(control: str) -> dict[str, int]:
    """Return the primary's values from the output of pg_controldata.  Pure."""
    fields = controldata.fields(control)
    return {name: int(fields[line]) for name, line in _PRINTED.items() if line in fields}


def too_low(wanted: Mapping[str, int], floors: Mapping[str, int]) -> dict[str, int]:
    """Return the minimums that exceed the wanted values.  Pure."""
    return {name: floor for name, floor in floors.items() if wanted[name] < floor}


async def of(config: PostgresConfig) -> dict[str, int]:
    """Return the settings that a standby needs higher than its files have them.

    Raises PostgresCommandFailed.
    """
    floors = told(await run(config, commands.controldata(config)))
    asked = await asyncio.gather(*(run(config, commands.setting(config, name)) for name in floors))
    wanted = {name: int(answer) for name, answer in zip(floors, asked, strict=True)}
    return too_low(wanted, floors)


async def outgrown(config: PostgresConfig, connection: Connection, within_s: float) -> bool:
    """Whether this standby has paused replay because a setting on its primary was raised.

    If it were promoted in this state, it would shut down (manual, 27.4.3).  Raises PostgresError.
    """
    ((halted,),) = await fetch(connection, queries.REPLAY_HALTED, within_s=within_s)
    if not halted:
        return False
    rows = await fetch(connection, queries.EFFECTIVE, (list(_PRINTED),), within_s=within_s)
    running = {str(row[0]): int(row[1]) for row in rows}
    return bool(too_low(running, told(await run(config, commands.controldata(config)))))
