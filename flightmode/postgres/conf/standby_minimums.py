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
from flightmode.postgres.sql.connection import Connection, fetch_rows
from flightmode.postgres.system import build_program_argv
from flightmode.postgres.system.run_program import run_as_postgres

_PRINTED: Final = {
    "max_connections": "max_connections setting",
    "max_worker_processes": "max_worker_processes setting",
    "max_wal_senders": "max_wal_senders setting",
    "max_prepared_transactions": "max_prepared_xacts setting",
    "max_locks_per_transaction": "max_locks_per_xact setting",
}
"""Maps each setting to its label in the output of pg_controldata."""


def parse_primary_minimums(control: str) -> dict[str, int]:
    """Return the primary's values from the output of pg_controldata.  Pure."""
    fields = controldata.parse_fields(control)
    return {name: int(fields[line]) for name, line in _PRINTED.items() if line in fields}


def find_unmet_minimums(wanted: Mapping[str, int], floors: Mapping[str, int]) -> dict[str, int]:
    """Return the minimums that exceed the wanted values.  Pure."""
    return {name: floor for name, floor in floors.items() if wanted[name] < floor}


async def read_unmet_minimums(config: PostgresConfig) -> dict[str, int]:
    """Return the settings that a standby needs higher than its files have them.

    Raises PostgresCommandFailed.
    """
    floors = parse_primary_minimums(await run_as_postgres(config, build_program_argv.controldata_argv(config)))
    asked = await asyncio.gather(
        *(run_as_postgres(config, build_program_argv.show_setting_argv(config, name)) for name in floors)
    )
    wanted = {name: int(answer) for name, answer in zip(floors, asked, strict=True)}
    return find_unmet_minimums(wanted, floors)


async def is_paused_by_low_setting(config: PostgresConfig, connection: Connection, within_s: float) -> bool:
    """Whether this standby has paused replay because a setting on its primary was raised.

    If it were promoted in this state, it would shut down (manual, 27.4.3).  Raises PostgresError.
    """
    ((halted,),) = await fetch_rows(connection, queries.REPLAY_HALTED, within_s=within_s)
    if not halted:
        return False
    rows = await fetch_rows(connection, queries.EFFECTIVE, (list(_PRINTED),), within_s=within_s)
    running = {str(row[0]): int(row[1]) for row in rows}
    return bool(
        find_unmet_minimums(
            running, parse_primary_minimums(await run_as_postgres(config, build_program_argv.controldata_argv(config)))
        )
    )
